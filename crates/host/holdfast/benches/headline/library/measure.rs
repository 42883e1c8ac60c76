//! Measures the client library with a small and a large space. Each step runs in a new child
//! process, so that it has its own CPU time and peak memory.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use minca_client::advanced::replica::RecordRange;
use minca_client::json::{self, Object, Value};
use minca_client::{Client, ContentId, DataFolder, HostInfo, Order, Visibility};
use minca_record::envelope;
use rusqlite::Connection;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::usage::written_bytes;

const COLLECTION: &str = "app.note";
const BODY_BYTES: usize = 100;
const PAGE_RECORDS: usize = 50;
const IMPORT_BATCH: usize = 1_000;
const TIMED_WRITES: usize = 100;
/// Each reading step reports the run with the median CPU time.
const RUNS: usize = 3;
const SYNC_TIMEOUT: Duration = Duration::from_secs(3600);
const TABLE_FILE: &str = "plain.sqlite";
const TABLE_KEY: [u8; 32] = [7; 32];

/// One result, with its upper limit if it has a target.
pub(crate) struct Measurement {
    pub(crate) name: String,
    pub(crate) value: f64,
    pub(crate) limit: Option<f64>,
}

/// What a child process reports.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Usage {
    cpu_ms: f64,
    peak_mib: f64,
}

/// The costs with one size of space.
struct Costs {
    page: Usage,
    all: Usage,
    table: Usage,
    write: Usage,
}

/// Compares spaces of `small` and `large` records. The running program must pass the values of its
/// option `--library-step` to [`run_step`].
pub(crate) fn compare(url: &str, small: usize, large: usize) -> Result<Vec<Measurement>> {
    let mut results = Vec::new();
    let mut add = |name: &str, value: f64, limit: Option<f64>| {
        let name = name.to_owned();
        results.push(Measurement { name, value, limit });
    };
    let few = measure(url, small)?;
    let many = measure(url, large)?;
    for (count, costs) in [(small, &few), (large, &many)] {
        for (name, value) in [
            ("open and read a page, CPU ms", costs.page.cpu_ms),
            ("open and read a page, MiB", costs.page.peak_mib),
            ("confirmed write, CPU ms", costs.write.cpu_ms),
            ("read all, CPU ms", costs.all.cpu_ms),
            ("read a plain table, CPU ms", costs.table.cpu_ms),
        ] {
            add(&format!("{count} records: {name}"), value, None);
        }
    }
    let ratio = many.page.cpu_ms / few.page.cpu_ms;
    add("open and read a page, CPU, large / small", ratio, Some(2.0));
    let ratio = many.page.peak_mib / few.page.peak_mib;
    add(
        "open and read a page, memory, large / small",
        ratio,
        Some(1.5),
    );
    let ratio = many.write.cpu_ms / few.write.cpu_ms;
    add("confirmed write, CPU, large / small", ratio, Some(1.5));
    let ratio = many.all.cpu_ms / many.table.cpu_ms;
    add("read all, CPU, library / plain table", ratio, Some(5.0));
    Ok(results)
}

fn measure(url: &str, count: usize) -> Result<Costs> {
    let directory = tempfile::tempdir()?;
    let run = |step: &str| -> Result<Usage> {
        let output = Command::new(std::env::current_exe()?)
            .args(["--library-step", step, url, &count.to_string()])
            .arg(directory.path())
            .stderr(Stdio::inherit())
            .output()?;
        ensure!(output.status.success(), "the step `{step}` failed");
        let usage: Usage = serde_json::from_slice(&output.stdout)?;
        let Usage { cpu_ms, peak_mib } = usage;
        eprintln!("  {count} records, {step}: {cpu_ms:.2} ms, {peak_mib:.1} MiB");
        Ok(usage)
    };
    let median = |step: &str| -> Result<Usage> {
        let mut runs = (0..RUNS).map(|_| run(step)).collect::<Result<Vec<_>>>()?;
        runs.sort_by(|left, right| left.cpu_ms.total_cmp(&right.cpu_ms));
        Ok(runs[RUNS / 2])
    };
    run("fill")?;
    fill_table(directory.path(), count)?;
    Ok(Costs {
        page: median("page")?,
        all: median("all")?,
        table: median("table")?,
        write: run("write")?,
    })
}

/// Runs one step in this process, and prints its [`Usage`]. Each step's function returns CPU
/// milliseconds.
pub(crate) async fn run_step(arguments: &[String]) -> Result<()> {
    let [step, url, count, directory] = arguments else {
        bail!("expected a step, a URL, a number of records and a directory");
    };
    let count: usize = count.parse()?;
    let directory = Path::new(directory);
    let cpu_ms = match step.as_str() {
        "fill" => Box::pin(fill(directory, url, count)).await?,
        "page" => read_page(directory)?,
        "all" => read_all(directory, count)?,
        "table" => read_table(directory, count)?,
        "write" => Box::pin(write(directory)).await?,
        _ => bail!("unknown step `{step}`"),
    };
    let peak_mib = peak_mib()?;
    println!("{}", serde_json::to_string(&Usage { cpu_ms, peak_mib })?);
    Ok(())
}

/// Creates a private space with `count` records, and uploads it.
async fn fill(directory: &Path, url: &str, count: usize) -> Result<f64> {
    let client = Client::open_or_create(directory, None)?;
    client.set_timeout(SYNC_TIMEOUT);
    client
        .hosts()
        .subscribe(&HostInfo::fetch(url).await?)
        .await?;
    let space = client.found("Notes", Visibility::Private)?;
    for start in (0..count).step_by(IMPORT_BATCH) {
        let bodies: Vec<Value> = (start..count.min(start + IMPORT_BATCH)).map(body).collect();
        for result in space.create_all(COLLECTION, &bodies)? {
            result?;
        }
    }
    drop(space);
    for outcome in client.sync().await? {
        outcome.result?;
    }
    Ok(cpu_ms())
}

/// Returns the bytes that a new device writes to its disk while it downloads `count` records.
pub(crate) async fn download_writes(url: &str, count: usize) -> Result<f64> {
    // The usual temporary folder may be in memory, where the kernel counts no writes.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let root = directory.path();
    Box::pin(fill(&root.join("old"), url, count)).await?;
    let (old, id) = open(&root.join("old"))?;

    let before = written_bytes(std::process::id());
    let data = DataFolder::new(&root.join("data"), &root.join("state"))?;
    let new = Client::new(data.create("Me", old.account().clone(), None)?);
    new.set_timeout(SYNC_TIMEOUT);
    for outcome in new.hosts().recover(&HostInfo::fetch(url).await?).await? {
        outcome.result?;
    }
    ensure!(new.space(id)?.inspect(|replica| replica.store().len())? >= count);
    // Closing the database copies its log into it.
    drop(new);
    Ok(written_bytes(std::process::id()) - before)
}

fn open(directory: &Path) -> Result<(Client, ContentId)> {
    let client = Client::open_or_create(directory, None)?;
    let id = client.spaces()?.first().context("no space")?.id();
    Ok((client, id))
}

/// Times opening the account and the space, and reading the newest records.
fn read_page(directory: &Path) -> Result<f64> {
    let started = cpu_ms();
    let (client, id) = open(directory)?;
    let space = client.space(id)?;
    let range = RecordRange {
        order: Order::Created,
        is_descending: true,
        after: None,
        limit: PAGE_RECORDS,
    };
    let page = space.inspect(|replica| replica.records_in(COLLECTION, range))?;
    ensure!(page.len() == PAGE_RECORDS);
    Ok(cpu_ms() - started)
}

/// Times the first read of all records in an open space.
fn read_all(directory: &Path, count: usize) -> Result<f64> {
    let (client, id) = open(directory)?;
    let space = client.space(id)?;
    let started = cpu_ms();
    let records = space.inspect(|replica| replica.records(Some(COLLECTION)))?;
    let elapsed = cpu_ms() - started;
    let bodies = records.iter().filter_map(|record| record.body.as_object());
    ensure!(bodies.count() == count);
    Ok(elapsed)
}

/// Returns the mean time of a write and its confirmation, on a connection that is already in sync.
async fn write(directory: &Path) -> Result<f64> {
    let (client, id) = open(directory)?;
    let space = client.space(id)?;
    client.start_syncing()?;
    space.until_synced().await?;
    let started = cpu_ms();
    for number in 0..TIMED_WRITES {
        space.create(COLLECTION, body(number))?;
        space.until_synced().await?;
    }
    Ok((cpu_ms() - started) / TIMED_WRITES as f64)
}

/// Stores the same bodies, encrypted with the same cipher, in a plain SQLite table.
fn fill_table(directory: &Path, count: usize) -> Result<()> {
    let mut database = Connection::open(directory.join(TABLE_FILE))?;
    let transaction = database.transaction()?;
    transaction.execute_batch("CREATE TABLE records (key TEXT PRIMARY KEY, body BLOB NOT NULL)")?;
    for number in 0..count {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&(number as u64).to_be_bytes());
        let sealed = envelope::seal_bare(&TABLE_KEY, &body(number).canonical(), nonce)?;
        let row = (format!("{number:026}"), sealed);
        transaction.execute("INSERT INTO records VALUES (?, ?)", row)?;
    }
    Ok(transaction.commit()?)
}

/// Times reading, decrypting and parsing all rows of the plain table.
fn read_table(directory: &Path, count: usize) -> Result<f64> {
    let database = Connection::open(directory.join(TABLE_FILE))?;
    let started = cpu_ms();
    let mut statement = database.prepare("SELECT key, body FROM records ORDER BY key")?;
    let mut rows = statement.query([])?;
    let mut records: Vec<(String, Value)> = Vec::new();
    while let Some(row) = rows.next()? {
        let plaintext = envelope::open_bare(&TABLE_KEY, row.get_ref(1)?.as_blob()?)?;
        records.push((
            row.get(0)?,
            json::from_slice(&plaintext, json::MAX_MESSAGE_DEPTH)?,
        ));
    }
    ensure!(records.len() == count);
    Ok(cpu_ms() - started)
}

/// Returns a body whose JSON text has [`BODY_BYTES`] bytes.
fn body(number: usize) -> Value {
    let width = BODY_BYTES - r#"{"text":""}"#.len();
    Object::from([("text", format!("{number:0width$}"))]).into()
}

/// Returns the CPU time of all threads of this process.
fn cpu_ms() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
}

fn peak_mib() -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let (_, rest) = status.split_once("VmHWM:").context("no VmHWM")?;
    let kib: f64 = rest
        .split_whitespace()
        .next()
        .context("no value")?
        .parse()?;
    Ok(kib / 1024.0)
}
