//! Fingerprints of listed objects, by which a scrub tells what was added or replaced since the
//! last one, and the schedule of the scrubs that read everything.

use minca_record::hash::sha256;
use object_store::ObjectMeta;
use serde_json::json;

/// One in this many scheduled scrubs of a space or a ledger reads all of it. Only such a scrub
/// finds damage that a listing does not show. The delay is acceptable, because the database and the
/// bucket each hold a copy of the records, and the devices hold the files.
pub const SCRUBS_PER_FULL_SCRUB: u64 = 8;

/// Whether the scheduled scrub with the number `scrub` reads everything of the space or the ledger
/// whose id is `owner`. The id sets the phase, which spreads the full scrubs evenly.
pub fn is_full_scrub(owner: &[u8], scrub: u64) -> bool {
    let phase = hash(owner) % SCRUBS_PER_FULL_SCRUB;
    scrub % SCRUBS_PER_FULL_SCRUB == phase
}

/// Returns a hash of an object's key, size, entity tag and time. It changes if the object is
/// replaced.
pub(crate) fn fingerprint(object: &ObjectMeta) -> u64 {
    // The result is stored, so its input needs a stable format.
    let fields = json!([
        object.location.as_ref(),
        object.size,
        object.e_tag,
        object.last_modified.to_rfc3339()
    ]);
    hash(fields.to_string().as_bytes())
}

/// Returns the first 8 bytes of the SHA-256 hash.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(bytes);
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// A set of hashes that takes 8 bytes for each, in memory and in the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hashes(Vec<u64>);

impl Hashes {
    /// Decodes the result of [`Hashes::encode`]. Damaged bytes give hashes that match no object.
    pub(crate) fn decode(bytes: &[u8]) -> Hashes {
        let (hashes, _) = bytes.as_chunks();
        hashes.iter().copied().map(u64::from_be_bytes).collect()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|hash| hash.to_be_bytes()).collect()
    }

    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.0.binary_search(&hash).is_ok()
    }
}

impl FromIterator<u64> for Hashes {
    fn from_iter<I: IntoIterator<Item = u64>>(hashes: I) -> Hashes {
        let mut hashes: Vec<_> = hashes.into_iter().collect();
        hashes.sort_unstable();
        Hashes(hashes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_owner_has_one_full_scrub_in_eight_and_the_owners_are_spread_evenly() {
        let mut per_scrub = [0; 8];
        for owner in 0..8_000_u32 {
            let is_full = |scrub: &u64| is_full_scrub(&owner.to_be_bytes(), *scrub);
            let full: Vec<_> = (0..16).filter(is_full).collect();
            assert_eq!(full, [full[0], full[0] + 8]);
            per_scrub[full[0] as usize] += 1;
        }
        assert!(per_scrub.iter().all(|count| (900..1_100).contains(count)));
    }
}
