//! `holdfast restore`: has a database know the spaces that the bucket has and it hasn't.
//!
//! It takes moments, whatever the spaces hold: the host that starts after it reads each
//! space back when somebody comes for it, and the others meanwhile.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Result, bail};
use bucket::{BucketError, Carried};
use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::{Lease, LostSpace, NewSpace, Shard, Store};

use crate::carry::{new_holder, take_lease};
use crate::clock::seconds_since_1970;
use crate::config::Config;
use crate::database::Database;
use crate::host::open_key;
use crate::host_key::bucket_secret_in;
use crate::open_bucket::open_bucket;
use crate::subscriptions;

/// Spaces written to the database in one step.
const PAGE: usize = 500;

/// What a restore came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Spaces that the bucket lists as held.
    pub listed: u64,
    /// Those of them that are to be read back since now.
    pub lost: u64,
    /// Spaces whose deletion was under way, which the host goes on with.
    pub deleting: u64,
    /// Subscriptions that the bucket has.
    pub subscriptions: u64,
    /// Those of them that the database lacked, or knew as they were before.
    pub lost_subscriptions: u64,
    /// Records of spaces and of subscriptions in the bucket that can't be read.
    pub unreadable: u64,
}

/// Has the database that the settings name hold every space that their bucket lists and that
/// it never held, and have those that it holds be read back too where `all` are to be. To be
/// run again where it was cut short.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn run(config: &Config, all: bool) -> Result<Restored> {
    let database = Database::open(config).await?;
    let restored = restore(config, &database, all).await;
    database.close().await;
    restored
}

async fn restore(config: &Config, database: &Database, all: bool) -> Result<Restored> {
    let store = database.store();
    let bucket = open_bucket(config).await?;
    if bucket.is_empty().await? {
        bail!("there is nothing in the bucket");
    }
    // Never made anew: devices know the host by it.
    open_key(config, &**store, &bucket).await?;
    let written = bucket.last_written().await?;

    let mut restored = Restored::default();
    let mut by_shard: BTreeMap<Shard, Vec<LostSpace>> = BTreeMap::new();
    let mut listed = bucket.list_carried();
    while let Some(record) = listed.next().await {
        match record {
            Ok(record) => {
                restored.listed += 1;
                let shard = store.shard_of(&record.space);
                by_shard
                    .entry(shard)
                    .or_default()
                    .push(lost(record, &written));
            }
            Err(BucketError::BadDocument(_)) => restored.unreadable += 1,
            Err(error) => return Err(error.into()),
        }
    }
    let holder = new_holder()?;
    for space in bucket.purges().await? {
        // A listing may be late, so each is asked for by its name.
        match bucket.get_carried(&space).await {
            Err(BucketError::NotFound) => {}
            // It was held again after the database was lost amid its deletion.
            Ok(_) => {
                bucket.delete_purge_record(&space).await?;
                continue;
            }
            // Maybe it was: nothing is deleted on the word of what can't be read.
            Err(BucketError::BadDocument(_)) => continue,
            Err(error) => return Err(error.into()),
        }
        let lease = take_lease(config, database, store.shard_of(&space), holder).await?;
        restored.deleting += u64::from(go_on_deleting(&**store, &lease, space).await?);
        store.release_lease(&lease).await?;
    }
    for (shard, spaces) in by_shard {
        let lease = take_lease(config, database, shard, holder).await?;
        for page in spaces.chunks(PAGE) {
            restored.lost += store.carry_lost(&lease, page, all).await?;
        }
        store.release_lease(&lease).await?;
    }
    // After the spaces, so that none is held for a moment without what is known of it.
    let secret = bucket_secret_in(&config.host_key_file())?;
    let (hosting, now) = (&**database.hosting(), seconds_since_1970());
    let known = subscriptions::restore(hosting, &bucket, &secret, now).await?;
    restored.subscriptions = known.listed;
    restored.lost_subscriptions = known.lost;
    restored.unreadable += known.unreadable;
    Ok(restored)
}

/// In the place of the constitution of a space that nobody will open.
const NOTHING: &[u8] = b"{}";

/// Has a database that was lost know of a deletion that was under way; false where the space is
/// held.
async fn go_on_deleting(store: &dyn Store, lease: &Lease, space: ContentId) -> Result<bool> {
    let row = LostSpace {
        space: NewSpace {
            space,
            constitution: NOTHING.to_vec(),
            read_key: None,
        },
        revision: 0,
        written: 0,
        by_operator: true,
    };
    store.carry_lost(lease, &[row], false).await?;
    let opened = store.open(&space).await?;
    if opened.is_some_and(|opened| opened.constitution == NOTHING) {
        store.stop_carrying(lease, &space).await?;
    }
    Ok(store.begin_deleting(lease, &space).await?)
}

fn lost(record: Carried, written: &HashMap<ContentId, u64>) -> LostSpace {
    LostSpace {
        written: written.get(&record.space).copied().unwrap_or_default(),
        revision: record.revision,
        by_operator: record.by_operator,
        space: NewSpace {
            space: record.space,
            constitution: record.constitution,
            read_key: record.read_key,
        },
    }
}
