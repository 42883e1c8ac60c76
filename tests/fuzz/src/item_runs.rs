//! Model-based test of a lazily loaded `ItemRuns` against a `BTreeSet`. Commits to the backing
//! store, reads from it and updates to the set are interleaved arbitrarily.

use std::collections::BTreeSet;
use std::slice::from_ref;

use arbitrary::{Arbitrary, Unstructured};
use minca_record::hash::sha256;
use minca_sync::item::Item;
use minca_sync::negentropy::{
    Bound, FrameLimit, ItemRuns, ItemSet, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::run::{Run, Span};
use minca_sync::sum::Sum;

#[derive(Debug, Arbitrary)]
enum Step {
    /// The store commits `count` items, numbered from `from` with `gap` unused numbers in between.
    Commit {
        from: u16,
        count: u8,
        gap: u8,
    },
    /// The committed items are inserted into the set.
    Apply,
    /// A range of items is requested.
    Request {
        start: u16,
        length: u16,
    },
    /// The store executes the oldest requested read.
    Read,
    /// The oldest read result is delivered to the set.
    Deliver,
    Evict {
        unused_for: u8,
    },
    /// A peer that lacks some items starts a session.
    Respond {
        lacks: u8,
    },
}

/// More items slow the fuzzer down without finding more bugs.
const MAX_ITEMS: usize = 2_000;

/// Checks one input.
pub fn run(data: &[u8]) {
    let [first, run_len, rest @ ..] = data else {
        return;
    };
    let Ok(steps) = Vec::<Step>::arbitrary_take_rest(Unstructured::new(rest)) else {
        return;
    };
    let stored: BTreeSet<Item> = (0..u16::from(*first) * 4).map(|n| item(n * 16)).collect();
    let mut state = State {
        set: ItemRuns::from_runs(runs(&stored, usize::from(*run_len) + 1)),
        applied: stored.clone(),
        stored,
        pending: Vec::new(),
        requested: Vec::new(),
        read_results: Vec::new(),
    };
    for (now, step) in (1..).zip(steps) {
        state.set.set_now(now);
        state.execute(step, now);
        let sum: Sum = state.applied.iter().map(|item| &item.id).collect();
        assert_eq!(state.set.total(), sum);
    }
    let everything = 0..state.applied.len();
    state.load(&[everything]);
    let mut all = Vec::new();
    let visited = state
        .set
        .for_each(0..state.applied.len(), &mut |item| all.push(*item));
    assert!(visited.is_ok() && all.iter().eq(&state.applied));
}

struct State {
    set: ItemRuns,
    stored: BTreeSet<Item>,
    applied: BTreeSet<Item>,
    pending: Vec<Item>,
    requested: Vec<Span>,
    read_results: Vec<(Span, Vec<Item>)>,
}

impl State {
    fn execute(&mut self, step: Step, now: u64) {
        match step {
            Step::Commit { from, count, gap } => {
                if self.pending.is_empty() && self.stored.len() < MAX_ITEMS {
                    let numbers = (0..u16::from(count)).map(|n| n * (u16::from(gap) + 1));
                    let items = numbers.map(|n| item(from.wrapping_add(n)));
                    self.pending = items.filter(|item| self.stored.insert(*item)).collect();
                }
            }
            Step::Apply => {
                for item in self.pending.drain(..) {
                    assert!(self.set.insert(item));
                    self.applied.insert(item);
                }
            }
            Step::Request { start, length } => {
                let start = usize::from(start).min(self.applied.len());
                let end = (start + usize::from(length)).min(self.applied.len());
                self.requested
                    .extend(self.set.request(from_ref(&(start..end))));
            }
            Step::Read if !self.requested.is_empty() => {
                let span = self.requested.remove(0);
                self.read_results.push((span, self.read_span(&span)));
            }
            Step::Deliver if !self.read_results.is_empty() => self.deliver(),
            Step::Read | Step::Deliver => {}
            Step::Evict { unused_for } => {
                self.set.evict(now.saturating_sub(u64::from(unused_for)));
            }
            Step::Respond { lacks } => self.check_reply(lacks),
        }
    }

    fn deliver(&mut self) {
        let (span, items) = self.read_results.remove(0);
        let pending = &self.pending;
        self.set.load(&span, items, |item| pending.contains(item));
    }

    /// Requests `ranges` and completes all outstanding reads.
    fn load(&mut self, ranges: &[std::ops::Range<usize>]) {
        self.requested.extend(self.set.request(ranges));
        for span in std::mem::take(&mut self.requested) {
            self.read_results.push((span, self.read_span(&span)));
        }
        while !self.read_results.is_empty() {
            self.deliver();
        }
    }

    /// Asserts that the reply matches that of a fully loaded `SortedItems`.
    fn check_reply(&mut self, lacks: u8) {
        let has = |item: &&Item| item.id[31] % 64 != lacks % 64;
        let peer: SortedItems = self.applied.iter().filter(has).copied().collect();
        let message = initiate(&peer).expect("all items are loaded");
        let new = || Responder::new(message.clone(), FrameLimit::SYNC).expect("a valid message");
        let all: SortedItems = self.applied.iter().copied().collect();
        let expected = new().step(&all);
        let mut responder = new();
        for _ in 0..100 {
            match responder.step(&self.set) {
                ResponderStep::NeedsItems(ranges) => self.load(&ranges),
                done => {
                    assert_eq!(done, expected);
                    self.check_lower_bounds(&all);
                    return;
                }
            }
        }
        panic!("the responder did not finish");
    }

    fn check_lower_bounds(&self, all: &SortedItems) {
        for item in all.as_slice().iter().step_by(61) {
            let bound = Bound::before(item);
            if let Ok(index) = self.set.lower_bound(&bound) {
                assert_eq!(all.lower_bound(&bound), Ok(index));
            }
        }
    }

    fn read_span(&self, span: &Span) -> Vec<Item> {
        let items = self.stored.iter().filter(|item| span.contains(item));
        items.copied().collect()
    }
}

/// Sixteen consecutive numbers share a timestamp.
fn item(number: u16) -> Item {
    Item {
        timestamp: u64::from(number / 16),
        id: sha256(&number.to_be_bytes()),
    }
}

fn runs(stored: &BTreeSet<Item>, run_len: usize) -> Vec<Run> {
    let items: Vec<Item> = stored.iter().copied().collect();
    let runs = items.chunks(run_len).map(|items| Run {
        first: items[0],
        sum: items.iter().map(|item| &item.id).collect(),
    });
    runs.collect()
}
