//! The scenario behind `holdfast try`: two devices sync a private space through a host, reporting
//! each step. The caller starts the host and adds the space to it.

pub mod output;

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::{Account, OpenedBody, Space, SystemRandomness, Visibility};

const COLLECTION: &str = "app.note";

/// Options for [`run_demo`].
#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// The number of records that the first device writes, at least 2.
    pub records: usize,
    /// Timeout for each step.
    pub step_timeout: Duration,
    /// How long to wait for the first object to appear in the bucket.
    pub bucket_timeout: Duration,
}

impl Default for DemoOptions {
    fn default() -> DemoOptions {
        DemoOptions {
            records: 200,
            step_timeout: Duration::from_secs(8),
            bucket_timeout: Duration::from_secs(5),
        }
    }
}

/// An object in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketObject {
    /// The object's key.
    pub key: String,
    /// The object's size in bytes.
    pub bytes: u64,
}

/// A completed step of the demo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A private space was founded on the first device.
    Founded {
        /// The space.
        space: ContentId,
        /// The account that founded it.
        account: Did,
    },
    /// The space was added to the host, without its key.
    Hosted,
    /// A device connected and verified the host's identity.
    Connected {
        /// Which device, 1 or 2.
        device: u8,
        /// The node.
        node: Did,
    },
    /// The first device's upload made progress.
    Wrote {
        /// Records written so far.
        written: usize,
        /// Records acknowledged by the host.
        stored: usize,
        /// Records to write in total.
        total: usize,
    },
    /// The first device was discarded with all its data.
    FirstDeviceDiscarded,
    /// The second device downloaded and decrypted the records.
    SecondDeviceRead {
        /// The number of records.
        records: usize,
    },
    /// The second device edited one record and deleted another, and the host stored both changes.
    EditedAndDeleted {
        /// The number of remaining records.
        records: usize,
    },
    /// The bucket was listed.
    Bucket(Vec<BucketObject>),
}

/// The result of the demo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The space.
    pub space: ContentId,
    /// The host.
    pub node: Did,
    /// The final number of records.
    pub records: usize,
    /// The final number of versions.
    pub versions: usize,
    /// The objects in the bucket. Empty if none appeared in time.
    pub bucket: Vec<BucketObject>,
    /// The total duration.
    pub elapsed: Duration,
}

/// Runs the demo against the host at `url`. `host_space` makes it host an account's space,
/// `list_bucket` lists that space's objects, and `progress` is called after each step.
pub async fn run_demo(
    url: &NodeUrl,
    options: DemoOptions,
    host_space: impl AsyncFnOnce(&Account, &Space) -> anyhow::Result<()>,
    list_bucket: impl AsyncFn() -> anyhow::Result<Vec<BucketObject>>,
    progress: &mut (dyn FnMut(&Progress) + Send),
) -> anyhow::Result<Report> {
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
    progress(&Progress::Founded {
        space: space.id(),
        account: account.did(),
    });

    host_space(&account, &space)
        .await
        .context("adding the space to the host")?;
    progress(&Progress::Hosted);

    let first = Replica::in_memory(&space, &account)?;
    let written = run_first_device(url, &options, first, progress)
        .await
        .context("writing from the first device")?;
    progress(&Progress::FirstDeviceDiscarded);

    let mut second = Replica::in_memory(&space, &account)?;
    let node = run_second_device(url, &options, &mut second, &written, progress)
        .await
        .context("syncing the second device")?;

    let bucket = wait_for_bucket(options.bucket_timeout, list_bucket)
        .await
        .context("listing the bucket")?;
    progress(&Progress::Bucket(bucket.clone()));
    Ok(Report {
        space: space.id(),
        node,
        records: second.records(None).len(),
        versions: second.store().len(),
        bucket,
        elapsed: started_at.elapsed(),
    })
}

/// Writes and pushes the records, waits until the host has stored them all, and returns their keys.
async fn run_first_device(
    url: &NodeUrl,
    options: &DemoOptions,
    mut replica: Replica,
    progress: &mut (dyn FnMut(&Progress) + Send),
) -> anyhow::Result<Vec<String>> {
    let mut connection = Connection::open(url, &mut replica, Options::default()).await?;
    let node = connection.node();
    progress(&Progress::Connected { device: 1, node });
    connection
        .sync_until_level(&mut replica, options.step_timeout)
        .await?;
    let total = options.records;
    let mut keys = Vec::with_capacity(total);
    for number in 1..=total {
        let body = note_body(format!("note number {number}"));
        let version = replica.create(COLLECTION, body, UnixTime::now())?;
        keys.push(version.key().to_owned());
        connection.push(&mut replica, &version).await?;
        if number % 10 == 0 {
            let stored = number - replica.sync().unacknowledged_count(&node);
            progress(&Progress::Wrote {
                written: number,
                stored,
                total,
            });
        }
    }
    let mut reported = 0;
    let all_stored = |replica: &Replica| {
        let stored = total - replica.sync().unacknowledged_count(&node);
        if stored > reported {
            reported = stored;
            progress(&Progress::Wrote {
                written: total,
                stored,
                total,
            });
        }
        stored == total
    };
    connection
        .drive(&mut replica, options.step_timeout, all_stored)
        .await
        .context("waiting for the host to store the records")?;
    connection.abort(&mut replica);
    Ok(keys)
}

/// Downloads the first device's records, edits one and deletes another.
async fn run_second_device(
    url: &NodeUrl,
    options: &DemoOptions,
    replica: &mut Replica,
    written: &[String],
    progress: &mut (dyn FnMut(&Progress) + Send),
) -> anyhow::Result<Did> {
    let mut connection = Connection::open(url, replica, Options::default()).await?;
    let node = connection.node();
    progress(&Progress::Connected { device: 2, node });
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
    progress(&Progress::SecondDeviceRead {
        records: read.len(),
    });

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
    progress(&Progress::EditedAndDeleted {
        records: replica.records(None).len(),
    });
    Ok(node)
}

fn note_body(text: impl Into<String>) -> Value {
    Object::from([("text", Value::from(text.into()))]).into()
}

/// Polls until the bucket is non-empty. Returns an empty list on timeout.
async fn wait_for_bucket(
    timeout: Duration,
    list: impl AsyncFn() -> anyhow::Result<Vec<BucketObject>>,
) -> anyhow::Result<Vec<BucketObject>> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let objects = list().await?;
        if !objects.is_empty() || tokio::time::Instant::now() >= deadline {
            return Ok(objects);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
