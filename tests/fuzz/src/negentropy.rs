//! Differential test of both Negentropy roles against the `negentropy` crate, byte for byte.
//!
//! The first two bytes select an item set and a frame limit. The rest is either a raw message or a
//! list of ranges to encode as one.

use std::sync::LazyLock;

use arbitrary::{Arbitrary, Unstructured};
use minca_record::hash::sha256;
use minca_sync::item::Item;
use minca_sync::negentropy::{
    Bound, FrameLimit, IdDiff, Initiator, InitiatorStep, ItemSet, NegentropyError, Responder,
    ResponderStep, SortedItems, varint,
};
use negentropy::{Id, Negentropy, NegentropyStorageVector};

/// The same items in both implementations.
struct Set {
    ours: SortedItems,
    theirs: NegentropyStorageVector,
}

/// Sets that are empty, tiny, near the split threshold, dense with shared id prefixes, and large.
static SETS: LazyLock<Vec<Set>> = LazyLock::new(|| {
    let items = |count: u64, per_second: u64, shared_prefix: usize| -> Vec<Item> {
        let item = |i: u64| {
            let mut id = sha256(&i.to_be_bytes());
            id[..shared_prefix].fill(7);
            let timestamp = 1_000 + i / per_second * 5;
            Item { timestamp, id }
        };
        (0..count).map(item).collect()
    };
    [
        items(0, 1, 0),
        items(1, 1, 0),
        items(31, 3, 0),
        items(33, 100, 2),
        items(400, 400, 20),
        items(1500, 7, 0),
    ]
    .iter()
    .map(|items| Set::new(items))
    .collect()
});

const LIMITS: [usize; 5] = [0, 4096, 4767, 8192, 32_000];

/// If this bit of the first byte is set, the rest of the input is a raw message.
const RAW_MESSAGE: u8 = 0x80;

#[derive(Debug, Arbitrary)]
struct Range {
    end: RangeEnd,
    payload: RangePayload,
}

/// The upper bound of a range.
#[derive(Debug, Arbitrary)]
enum RangeEnd {
    AtInfinity,
    /// Just before the item with this index.
    BeforeItem(u16),
    /// An arbitrary bound: a timestamp delta in seconds and an id prefix.
    Anywhere(u32, Vec<u8>),
    /// A delta large enough to saturate the timestamp.
    FarAhead(u64),
}

#[derive(Debug, Arbitrary)]
enum RangePayload {
    Skip,
    /// The correct fingerprint of the set's items in this range.
    MatchingFingerprint,
    Fingerprint([u8; 16]),
    /// An id list: the number of known ids from the start of the range, the gap between them, and
    /// the number of unknown ids.
    Ids(u8, u8, u8),
    /// A raw mode byte, which may be invalid.
    Mode(u8),
}

/// Checks one input.
pub fn run(data: &[u8]) {
    let [first, limit, rest @ ..] = data else {
        return;
    };
    let set = &SETS[usize::from(first & !RAW_MESSAGE) % SETS.len()];
    let limit = LIMITS[usize::from(*limit) % LIMITS.len()];
    let message = if first & RAW_MESSAGE != 0 {
        rest.to_vec()
    } else {
        let Ok(ranges) = Vec::<Range>::arbitrary_take_rest(Unstructured::new(rest)) else {
            return;
        };
        encode_message(&ranges, &set.ours)
    };
    check_responder(&message, set, limit);
    check_initiator(&message, set, limit);
}

fn check_responder(message: &[u8], set: &Set, limit: usize) {
    let theirs = set.negentropy(limit).reconcile(message);
    match Responder::new(message.to_vec(), frame_limit(limit)) {
        Ok(mut responder) => match responder.step(&set.ours) {
            ResponderStep::Done(reply) => {
                assert!(limit == 0 || reply.len() <= limit);
                assert_eq!(
                    reply,
                    theirs.expect("the reference crate must accept it too")
                );
            }
            ResponderStep::NeedsItems(ranges) => panic!("{ranges:?} should be loaded"),
        },
        // Our parser is stricter in these two cases, so the reference crate may accept the message.
        Err(NegentropyError::Truncated | NegentropyError::VarintTooLarge) => {}
        Err(NegentropyError::UnsupportedVersion(_)) => {
            panic!("a responder must reply to any version")
        }
        // The reference crate stops parsing at its frame limit and may miss a later error.
        Err(_) => assert!(theirs.is_err() || limit != 0),
    }
}

fn check_initiator(message: &[u8], set: &Set, limit: usize) {
    let mut reference = set.negentropy(limit);
    reference.initiate().expect("an initial message");
    let mut have = Vec::new();
    let mut need = Vec::new();
    let theirs = reference.reconcile_with_ids(message, &mut have, &mut need);
    let Ok(mut initiator) = Initiator::new(message.to_vec(), frame_limit(limit)) else {
        return;
    };
    let mut total = IdDiff::default();
    let next = loop {
        let (diff, next) = match initiator.step(&set.ours) {
            InitiatorStep::Found(diff) => (diff, None),
            InitiatorStep::Done { diff, next } => (diff, Some(next)),
            InitiatorStep::NeedsItems(ranges) => panic!("{ranges:?} should be loaded"),
        };
        total.have.extend(diff.have);
        total.need.extend(diff.need);
        if let Some(next) = next {
            break next;
        }
    };
    assert!(limit == 0 || next.as_ref().is_none_or(|next| next.len() <= limit));
    assert_eq!(
        next,
        theirs.expect("the reference crate must accept it too")
    );
    assert_eq!(
        sorted(total.have),
        sorted(have.iter().map(|id| id.to_bytes()).collect())
    );
    assert_eq!(
        sorted(total.need),
        sorted(need.iter().map(|id| id.to_bytes()).collect())
    );
}

fn sorted(mut ids: Vec<[u8; 32]>) -> Vec<[u8; 32]> {
    ids.sort_unstable();
    ids.dedup();
    ids
}

fn frame_limit(bytes: usize) -> FrameLimit {
    match bytes {
        0 => FrameLimit::NONE,
        bytes => FrameLimit::new(bytes).expect("not too small"),
    }
}

impl Set {
    fn new(items: &[Item]) -> Set {
        let mut theirs = NegentropyStorageVector::new();
        for item in items {
            let id = Id::from_byte_array(item.id);
            theirs.insert(item.timestamp, id).expect("not sealed yet");
        }
        theirs.seal().expect("no duplicate items");
        Set {
            ours: items.iter().copied().collect(),
            theirs,
        }
    }

    fn negentropy(&self, limit: usize) -> Negentropy<'_, NegentropyStorageVector> {
        Negentropy::borrowed(&self.theirs, limit as u64).expect("a valid frame limit")
    }
}

/// Encodes `ranges` as a message for a receiver that has `set`.
fn encode_message(ranges: &[Range], set: &SortedItems) -> Vec<u8> {
    let items = set.as_slice();
    let mut out = vec![minca_sync::negentropy::VERSION];
    let mut timestamp: u64 = 0;
    let mut lower = 0;
    for range in ranges {
        let (delta, prefix): (Option<u64>, Vec<u8>) = match &range.end {
            RangeEnd::AtInfinity => (None, Vec::new()),
            RangeEnd::BeforeItem(index) => {
                match items.get(usize::from(*index) % items.len().max(1)) {
                    Some(item) => (item.timestamp.checked_sub(timestamp), item.id.to_vec()),
                    None => (None, Vec::new()),
                }
            }
            RangeEnd::Anywhere(delta, prefix) => (Some(u64::from(*delta)), prefix.clone()),
            RangeEnd::FarAhead(delta) => (Some(delta % varint::MAX), Vec::new()),
        };
        timestamp = timestamp.saturating_add(delta.unwrap_or(u64::MAX));
        varint::write(&mut out, delta.map_or(0, |delta| delta + 1));
        varint::write(&mut out, prefix.len() as u64);
        out.extend_from_slice(&prefix);
        let upper = Bound::new(timestamp, &prefix)
            .and_then(|bound| set.lower_bound(&bound).ok())
            .map_or(lower, |upper| upper.max(lower));
        encode_payload(&mut out, &range.payload, set, lower, upper);
        lower = upper;
    }
    out
}

fn encode_payload(
    out: &mut Vec<u8>,
    payload: &RangePayload,
    set: &SortedItems,
    lower: usize,
    upper: usize,
) {
    match payload {
        RangePayload::Skip => out.push(0),
        RangePayload::MatchingFingerprint => {
            out.push(1);
            let sum = set.sum(lower..upper).expect("all items are loaded");
            out.extend_from_slice(&sum.fingerprint());
        }
        RangePayload::Fingerprint(fingerprint) => {
            out.push(1);
            out.extend_from_slice(fingerprint);
        }
        RangePayload::Ids(known, gap, unknown) => {
            let own = set.as_slice()[lower..]
                .iter()
                .step_by(usize::from(*gap) + 1);
            let own: Vec<&Item> = own.take(usize::from(*known)).collect();
            out.push(2);
            varint::write(out, (own.len() + usize::from(*unknown)) as u64);
            own.iter().for_each(|item| out.extend_from_slice(&item.id));
            (0..*unknown).for_each(|byte| out.extend_from_slice(&[byte; 32]));
        }
        RangePayload::Mode(mode) => out.push(*mode),
    }
}
