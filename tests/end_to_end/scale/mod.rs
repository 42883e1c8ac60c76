//! Runs a host's jobs, commands and console pages on a large and skewed database, at two sizes.
//!
//! The test fails if the work of one statement grows with the host, or if the total work of a
//! statement grows faster than the host. The largest spaces grow with the host, so the same rules
//! cover the loops over one space's rows. `docs/contributing/development.md` says how to measure a
//! larger host.
//!
//! The copied accounts have no objects, so no scrub of all spaces or of the host records runs.
#![expect(clippy::print_stdout, reason = "the test reports its figures")]

mod host;
mod work;

use minca_record::content_id::ContentId;
use minca_record::hex;

use crate::support::member;
use host::{Account, LargeHost};
use work::Statements;

/// The accounts of the smaller host. They fill one page of a statement that reads in pages.
const SMALL: u64 = 1_000;

/// The accounts of the larger host, unless `HOLDFAST_TEST_ACCOUNTS` is set.
const LARGE: u64 = 6_000;

/// The versions of the largest space, for each account of the host.
const VERSIONS_PER_ACCOUNT: u64 = 10;

/// The work of a call may exceed twice that on the smaller host by this much. It covers deeper
/// indexes, the first reads of the catalog, and a statement that only one of the runs made.
const TOLERANCE: u64 = 1_000;

/// The same for the total of all calls, which also covers the polls of a slower run.
const TOTAL_TOLERANCE: u64 = 100_000;

/// The work of a statement that finds or deletes a batch of 5,000 rows. Where the batches begin
/// depends on the space's size, so these statements have a fixed limit instead of a comparison.
const BATCH_WORK: u64 = 30_000;

/// The statements whose work may grow: a part of the text, and the reason.
const EXCEPTIONS: &[(&str, &str)] = &[
    (
        "SELECT coalesce(sum(ref_count), 0) FROM files WHERE space = s.space",
        "Checks one space's reference counts, once before all of its unreferenced files are deleted.",
    ),
    (
        "SELECT g.writer, g.counter, g.name FROM spaces s INNER JOIN segments g",
        "Lists one space's segments, once for its deletion. Compaction keeps their number low.",
    ),
    (
        "SELECT removed.id FROM spaces s INNER JOIN removed_versions",
        "Lists one space's stripped versions, once for the compaction that removes them.",
    ),
    (
        "(SELECT coalesce(sum(items), 0) FROM runs summed WHERE space = target.space)",
        "Checks a space for lost rows when it opens. A run stands for about 100 versions.",
    ),
    (
        "DELETE FROM notes WHERE space = $1 AND note <> ALL",
        "Passes the dead index entries of a space's stripped versions, once after the last batch.",
    ),
    (
        "SELECT id, size FROM files WHERE space = $1 ORDER BY id, size LIMIT 1 OFFSET",
        "Passes the dead index entries of an erased space's files, once after their deletion.",
    ),
    (
        "files_to_delete_since = (SELECT since FROM files WHERE space = $1 AND stage >= 3",
        "Passes one dead index page for every few hundred deleted files, until the next vacuum.",
    ),
];

/// The jobs that read every account, and those that must not wait for them.
const JOBS: [&str; 8] = [
    "totals",
    "backlog",
    "transaction_ages",
    "quota",
    "sweep",
    "shared_space_limit",
    "prune_rate_limits",
    "prune_payer_usage",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_work_of_a_statement_does_not_grow_with_the_host() {
    Box::pin(scenario()).await;
}

async fn scenario() {
    let large = std::env::var("HOLDFAST_TEST_ACCOUNTS").map_or(LARGE, |text| text.parse().unwrap());
    let (mut host, accounts) = LargeHost::create(3).await;

    let mut runs = Vec::new();
    let sizes = [(SMALL, true), (large, true), (large, false)];
    for ((size, has_statistics), account) in sizes.into_iter().zip(&accounts) {
        println!("\n{size} accounts, with statistics: {has_statistics}");
        host.grow_to(size).await;
        let large_spaces = add_large_spaces(&mut host, account, size).await;
        host.analyze().await;
        if !has_statistics {
            host.forget_statistics().await;
        }

        let logged = host.postgres_log().len();
        Box::pin(exercise(&mut host, account, large_spaces)).await;
        let statements = work::parse(&host.postgres_log()[logged..]);
        print_erasure_time(&statements, size * VERSIONS_PER_ACCOUNT);
        runs.push(statements);
    }

    assert!(
        runs[0].len() > 150,
        "only {} statements were logged",
        runs[0].len()
    );
    for (text, _) in EXCEPTIONS {
        let is_used = runs
            .iter()
            .flat_map(Statements::keys)
            .any(|statement| statement.contains(text));
        // This is no failure, because a compaction runs only if its scan falls into a run.
        if !is_used {
            println!("no statement needed the exception `{text}`");
        }
    }
    let analyzed = find_growth(&runs[0], &runs[1], large.div_ceil(SMALL));
    let unanalyzed = find_growth(&runs[0], &runs[2], large.div_ceil(SMALL));
    assert!(
        analyzed.is_empty() && unanalyzed.is_empty(),
        "WITH STATISTICS\n{analyzed}\nWITHOUT STATISTICS\n{unanalyzed}"
    );
}

/// The row numbers of three spaces that are far larger than the average.
#[derive(Clone, Copy)]
struct LargeSpaces {
    to_erase: i64,
    to_strip: i64,
    with_dropped_files: i64,
}

async fn add_large_spaces(host: &mut LargeHost, account: &Account, size: u64) -> LargeSpaces {
    let id = hex::encode(ContentId::parse(&account.spaces[0]).unwrap().digest());
    let sql = format!("SELECT space FROM spaces WHERE id = '\\x{id}'");
    let to_erase = host.select_number(&sql).await;
    let versions = size * VERSIONS_PER_ACCOUNT;
    host.execute(&format!(
        "SELECT fixture.add_versions({to_erase}, {versions}),
            fixture.add_files({to_erase}, {size}, true),
            fixture.add_rare_rows({to_erase}, {versions})"
    ))
    .await;

    let copy = "SELECT max(space) FROM spaces WHERE ingest_mode = 0 AND NOT is_carry_space
        AND last_payer IN (SELECT account FROM quota_notices)";
    let to_strip = host.select_number(copy).await;
    host.execute(&format!(
        "SELECT fixture.add_versions({to_strip}, {size});
        DELETE FROM waiting WHERE space = {to_strip};
        UPDATE collections SET name = 'sys.' || name WHERE space = {to_strip} AND name <> 'app.large';
        UPDATE spaces SET ingest_mode = 1, delete_at = 1, retain_until = 1 WHERE space = {to_strip}"
    ))
    .await;

    let with_dropped_files = host.select_number(copy).await;
    host.execute(&format!(
        "SELECT fixture.add_files({with_dropped_files}, {size}, false)"
    ))
    .await;
    LargeSpaces {
        to_erase,
        to_strip,
        with_dropped_files,
    }
}

/// Starts the host, uses it as devices and operators do, and stops it once its jobs are done.
async fn exercise(host: &mut LargeHost, account: &Account, large: LargeSpaces) {
    let LargeSpaces {
        to_erase,
        to_strip,
        with_dropped_files,
    } = large;
    host.start();
    for job in JOBS {
        host.until_job_has_run(job).await;
    }

    let newcomer = host.sign_up(&format!("newcomer-{to_erase}"), 1).await;
    member(&newcomer.folder, &["write", "app.note", "2"]).await;
    member(&newcomer.folder, &["sync"]).await;
    run_commands(host, &newcomer);
    open_console(host, &newcomer).await;
    open_console(host, account).await;

    host.run(&format!("admin erase --yes {}", account.subscription));
    host.until(&format!(
        "NOT EXISTS (SELECT FROM spaces WHERE space = {to_erase})
        AND NOT EXISTS (SELECT FROM collections WHERE space = {to_strip} AND name = 'app.large')
        AND (SELECT files_to_delete_since IS NULL FROM spaces WHERE space = {with_dropped_files})"
    ))
    .await;
    for table in ["versions", "runs", "segments"] {
        let left = format!("SELECT count(*) FROM {table} WHERE space = {to_erase}");
        assert_eq!(host.select_number(&left).await, 0, "{table}");
    }

    print_job_times(&host.metrics().await);
    host.stop();
}

fn run_commands(host: &LargeHost, account: &Account) {
    let id = &account.subscription;
    let space = &account.spaces[0];
    let archive = account.folder.join("export.tar");
    let commands = format!(
        "doctor
        carry list
        admin search {id}
        admin search {space}
        admin stalled
        admin export {id} --to={}
        admin operator list
        admin cluster
        admin subscriptions
        admin subscription {id}
        admin space {space}
        admin quota {id} 1GB
        admin limited
        admin credit {id} 5 --note=test
        admin ledger {id}
        admin usage
        admin books --from=2020-01-01 --to=2100-01-01
        admin top
        admin sign-ups
        admin suspend subscription:{id}
        admin suspended
        admin resume subscription:{id}
        admin sweep
        admin audit
        bucket pause
        bucket resume
        verify --repair {space}
        admin takedown {space} --reason=test --yes
        admin resume {space}",
        archive.display()
    );
    for command in commands.lines() {
        host.run(command.trim());
    }
}

async fn open_console(host: &LargeHost, account: &Account) {
    let console = format!("{}/console", host.admin_url);
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let client = client.build().unwrap();
    let login = client
        .post(format!("{console}/login"))
        .header("sec-fetch-site", "same-origin")
        .header("content-type", "application/x-www-form-urlencoded")
        .body(format!("token={}", host.run("admin-token").trim()));
    let login = login.send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap();
    let cookie = cookie.split(';').next().unwrap();

    let id = &account.subscription;
    let space = &account.spaces[0];
    let pages = format!(
        "/ /subscriptions /subscriptions?state=active /subscriptions?state=grace \
        /subscriptions?state=lapsed /subscriptions?state=deletion-date /subscriptions?state=left \
        /subscriptions?state=suspended /subscriptions/{id} /subscriptions/{id}/ledger \
        /subscriptions/{id}/erasure /spaces /spaces/{space} /usage /operators /audit"
    );
    for page in pages.split(' ') {
        let url = format!("{console}{}", page.trim_end_matches('/'));
        let response = client.get(url).header("cookie", cookie).send().await;
        assert_eq!(response.unwrap().status(), 200, "{page}");
    }
}

/// Describes the statements whose work has grown too much on a host that is `factor` times as large.
fn find_growth(small: &Statements, large: &Statements, factor: u64) -> String {
    let mut found = String::new();
    for (text, work) in large {
        let (most, total) = small
            .get(text)
            .map_or((0, 0), |work| (work.most, work.total));
        let is_exempt = EXCEPTIONS.iter().any(|(part, _)| text.contains(part));
        let has_grown = if is_erasure(text) {
            work.most > BATCH_WORK && !is_exempt
        } else {
            (work.most > 2 * most + TOLERANCE && !is_exempt)
                || work.total > 3 * factor * total + TOTAL_TOLERANCE
        };
        if has_grown {
            found += &format!(
                "\n{text}\nOne call: from {most} to {}. All calls: from {total} to {}.{}",
                work.most, work.total, work.plan
            );
        }
    }
    found
}

/// Whether a statement finds or deletes a range of one space's rows.
fn is_erasure(text: &str) -> bool {
    let is_range = text.starts_with("DELETE") || text.contains("LIMIT 1 OFFSET");
    is_range && text.contains("WHERE space = $1")
}

fn print_erasure_time(statements: &Statements, versions: u64) {
    let erasure = statements.iter().filter(|(text, _)| is_erasure(text));
    let milliseconds: f64 = erasure.map(|(_, work)| work.milliseconds).sum();
    let each = milliseconds * 1_000.0 / versions as f64;
    println!("erasing {versions} versions took {each:.1} µs of database time for each");
}

fn print_job_times(metrics: &str) {
    for line in metrics.lines() {
        let Some(series) = line.strip_prefix("minca_host_job_duration_seconds_sum") else {
            continue;
        };
        let (labels, seconds) = series.split_once(' ').unwrap();
        let count = format!("minca_host_job_duration_seconds_count{labels} ");
        let runs = metrics.lines().find_map(|line| line.strip_prefix(&count));
        let seconds: f64 = seconds.parse().unwrap();
        println!("{labels}: {seconds:.2} s in {} runs", runs.unwrap());
    }
}
