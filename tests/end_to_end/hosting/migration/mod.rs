//! Migrating from the reference host with `holdfast restore`.

mod fixture;

use minca_hosting::subscription::{Plan, State};
use server::roles::{Host, LinkKind};
use server::storage::recovery;
use testkit::accounts::DAY;
use testkit::eventually;
use testkit::s3_server::S3Server;

use crate::support::{
    content, delete_database, files_below, flip_bit, member, output_text, run_holdfast, sweep,
    tamper, verify,
};
use fixture::{FILE_BYTES, ReferenceHost};

/// Each account's registry, carry space and notes, the club, and the space without a pass.
const SPACES: u64 = 8;

async fn start_error(host: &ReferenceHost) -> String {
    let started = Box::pin(Host::start(&host.kit.config(), LinkKind::Channel)).await;
    started.err().expect("the host must not start").to_string()
}

async fn assert_consistent(host: &ReferenceHost) {
    let report = verify(&host.kit.config(), &[]).await;
    assert!(report.is_consistent(), "{}", report.render(false).unwrap());
}

/// Redelivers the spent payment first, which must change nothing.
async fn assert_balances(host: &ReferenceHost) {
    host.deliver(&host.payment.events[0]).await;
    let payer = host.account_status("payer").await;
    assert_eq!((payer.state, payer.plan), (State::Active, Some(Plan::Paid)));
    assert_eq!(payer.fund.unwrap().balance, 7_250_000);
    // At a rate of zero, the balance's own estimate is ten years ahead.
    assert!(payer.paid_until <= payer.at + 3_650 * DAY);
    let free = host.account_status("free").await;
    assert_eq!((free.state, free.plan), (State::Active, Some(Plan::Free)));
    assert!(free.is_carrying);
    let club = host.club_status().await;
    assert_eq!(club.state, State::Grace);
    // Three days of downtime would cost 10,000.
    assert!((-1_000_100..=-1_000_000).contains(&club.fund.unwrap().balance));
    assert_eq!((club.at - club.paid_until) / DAY, 2);
}

async fn assert_records(host: &ReferenceHost) {
    // The host admits devices before a restore has ended. The sweep runs only after all restores.
    assert!(sweep(&host.kit).await.ran);
    for name in ["free", "club"] {
        assert!(
            member(&host.join(name).await, &["list"])
                .await
                .contains("first")
        );
    }
    let device = host.join("payer").await;
    let listed = member(&device, &["list"]).await;
    assert!(
        listed.contains("first") && listed.contains("second"),
        "{listed}"
    );
    let out = device.with_file_name("out");
    member(&device, &["file", "get", &host.file, out.to_str().unwrap()]).await;
    assert_eq!(std::fs::read(out).unwrap(), content(FILE_BYTES));
}

async fn migrate(server: Option<S3Server>) {
    let mut host = Box::pin(ReferenceHost::build(server)).await;
    let config = host.kit.config();
    let before = verify(&config, &[]).await;
    assert!(!before.is_consistent());
    assert_eq!(
        (before.unknown_spaces, before.records.not_imported),
        (SPACES, 3)
    );
    assert!(start_error(&host).await.contains("not imported yet"));

    let restored = recovery::restore(&config, false).await.unwrap();
    assert_eq!(
        (restored.scheduled, restored.restored_subscriptions),
        (SPACES, 3)
    );
    assert_eq!((restored.ledger_entries, restored.unreadable), (5, 0));
    let again = recovery::restore(&config, false).await.unwrap();
    assert_eq!((again.migration, again.ledger_entries), (None, 0));

    host.kit.restart().await;
    assert_records(&host).await;
    assert_balances(&host).await;
    let hosted = host.kit.hosted_spaces().await;
    assert_eq!(hosted.len() as u64, SPACES - 1);
    assert!(hosted.iter().all(|row| row.space != host.removed));
    let folder = host.object(&host.removed.to_string());
    assert!(!files_below(&folder).is_empty());
    assert!(
        host.kit
            .host()
            .control()
            .delete(host.removed)
            .await
            .unwrap()
    );
    let deleted = "minca_host_deletions_total{kind=\"space\"} 1\n";
    eventually!(host.kit.metrics().await.contains(deleted));
    assert!(files_below(&folder).is_empty());
    host.kit.stop().await;
    assert_consistent(&host).await;

    delete_database(&host.kit);
    let restored = recovery::restore(&config, false).await.unwrap();
    assert_eq!((restored.migration, restored.scheduled), (None, SPACES - 1));
    host.kit.restart().await;
    assert_records(&host).await;
    assert_balances(&host).await;
    host.deliver(&host.stripe.refund(&host.payment, 200)).await;
    let refunded = host.account_status("payer").await;
    assert_eq!(refunded.fund.unwrap().balance, 5_250_000);
    // The retention clock restarts at the newest subscription, which is over a year old.
    for warning in host.kit.finish_with_warnings().await {
        assert!(warning.contains("retention_clock"), "{warning}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reference_host_is_migrated_from_a_folder() {
    Box::pin(migrate(None)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reference_host_is_migrated_from_s3() {
    Box::pin(migrate(Some(S3Server::start().await))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_the_bucket_lacks_are_counted_and_are_no_difference() {
    let mut host = Box::pin(ReferenceHost::build(None)).await;
    let config = host.kit.config();
    std::fs::remove_dir_all(host.object("files")).unwrap();
    assert_eq!(verify(&config, &[]).await.missing_files, 1);
    let output = output_text(&run_holdfast(&config.data, &["restore"]).await);
    assert!(output.contains("the bucket lacks 1 file"), "{output}");

    host.kit.restart().await;
    eventually!(verify(&config, &[]).await.has_passed());
    let report = verify(&config, &[]).await;
    assert_eq!((report.files, report.missing_files), (0, 1));
    assert!(report.render(false).unwrap().contains("lacks 1 file"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_never_serves_an_incomplete_migration() {
    let mut host = Box::pin(ReferenceHost::build(None)).await;
    let config = host.kit.config();
    host.put("host/wallet/spent/card:damaged", "?");
    let refused = run_holdfast(&config.data, &["restore"]).await;
    let text = output_text(&refused);
    assert!(!refused.status.success(), "{text}");
    assert!(
        text.contains("Unreadable: host/wallet/spent/card:damaged"),
        "{text}"
    );
    assert!(start_error(&host).await.contains("not imported yet"));
    std::fs::remove_file(host.object("host/wallet/spent/card:damaged")).unwrap();

    // A file in the place of the heartbeats' folder fails the conversion after the ledgers are
    // written.
    host.put("host/heartbeats", "");
    recovery::restore(&config, false).await.unwrap_err();
    assert!(host.object("host/ledger").exists());
    assert!(start_error(&host).await.contains("not imported yet"));
    std::fs::remove_file(host.object("host/heartbeats")).unwrap();

    // `tamper` requires a changed row.
    let run = async |sql: &str| {
        tamper(
            &config.data,
            &format!("{sql}; UPDATE watermark SET recoveries = recoveries"),
        )
        .await;
    };
    // A restore continues past a record that fails, so all faults exist from the start.
    let steps = [
        "INSERT ON spaces",
        "INSERT ON subscriptions",
        "INSERT ON ledger_entries WHEN new.key LIKE 'card:%'",
        "UPDATE ON watermark WHEN old.recovering AND NOT new.recovering",
    ];
    for (number, step) in steps.iter().enumerate() {
        let body = "BEGIN SELECT RAISE(ABORT, ''); END";
        run(&format!(
            "CREATE TRIGGER fault{number} BEFORE {step} {body}"
        ))
        .await;
    }
    for (number, step) in steps.iter().enumerate() {
        recovery::restore(&config, false).await.unwrap_err();
        assert!(
            start_error(&host).await.contains("could not be reconciled"),
            "{step}"
        );
        run(&format!("DROP TRIGGER fault{number}")).await;
    }
    // Start-up completes the load before it serves.
    host.kit.restart().await;
    assert_balances(&host).await;
    host.kit.stop().await;
    assert_consistent(&host).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_reports_and_repairs_differences_in_ledgers() {
    let host = Box::pin(ReferenceHost::build(None)).await;
    let config = host.kit.config();
    let output = output_text(&run_holdfast(&config.data, &["restore"]).await);
    for expected in [
        "1 spent payment and 2 balances ($6.25",
        "Restored 5 ledger entries.",
    ] {
        assert!(output.contains(expected), "{output}");
    }
    assert_consistent(&host).await;

    let club = files_below(&host.object(&format!("host/ledger/space%3A{}", host.club)));
    flip_bit(&club[0]);
    std::fs::remove_file(&club[1]).unwrap();
    tamper(
        &config.data,
        "DELETE FROM ledger_entries WHERE key LIKE 'card:%'",
    )
    .await;
    let sql = "UPDATE balances SET state = (SELECT state FROM balances WHERE id LIKE 'space:%')";
    tamper(&config.data, sql).await;
    let report = verify(&config, &[]).await;
    let entries = report.records.kinds["ledger_entry"];
    // The database lacks an entry, and has a wrong balance.
    assert_eq!((entries.wrong_in_bucket, entries.wrong_in_database), (2, 2));
    assert_eq!(
        (report.is_consistent(), report.records.not_imported),
        (false, 1)
    );
    assert!(verify(&config, &["--repair"]).await.is_consistent());
    assert_consistent(&host).await;
}
