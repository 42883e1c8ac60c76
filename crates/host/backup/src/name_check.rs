//! The stored result of the search for misnamed objects.
//!
//! The search lists every host record, so a sweep relies on the last search that passed. An event
//! that may have renamed objects advances a counter. A search records the counter's value from its
//! start, so that it cannot vouch for the time after such an event.

use store::{Milestone, Store, StoreError};

use crate::error::BackupError;
use crate::fingerprints::hash;
use crate::host_bucket::HostBucket;
use crate::strays::StrayScope;

/// The host property that holds the last search that passed, as JSON: the value of
/// [`Milestone::NameDoubts`] at its start, and its start in seconds since 1970.
const PASSED_PROPERTY: &str = "names_checked";

/// The host property that holds a hash of the location of the bucket that was opened last.
const BUCKET_PROPERTY: &str = "names_bucket";

/// How long a search that passed is relied on, in seconds. The weekly scrub renews it before then.
const MAX_AGE_SECONDS: u64 = 8 * 86_400;

/// Discards the result of every search for misnamed objects that has begun so far.
pub(crate) async fn doubt_names(store: &Store) -> Result<(), StoreError> {
    let next = doubts(store).await? + 1;
    store.set_milestone(Milestone::NameDoubts, next).await
}

/// Records that this process uses the bucket at `location`, which may be any text that identifies
/// it. If that is another bucket than before, its names must be checked again.
///
/// # Errors
/// The store failed.
pub async fn record_bucket_location(store: &Store, location: &str) -> Result<(), StoreError> {
    let location = hash(location.as_bytes()).to_string();
    if store.host_property(BUCKET_PROPERTY).await?.as_ref() != Some(&location) {
        doubt_names(store).await?;
        store
            .set_host_property(BUCKET_PROPERTY, Some(&location))
            .await?;
    }
    Ok(())
}

/// Whether a recent search found no misnamed object below `host/`, and no restore, recovery,
/// take-over or change of bucket has happened since it began.
///
/// # Errors
/// The store failed.
pub async fn are_names_checked(store: &Store) -> Result<bool, StoreError> {
    let passed = store.host_property(PASSED_PROPERTY).await?;
    let passed = passed.and_then(|text| serde_json::from_str::<(u64, u64)>(&text).ok());
    let Some((doubts_then, started_at)) = passed else {
        return Ok(false);
    };
    let age = store.database_clock().await?.abs_diff(started_at);
    Ok(age <= MAX_AGE_SECONDS && doubts_then == doubts(store).await?)
}

/// Searches `scope` for misnamed objects, and returns their number. Stores the result for
/// [`are_names_checked`].
///
/// # Errors
/// The store or the bucket failed.
pub async fn check_names(
    store: &Store,
    bucket: &HostBucket,
    scope: StrayScope,
) -> Result<u64, BackupError> {
    let start = (doubts(store).await?, store.database_clock().await?);
    let misnamed = bucket.find_strays(scope).await?.misnamed.count;

    if misnamed > 0 {
        doubt_names(store).await?;
    } else {
        let text = serde_json::json!(start).to_string();
        store
            .set_host_property(PASSED_PROPERTY, Some(&text))
            .await?;
    }
    Ok(misnamed)
}

async fn doubts(store: &Store) -> Result<u64, StoreError> {
    Ok(store.milestone(Milestone::NameDoubts).await?.unwrap_or(0))
}
