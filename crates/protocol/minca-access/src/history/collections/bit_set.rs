//! A copy-on-write bit set of event indexes.
//!
//! A set is a list of reference-counted chunks of 2,048 bits. Cloning copies one pointer per chunk,
//! and inserting into a clone copies one chunk. In a linear history, each event's ancestor set
//! therefore costs 256 bytes plus those pointers.

use std::sync::Arc;

use super::EventIndex;

const WORD_BITS: usize = 64;
const CHUNK_WORDS: usize = 32;
const CHUNK_BITS: usize = WORD_BITS * CHUNK_WORDS;

type Chunk = [u64; CHUNK_WORDS];

/// A set of event indexes whose clones share unchanged chunks.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitSet {
    /// `None` where a whole chunk is empty.
    chunks: Vec<Option<Arc<Chunk>>>,
}

/// Returns the chunk number, word number and bit mask of an index.
fn locate(index: EventIndex) -> (usize, usize, u64) {
    let index = index as usize;
    (
        index / CHUNK_BITS,
        index % CHUNK_BITS / WORD_BITS,
        1 << (index % WORD_BITS),
    )
}

impl BitSet {
    pub(crate) fn contains(&self, index: EventIndex) -> bool {
        let (chunk, word, bit) = locate(index);
        matches!(self.chunks.get(chunk), Some(Some(words)) if words[word] & bit != 0)
    }

    pub(crate) fn insert(&mut self, index: EventIndex) {
        let (chunk, word, bit) = locate(index);
        if self.chunks.len() <= chunk {
            self.chunks.resize(chunk + 1, None);
        }
        let words = self.chunks[chunk].get_or_insert_with(|| Arc::new([0; CHUNK_WORDS]));
        if words[word] & bit == 0 {
            Arc::make_mut(words)[word] |= bit;
        }
    }

    pub(crate) fn remove(&mut self, index: EventIndex) {
        let (chunk, word, bit) = locate(index);
        if let Some(Some(words)) = self.chunks.get_mut(chunk)
            && words[word] & bit != 0
        {
            Arc::make_mut(words)[word] &= !bit;
        }
    }

    pub(crate) fn union_with(&mut self, other: &BitSet) {
        if self.chunks.len() < other.chunks.len() {
            self.chunks.resize(other.chunks.len(), None);
        }
        for (own, other) in self.chunks.iter_mut().zip(&other.chunks) {
            let Some(theirs) = other else { continue };
            match own {
                None => *own = Some(Arc::clone(theirs)),
                Some(ours) if Arc::ptr_eq(ours, theirs) => {}
                Some(ours) => {
                    if !is_chunk_subset(theirs, ours) {
                        let words = Arc::make_mut(ours);
                        words.iter_mut().zip(&**theirs).for_each(|(a, b)| *a |= b);
                    }
                }
            }
        }
    }

    pub(crate) fn intersection(&self, other: &BitSet) -> BitSet {
        let chunks = self.chunks.iter().zip(&other.chunks);
        let chunks = chunks.map(|pair| match pair {
            (Some(a), Some(b)) if Arc::ptr_eq(a, b) => Some(Arc::clone(a)),
            (Some(a), Some(b)) => {
                let mut both = **a;
                both.iter_mut().zip(&**b).for_each(|(a, b)| *a &= b);
                both.iter().any(|word| *word != 0).then(|| Arc::new(both))
            }
            _ => None,
        });
        BitSet {
            chunks: chunks.collect(),
        }
    }

    pub(crate) fn intersects(&self, other: &BitSet) -> bool {
        let mut chunks = self.chunks.iter().zip(&other.chunks);
        chunks.any(|pair| match pair {
            (Some(a), Some(b)) => a.iter().zip(&**b).any(|(a, b)| a & b != 0),
            _ => false,
        })
    }

    pub(crate) fn is_subset(&self, other: &BitSet) -> bool {
        self.difference(other).next().is_none()
    }

    /// Iterates in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = EventIndex> + '_ {
        self.chunks
            .iter()
            .enumerate()
            .flat_map(|(chunk_index, chunk)| {
                let words = chunk.iter().flat_map(|words| words.iter().enumerate());
                words.flat_map(move |(word, bits)| {
                    set_bits(chunk_index * CHUNK_BITS + word * WORD_BITS, *bits)
                })
            })
    }

    /// Iterates over the members that are not in `other`, in ascending order.
    pub(crate) fn difference<'a>(
        &'a self,
        other: &'a BitSet,
    ) -> impl Iterator<Item = EventIndex> + 'a {
        self.chunks
            .iter()
            .enumerate()
            .filter_map(move |(chunk_index, chunk)| {
                let ours = chunk.as_ref()?;
                let theirs = other.chunks.get(chunk_index).and_then(Option::as_ref);
                if theirs.is_some_and(|theirs| Arc::ptr_eq(ours, theirs)) {
                    return None;
                }
                Some((chunk_index, ours, theirs))
            })
            .flat_map(|(chunk_index, ours, theirs)| {
                (0..CHUNK_WORDS).flat_map(move |word| {
                    let bits = ours[word] & !theirs.map_or(0, |theirs| theirs[word]);
                    set_bits(chunk_index * CHUNK_BITS + word * WORD_BITS, bits)
                })
            })
    }

    /// The largest member that is also in `other` and not in `except`.
    pub(crate) fn last_common(&self, other: &BitSet, except: &BitSet) -> Option<EventIndex> {
        let chunks = self.chunks.iter().zip(&other.chunks).enumerate().rev();
        for (chunk_index, pair) in chunks {
            let (Some(a), Some(b)) = pair else { continue };
            let except = except.chunks.get(chunk_index).and_then(Option::as_ref);
            for word in (0..CHUNK_WORDS).rev() {
                let bits = a[word] & b[word] & !except.map_or(0, |except| except[word]);
                if bits != 0 {
                    let bit = WORD_BITS - 1 - bits.leading_zeros() as usize;
                    return Some((chunk_index * CHUNK_BITS + word * WORD_BITS + bit) as EventIndex);
                }
            }
        }
        None
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(crate) fn len(&self) -> usize {
        let words = self.chunks.iter().flatten().flat_map(|words| words.iter());
        words.map(|word| word.count_ones() as usize).sum()
    }

    /// The number of words scanned by an operation on the whole set.
    pub(crate) fn words(&self) -> u64 {
        (self.chunks.len() * CHUNK_WORDS) as u64
    }

    /// The approximate size in bytes, assuming that no chunk is shared.
    pub(crate) fn bytes(&self) -> usize {
        let allocated = self.chunks.iter().flatten().count();
        self.chunks.len() * size_of::<usize>() + allocated * (size_of::<Chunk>() + 16)
    }
}

fn is_chunk_subset(subset: &Chunk, superset: &Chunk) -> bool {
    subset
        .iter()
        .zip(superset)
        .all(|(subset, superset)| subset & !superset == 0)
}

fn set_bits(base: usize, mut bits: u64) -> impl Iterator<Item = EventIndex> {
    std::iter::from_fn(move || {
        (bits != 0).then(|| {
            let bit = bits.trailing_zeros() as usize;
            bits &= bits - 1;
            (base + bit) as EventIndex
        })
    })
}

impl FromIterator<EventIndex> for BitSet {
    fn from_iter<I: IntoIterator<Item = EventIndex>>(members: I) -> BitSet {
        let mut set = BitSet::default();
        members.into_iter().for_each(|member| set.insert(member));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn members() -> impl Strategy<Value = Vec<EventIndex>> {
        prop::collection::vec(
            prop_oneof![0..200_u32, 1_900..2_200_u32, 6_000..6_200_u32],
            0..60,
        )
    }

    proptest! {
        #[test]
        fn bit_set_matches_btree_set(
            ours in members(), theirs in members(), removed in members(),
        ) {
            let mut own: BitSet = ours.iter().copied().collect();
            let mut other: BitSet = theirs.iter().copied().collect();
            let mut own_model: BTreeSet<EventIndex> = ours.into_iter().collect();
            let other_model: BTreeSet<EventIndex> = theirs.into_iter().collect();
            for index in &removed {
                own.remove(*index);
                own_model.remove(index);
            }
            let removed: BitSet = removed.into_iter().collect();
            prop_assert_eq!(own.len(), own_model.len());
            prop_assert_eq!(own.is_empty(), own_model.is_empty());
            prop_assert!(own.iter().eq(own_model.iter().copied()));
            prop_assert!(other_model.iter().all(|index| other.contains(*index)));
            let both: Vec<EventIndex> = own_model.intersection(&other_model).copied().collect();
            prop_assert!(own.intersection(&other).iter().eq(both.iter().copied()));
            prop_assert_eq!(own.intersects(&other), !both.is_empty());
            let last = other_model.iter().copied().rfind(|index| own_model.contains(index));
            prop_assert_eq!(own.last_common(&other, &BitSet::default()), last);
            let open = both.iter().copied().rfind(|index| !removed.contains(*index));
            prop_assert_eq!(own.last_common(&other, &removed), open);
            prop_assert!(own.difference(&other).eq(own_model.difference(&other_model).copied()));
            prop_assert_eq!(own.is_subset(&other), own_model.is_subset(&other_model));
            other.union_with(&own);
            prop_assert!(own.is_subset(&other));
            prop_assert!(other.iter().eq(own_model.union(&other_model).copied()));
        }
    }
}
