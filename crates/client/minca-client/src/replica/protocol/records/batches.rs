//! Splits outgoing versions into size-limited messages, newest first and grouped by record (05
//! §6.3, 04 §7.1).

use std::borrow::Borrow;
use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::version::Version;
use minca_sync::message::MAX_IDS;

/// Maximum total size of the versions in one message. A single larger version is sent alone
/// (04 §7.1).
pub(in crate::replica::protocol) const MAX_BATCH_BYTES: usize = 960 * 1024;

/// The canonical encodings of the versions in one message.
pub(super) type Batch = Vec<Vec<u8>>;

/// Splits `versions` (given oldest first) into batches of at most `max_bytes`, newest first. A
/// record's versions stay adjacent, at the position of the record's newest version. A single larger
/// version gets its own batch.
pub(super) fn split_newest_first(
    versions: &[impl Borrow<Version>],
    max_bytes: usize,
) -> Vec<(Vec<ContentId>, Batch)> {
    let mut record_indices: HashMap<&str, usize> = HashMap::new();
    let mut records: Vec<Vec<&Version>> = Vec::new();
    for version in versions.iter().rev().map(Borrow::borrow) {
        let index = *record_indices.entry(version.key()).or_insert_with(|| {
            records.push(Vec::new());
            records.len() - 1
        });
        records[index].push(version);
    }
    let mut messages: Vec<(Vec<ContentId>, Batch)> = Vec::new();
    let mut ids = Vec::new();
    let mut batch = Batch::new();
    let mut bytes = 0;
    for record in records {
        let encodings: Vec<Vec<u8>> = record.iter().map(|version| version.encode()).collect();
        let size: usize = encodings.iter().map(Vec::len).sum();
        let fits_in_batch = batch.len() + encodings.len() <= MAX_IDS && bytes + size <= max_bytes;
        let mut start_new_batch = !batch.is_empty() && !fits_in_batch;
        for (version, encoded) in record.into_iter().zip(encodings) {
            let is_full = batch.len() == MAX_IDS || bytes + encoded.len() > max_bytes;
            if start_new_batch || (is_full && !batch.is_empty()) {
                messages.push((std::mem::take(&mut ids), std::mem::take(&mut batch)));
                bytes = 0;
            }
            start_new_batch = false;
            bytes += encoded.len();
            ids.push(version.id());
            batch.push(encoded);
        }
    }
    if !batch.is_empty() {
        messages.push((ids, batch));
    }
    messages
}

/// Builds the response to a `want`: as many versions as fit in `max_bytes`, and at least one if any
/// exist.
pub(super) fn want_response(
    requested: impl IntoIterator<Item = Arc<Version>>,
    max_bytes: usize,
) -> Batch {
    let mut batch = Batch::new();
    let mut bytes = 0;
    for version in requested {
        let encoded = version.encode();
        bytes += encoded.len();
        if bytes > max_bytes && !batch.is_empty() {
            break;
        }
        batch.push(encoded);
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::Account;
    use crate::model::space::draft::{Draft, Position};
    use clock::UnixTime;
    use minca_record::version::LogPosition;
    use proptest::prelude::*;

    /// Generates versions oldest first, interleaving records given as `(version count, body size)`.
    fn versions(records: &[(u8, u16)]) -> Vec<Arc<Version>> {
        let account = Account::from_seed([4; 16]);
        let space = ContentId::of(b"space");
        let mut versions: Vec<Arc<Version>> = Vec::new();
        let rounds = records.iter().map(|(count, _)| *count).max().unwrap_or(0);
        for round in 0..rounds {
            for (number, (count, size)) in records.iter().enumerate() {
                if round >= *count {
                    continue;
                }
                let key = format!("k{number}");
                let previous = versions.iter().rev().find(|version| version.key() == key);
                let position = previous.map_or(Position::FIRST, |version| Position::after(version));
                let log = LogPosition { n: 0, prev: None };
                let now = UnixTime::from_milliseconds(versions.len() as u64);
                let body = "x".repeat(usize::from(*size));
                let draft = Draft::new(space, "app.note", &key, position, log, now);
                let object = draft.body(body.into()).sign(account.root_key());
                versions.push(Arc::new(Version::from_json(object.into()).unwrap()));
            }
        }
        versions
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_version_is_sent_once_newest_first_within_the_size_limit(
            records in proptest::collection::vec((1u8..5, 0u16..2000), 0..12),
            max_bytes in 1000usize..20_000,
        ) {
            let found = versions(&records);
            let messages = split_newest_first(&found, max_bytes);
            let mut sent: Vec<ContentId> = Vec::new();
            for (ids, batch) in &messages {
                prop_assert_eq!(ids.len(), batch.len());
                let bytes: usize = batch.iter().map(Vec::len).sum();
                prop_assert!(batch.len() == 1 || (bytes <= max_bytes && batch.len() <= MAX_IDS));
                sent.extend(ids);
            }
            let place = |id: &ContentId| sent.iter().position(|other| other == id);
            prop_assert_eq!(sent.len(), found.len());
            // Each record's versions are adjacent and newest first. Records are ordered by their
            // newest version.
            let key = |id: &ContentId| found.iter().find(|v| v.id() == *id).unwrap().key();
            let mut keys: Vec<&str> = sent.iter().map(key).collect();
            keys.dedup();
            let mut newest: Vec<&str> = Vec::new();
            for version in found.iter().rev() {
                if !newest.contains(&version.key()) {
                    newest.push(version.key());
                }
            }
            prop_assert_eq!(keys, newest);
            for version in &found {
                if let Some(before) = version.prev() {
                    prop_assert!(place(&version.id()) < place(&before));
                }
            }
        }
    }

    #[test]
    fn versions_of_a_record_share_a_batch_if_they_fit() {
        let found = versions(&[(3, 900), (3, 900)]);
        let size = found[0].encode().len();
        let messages = split_newest_first(&found, 4 * size + 1000);
        assert_eq!(
            messages
                .iter()
                .map(|(ids, _)| ids.len())
                .collect::<Vec<_>>(),
            [3, 3]
        );
    }

    #[test]
    fn want_response_is_limited_but_not_empty() {
        let found = versions(&[(1, 900); 5]);
        let size = found[0].encode().len();
        assert_eq!(want_response(found.clone(), 3 * size + 100).len(), 3);
        assert_eq!(want_response(found, 1).len(), 1);
        assert_eq!(want_response([], size), Batch::new());
    }
}
