//! The store's copies of a space's versions, as those in the bucket are held against them.
//!
//! Of each version little more than its id is in memory: its length and a hash tell whether
//! a segment has the same bytes.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher};

use engine::Vetter;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::segment::read_segment;
use minca_record::version::{Parts, Version};

/// A version as the store has it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Copied {
    /// Of its JSON, as it is in a segment.
    length: usize,
    hash: u64,
    has_body: bool,
    /// It passed all checks.
    is_good: bool,
    /// A segment has it like this; or, where this is damaged, as it should be.
    in_bucket: bool,
}

impl Copied {
    pub(super) fn new(json: &[u8], has_body: bool, is_good: bool) -> Copied {
        Copied {
            length: json.len(),
            hash: hash(json),
            has_body,
            is_good,
            in_bucket: false,
        }
    }
}

/// All of a space.
#[derive(Debug, Default)]
pub(super) struct Copies {
    stored: HashMap<ContentId, Copied>,
    /// Versions of segments that the store hasn't got, and whether a good copy was found.
    not_stored: HashMap<ContentId, bool>,
    /// Versions that were removed, which a segment may have until it is rewritten.
    removed: HashSet<ContentId>,
}

impl Copies {
    pub(super) fn put(&mut self, id: ContentId, copied: Copied) {
        self.stored.insert(id, copied);
    }

    /// Has versions that the store hasn't got be none that it lacks.
    pub(super) fn leave_out(&mut self, removed: Vec<ContentId>) {
        let removed = removed.into_iter();
        self.removed = removed.filter(|id| !self.stored.contains_key(id)).collect();
    }

    /// Whether a good copy of a version that is damaged or missing in the store is in the
    /// bucket.
    pub(super) fn can_be_read_back(&self, id: &ContentId) -> bool {
        let stored = self.stored.get(id).map(|copied| copied.in_bucket);
        stored.or(self.not_stored.get(id).copied()) == Some(true)
    }

    /// Whether a version is whole neither in the store nor in the bucket.
    pub(super) fn is_lost(&self, id: &ContentId) -> bool {
        let is_good = self.stored.get(id).is_some_and(|copied| copied.is_good);
        !is_good && !self.can_be_read_back(id) && !self.removed.contains(id)
    }

    /// Good versions that no segment has as the store has them.
    pub(super) fn not_in_bucket(&self) -> impl Iterator<Item = ContentId> {
        let lacking = |(id, copied): (&ContentId, &Copied)| {
            (copied.is_good && !copied.in_bucket).then_some(*id)
        };
        self.stored.iter().filter_map(lacking)
    }

    /// Versions that segments are to hold and the store hasn't got.
    pub(super) fn not_stored(&self) -> impl Iterator<Item = ContentId> {
        let not_stored = self.not_stored.keys().copied();
        not_stored.filter(|id| !self.removed.contains(id))
    }

    /// Notes versions of a segment that can't be read.
    pub(super) fn lost(&mut self, versions: &[ContentId]) {
        for id in versions {
            if !self.stored.contains_key(id) {
                self.not_stored.entry(*id).or_default();
            }
        }
    }

    /// Holds a segment that is to have these versions against the store's copies. False
    /// where it hasn't got them all.
    pub(super) fn hold(
        &mut self,
        versions: &[ContentId],
        segment: &[u8],
        space: ContentId,
        vetter: &mut Vetter,
    ) -> bool {
        if self.are_as_stored(versions, segment) {
            for id in versions {
                if let Some(copied) = self.stored.get_mut(id) {
                    copied.in_bucket = true;
                }
            }
            return true;
        }
        let named: HashSet<ContentId> = versions.iter().copied().collect();
        let mut left = named.clone();
        for version in read_segment(segment) {
            let id = version.as_object().and_then(|it| it.get("id")?.as_str());
            let id = id.and_then(|id| ContentId::parse(id).ok());
            if let Some(id) = id.filter(|id| named.contains(id)) {
                left.remove(&id);
                self.hold_one(id, version, space, vetter);
            }
        }
        self.lost(&Vec::from_iter(left.iter().copied()));
        left.is_empty()
    }

    /// Whether a segment is, byte by byte, what would be written of the store's copies: the
    /// ordinary case, in which nothing need be read as JSON.
    fn are_as_stored(&self, versions: &[ContentId], segment: &[u8]) -> bool {
        let Some(start) = segment.iter().position(|byte| *byte == b'[') else {
            return false;
        };
        let mut rest = &segment[start..];
        for id in versions {
            let Some(copied) = self.stored.get(id).filter(|copied| copied.is_good) else {
                return false;
            };
            // A `[` or a `,` comes before each.
            let json = rest.get(1..=copied.length);
            if json.is_none_or(|json| hash(json) != copied.hash) {
                return false;
            }
            rest = &rest[copied.length + 1..];
        }
        !versions.is_empty() && rest == b"]}"
    }

    fn hold_one(&mut self, id: ContentId, version: Value, space: ContentId, vetter: &mut Vetter) {
        match self.stored.get_mut(&id) {
            Some(copied) if copied.is_good => {
                let Ok(version) = Version::shape(version) else {
                    return;
                };
                let mut parts = Parts::split(&version);
                if !copied.has_body {
                    // Superseded since; compaction takes it away.
                    parts.body = None;
                }
                copied.in_bucket |= hash(&parts.join()) == copied.hash;
            }
            damaged => {
                let vetted = vetter.vet(version, space);
                let is_good = vetted.is_ok_and(|vetted| {
                    let needs_body = damaged.as_ref().is_some_and(|copied| copied.has_body);
                    let version = &vetted.checked.version;
                    version.id() == id && !(needs_body && version.is_stub())
                });
                match damaged {
                    Some(copied) => copied.in_bucket |= is_good,
                    None => *self.not_stored.entry(id).or_default() |= is_good,
                }
            }
        }
    }
}

fn hash(json: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(json);
    hasher.finish()
}
