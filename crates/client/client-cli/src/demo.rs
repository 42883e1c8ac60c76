//! The scenario behind `holdfast try`: two devices sync a private space through a host, and each
//! step is printed. The caller starts the host and adds the space to it.

use std::collections::HashSet;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clock::UnixTime;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use terminal::progress::Progress;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::{Account, OpenedBody, Space, SystemRandomness, Visibility};

const COLLECTION: &str = "app.note";

/// How long to wait for the first object to appear in the bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of bucket objects to print. The rest are only counted.
const MAX_LISTED_OBJECTS: usize = 6;

/// Options for [`run_demo`].
#[derive(Clone, Copy, Debug)]
pub struct DemoOptions {
    /// The number of records that the first device writes, at least 2.
    pub records: usize,
    /// Timeout for each step.
    pub step_timeout: Duration,
}

/// An object in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketObject {
    /// The object's key.
    pub key: String,
    /// The object's size in bytes.
    pub bytes: u64,
}

/// Runs the demo against the host at `url`, and prints each step to `out`. Returns the summary, for
/// the caller to print after its cleanup.
///
/// The demo calls `host_space` to have its new space hosted, and `list_bucket` to list that space's
/// objects.
pub async fn run_demo(
    url: &NodeUrl,
    options: DemoOptions,
    host_space: impl AsyncFnOnce(&Account, &Space) -> anyhow::Result<()>,
    list_bucket: impl AsyncFn() -> anyhow::Result<Vec<BucketObject>>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<String> {
    ensure!(options.records >= 2, "expected at least 2 records to write");
    let started_at = Instant::now();
    let mut randomness = SystemRandomness;
    let account = Account::new(&mut randomness)?;
    let founder = account.did().to_string();
    let now = UnixTime::now();
    let space = Space::found(
        "Trying it out",
        Visibility::Private,
        &founder,
        now,
        &mut randomness,
    )?;
    writeln!(out, "A new account founded a private space.")?;
    writeln!(out, "  account  {founder}")?;
    writeln!(out, "  space    {}", space.id())?;

    host_space(&account, &space)
        .await
        .context("adding the space to the host")?;
    writeln!(
        out,
        "The host stores the space without its key, so it cannot read the content."
    )?;

    let first = Replica::in_memory(&space, &account)?;
    let written = run_first_device(url, options, first, out)
        .await
        .context("writing from the first device")?;
    writeln!(out, "The first device was discarded with all its data.")?;

    let mut second = Replica::in_memory(&space, &account)?;
    run_second_device(url, options, &mut second, &written, out)
        .await
        .context("syncing the second device")?;

    let bucket = wait_for_bucket(list_bucket)
        .await
        .context("listing the bucket")?;
    print_bucket(&bucket, out)?;
    Ok(format!(
        "Done in {:.1} s: {} records, {} versions.",
        started_at.elapsed().as_secs_f64(),
        second.records(None).len(),
        second.store().len()
    ))
}

/// Writes and pushes the records, waits until the host has stored them all, and returns their keys.
async fn run_first_device(
    url: &NodeUrl,
    options: DemoOptions,
    mut replica: Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Vec<String>> {
    let mut connection = Connection::open(url, &mut replica, Options::default()).await?;
    let node = connection.node();
    writeln!(
        out,
        "A first device connected and verified the host's identity."
    )?;
    writeln!(out, "  host     {node}")?;

    connection
        .sync_until_level(&mut replica, options.step_timeout)
        .await?;

    let total = options.records;
    let progress = Progress::records("Storing");
    let unacknowledged = |replica: &Replica| replica.sync().unacknowledged_count(&node);

    let mut keys = Vec::with_capacity(total);
    for number in 1..=total {
        let body = note_body(format!("note number {number}"));
        let version = replica.create(COLLECTION, body, UnixTime::now())?;
        keys.push(version.key().to_owned());
        connection.push(&mut replica, &version).await?;
        progress.set((number - unacknowledged(&replica)) as u64, total as u64);
    }

    let all_stored = |replica: &Replica| {
        let stored = total - unacknowledged(replica);
        progress.set(stored as u64, total as u64);
        stored == total
    };
    connection
        .drive(&mut replica, options.step_timeout, all_stored)
        .await
        .context("waiting for the host to store the records")?;
    connection.abort(&mut replica);
    drop(progress);

    writeln!(
        out,
        "It wrote {total} encrypted records, and the host stored all of them."
    )?;
    Ok(keys)
}

/// Downloads the first device's records, edits one and deletes another.
async fn run_second_device(
    url: &NodeUrl,
    options: DemoOptions,
    replica: &mut Replica,
    written: &[String],
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut connection = Connection::open(url, replica, Options::default()).await?;
    writeln!(out, "A second device of the same account connected.")?;
    connection
        .sync_until_level(replica, options.step_timeout)
        .await?;
    let records = replica.records(Some(COLLECTION));
    let read: HashSet<&str> = records
        .iter()
        .filter(|record| matches!(record.body, OpenedBody::Body(_)))
        .map(|record| record.key.as_str())
        .collect();
    ensure!(
        read.len() == written.len() && written.iter().all(|key| read.contains(key.as_str())),
        "expected to read all {} records, read {}",
        written.len(),
        read.len()
    );
    writeln!(
        out,
        "It downloaded and decrypted all {} records.",
        read.len()
    )?;

    let [edited, deleted, ..] = written else {
        anyhow::bail!("expected at least 2 records");
    };
    let edit = replica.edit(
        edited,
        note_body("changed by the second device"),
        UnixTime::now(),
    )?;
    connection.push(replica, &edit).await?;
    let delete = replica.delete(deleted, UnixTime::now())?;
    connection.push(replica, &delete).await?;
    connection
        .sync_until_level(replica, options.step_timeout)
        .await
        .context("waiting for the host to store an edit and a deletion")?;
    connection.close(replica).await;
    Ok(writeln!(
        out,
        "It edited one record and deleted another; the host stored both changes. {} records remain.",
        replica.records(None).len()
    )?)
}

fn note_body(text: impl Into<String>) -> Value {
    Object::from([("text", Value::from(text.into()))]).into()
}

/// Polls until the bucket is non-empty. Returns an empty list on timeout.
async fn wait_for_bucket(
    list: impl AsyncFn() -> anyhow::Result<Vec<BucketObject>>,
) -> anyhow::Result<Vec<BucketObject>> {
    let deadline = tokio::time::Instant::now() + BUCKET_TIMEOUT;
    loop {
        let objects = list().await?;
        if !objects.is_empty() || tokio::time::Instant::now() >= deadline {
            return Ok(objects);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn print_bucket(objects: &[BucketObject], out: &mut dyn Write) -> std::io::Result<()> {
    if objects.is_empty() {
        return writeln!(
            out,
            "The bucket is still empty: backups are written shortly after each commit."
        );
    }
    writeln!(
        out,
        "Backup objects in the bucket, from which the space can be restored:"
    )?;
    for object in objects.iter().take(MAX_LISTED_OBJECTS) {
        writeln!(out, "  {:>9}  {}", object.bytes, object.key)?;
    }
    match objects.len().saturating_sub(MAX_LISTED_OBJECTS) {
        0 => Ok(()),
        more => writeln!(out, "  and {more} more"),
    }
}
