//! Delays the repeated offers of the records that an app refuses for its sync version.
//!
//! An app refuses the record keys of another sync version, and does not say so. Its sums then never
//! match, and each of its hellos would make the host send those records again.
//!
//! The host keeps only sums. A session lists its ids oldest first, so the versions that were offered
//! before are a prefix, and a new write is offered at once.
//!
//! Any other version that comes back as missing was lost, as in a storage fault, and must be sent
//! again at once. So an offer counts only if all its versions have keys of another sync version.
//! It also counts only if the peer had the whole of `sys.*`, and an access change ends all delays.

use std::collections::{HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::json;
use minca_record::protocol::Protocol;
use minca_record::version::Version;
use minca_sync::message::is_system;
use minca_sync::sum::Sum;
use rows::StoredVersion;

use super::id_set::IdSet;
use crate::event::Millis;

/// The delay before the first repeat. It doubles with each one.
const FIRST_DELAY: Millis = 60_000;

/// Approximate memory per collection, without its name.
const ENTRY_BYTES: usize = 192;

/// Memory limit per peer. Further collections are offered without a delay.
const MAX_BYTES: usize = 256 << 10;

/// What a peer lacked of one collection.
#[derive(Debug)]
struct Offered {
    /// The ids that the last session found, or only `repeated` if the peer accepts one of them.
    latest: Sum,
    /// Those of them that an earlier session had found too. The peer may accept the others.
    repeated: Sum,
    delay: Millis,
    repeat_at: Millis,
}

/// The versions that one peer refuses.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The number of access changes at the peer's last hello, if its `sys.*` was level then.
    level_with: Option<u64>,
    collections: HashMap<String, Offered>,
    bytes: usize,
}

impl Refusals {
    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes
    }

    /// Records the collections in which the peer's hello differs.
    pub(super) fn on_hello(&mut self, differing: &[String], access_changes: u64) {
        let is_level = !differing.iter().any(|name| is_system(name));
        if self.level_with != Some(access_changes) || differing.is_empty() {
            *self = Refusals::default();
        } else if !self.collections.is_empty() {
            let differing: HashSet<&String> = differing.iter().collect();
            for (name, _) in self
                .collections
                .extract_if(|name, _| !differing.contains(name))
            {
                self.bytes -= ENTRY_BYTES + name.len();
            }
        }
        self.level_with = is_level.then_some(access_changes);
    }

    /// Removes the ids whose repeat is not due from those that a session found `missing`, which are
    /// oldest first. `queued` has the offers that have yet to be sent.
    pub(super) fn delay_repeats(
        &mut self,
        collection: &str,
        missing: &mut Vec<ContentId>,
        queued: &IdSet,
        access_changes: u64,
        now: Millis,
    ) {
        if self.level_with != Some(access_changes) || is_system(collection) || missing.is_empty() {
            return;
        }

        let latest = sum_of(missing);
        let is_prefix = |sum: &Sum| {
            let prefix = missing.get(..sum.count() as usize);
            prefix.is_some_and(|prefix| !prefix.is_empty() && sum_of(prefix) == *sum)
        };
        let earlier = self.collections.get_mut(collection);
        let is_known = earlier.is_some();
        if let Some(offered) = earlier
            && let Some(repeated) = [offered.latest, offered.repeated]
                .into_iter()
                .find(is_prefix)
        {
            // The keys of the queued versions are not known yet, so no id becomes a repeat.
            if queued.includes(collection) {
                missing.drain(..repeated.count() as usize);
                return;
            }
            offered.latest = latest;
            offered.repeated = repeated;
            if now < offered.repeat_at {
                missing.drain(..repeated.count() as usize);
            } else {
                offered.delay = offered.delay.saturating_mul(2);
                offered.repeat_at = now.saturating_add(offered.delay);
            }
            return;
        }

        let added = if is_known {
            0
        } else {
            ENTRY_BYTES + collection.len()
        };
        if self.bytes + added <= MAX_BYTES {
            let offered = Offered {
                latest,
                repeated: Sum::EMPTY,
                delay: FIRST_DELAY,
                repeat_at: now + FIRST_DELAY,
            };
            self.collections.insert(collection.to_owned(), offered);
            self.bytes += added;
        }
    }

    /// Forgets the last offer of each collection in which a peer of `protocol` accepts one of
    /// `versions`. `queued` has their ids, and those of the offers that follow.
    pub(super) fn on_sent(
        &mut self,
        versions: &[StoredVersion],
        queued: &IdSet,
        protocol: Protocol,
    ) {
        for version in versions {
            if let Some(offered) = self.collections.get_mut(&version.collection)
                && offered.latest != offered.repeated
                && !is_refused(version, versions, queued, protocol)
            {
                offered.latest = offered.repeated;
            }
        }
    }
}

/// Whether an app of `protocol` refuses `version`, which travels in `message`: its key is of
/// another sync version, and the app lacks the record's first version. An upgraded app accepts the
/// edits of a record that it has.
fn is_refused(
    version: &StoredVersion,
    message: &[StoredVersion],
    queued: &IdSet,
    protocol: Protocol,
) -> bool {
    let Some(parsed) = parse(version) else {
        return false;
    };
    if parsed
        .genesis()
        .is_some_and(|first| queued.collection(&first).is_none())
    {
        return false;
    }

    // An owned key shows its sync version only together with its creator's account.
    let key_protocol = |version: &Version| {
        Protocol::allowing(version.key(), version.claimed_root()?, version.collection())
    };
    let found = key_protocol(&parsed).or_else(|| {
        let record = message.iter().filter(|other| other.key == version.key);
        record.rev().find_map(|other| key_protocol(&parse(other)?))
    });
    found.is_some_and(|found| found != protocol)
}

fn parse(version: &StoredVersion) -> Option<Version> {
    let value = json::from_slice(&version.encode(), json::MAX_MESSAGE_DEPTH).ok()?;
    Version::from_json(value).ok()
}

fn sum_of(ids: &[ContentId]) -> Sum {
    let mut sum = Sum::EMPTY;
    for id in ids {
        sum.add(id.digest());
    }
    sum
}
