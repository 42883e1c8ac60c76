//! Checks the budget against a naive model that scans a list.

use proptest::prelude::*;

use super::*;

const LIMIT: usize = 2 << 20;

/// Requests memory for a small space. These requests all have the same payer, so they never cause
/// an eviction.
fn request<K: Copy + Hash + Ord>(budget: &mut Budget<K>, space: K) {
    budget.request(space, PayerId(0), 0);
}

#[derive(Default)]
struct Model {
    /// Each space, its usage, and the bytes requested back from it.
    open: Vec<(u8, MemoryUsage, usize)>,
    waiters: Vec<u8>,
    is_exhausted: bool,
}

impl Model {
    fn usage(&self) -> usize {
        self.open.iter().map(|(_, usage, _)| usage.bytes).sum()
    }

    fn report(&mut self, space: u8, usage: MemoryUsage) {
        for open in self.open.iter_mut().filter(|open| open.0 == space) {
            *open = (space, usage, 0);
        }
    }

    fn release(&mut self, space: u8) {
        self.open.retain(|open| open.0 != space);
        self.waiters.retain(|waiting| *waiting != space);
    }

    /// Requests `amount` from the least recently active space that has no outstanding request.
    fn least_recent(&mut self, amount: impl Fn(&MemoryUsage) -> usize) -> Option<u8> {
        let open = self.open.iter_mut();
        let candidates =
            open.filter(|(_, usage, reclaiming)| *reclaiming == 0 && amount(usage) > 0);
        let (space, usage, reclaiming) =
            candidates.min_by_key(|(space, usage, _)| (usage.last_active, *space))?;
        *reclaiming = amount(usage);
        Some(*space)
    }

    fn next(&mut self) -> Option<Action<u8>> {
        let has_waiters = !self.waiters.is_empty();
        if has_waiters && (self.open.is_empty() || self.usage() + INITIAL_BYTES <= LIMIT) {
            let space = self.waiters.remove(0);
            let usage = MemoryUsage {
                bytes: INITIAL_BYTES,
                ..MemoryUsage::default()
            };
            self.open.push((space, usage, 0));
            return Some(Action::Open(space));
        }

        let remaining = |model: &Model| {
            let reclaiming: usize = model.open.iter().map(|open| open.2).sum();
            model.usage() - reclaiming
        };
        if remaining(self) + usize::from(has_waiters) * INITIAL_BYTES > LIMIT {
            let idle = |usage: &MemoryUsage| if usage.is_idle { usage.bytes } else { 0 };
            if let Some(space) = self.least_recent(idle) {
                return Some(Action::Close(space));
            }
            let is_shrinkable =
                |usage: &MemoryUsage| !usage.is_idle && usage.reclaimable >= MIN_RECLAIM_BYTES;
            let reclaimable = |usage: &MemoryUsage| {
                if is_shrinkable(usage) {
                    usage.reclaimable
                } else {
                    0
                }
            };
            if let Some(space) = self.least_recent(reclaimable) {
                return Some(Action::Shrink(space));
            }
        }

        let is_exhausted = if self.is_exhausted {
            remaining(self) > LIMIT / 16 * 15
        } else {
            remaining(self) > LIMIT
        };
        let changed = is_exhausted != self.is_exhausted;
        self.is_exhausted = is_exhausted;
        changed.then_some(if is_exhausted {
            Action::BackpressureStarted
        } else {
            Action::BackpressureEnded
        })
    }
}

#[derive(Clone, Debug)]
enum Operation {
    Request(u8),
    Report(u8, MemoryUsage),
    Release(u8),
}

fn operation() -> impl Strategy<Value = Operation> {
    let usage = (1..600_000_usize, 0..=100_usize, any::<bool>(), 0..5_u64);
    let usage = usage.prop_map(|(bytes, percent, is_idle, last_active)| MemoryUsage {
        bytes,
        reclaimable: bytes * percent / 100,
        resident: 0,
        is_idle,
        last_active,
    });
    let space = 0..20_u8;
    prop_oneof![
        space.clone().prop_map(Operation::Request),
        (space.clone(), usage).prop_map(|(space, usage)| Operation::Report(space, usage)),
        space.prop_map(Operation::Release),
    ]
}

proptest! {
    #[test]
    fn matches_the_model(operations in prop::collection::vec(operation(), 0..200)) {
        let mut budget = Budget::new(LIMIT);
        let mut model = Model::default();
        for operation in operations {
            match operation {
                Operation::Request(space) => {
                    let is_known = model.open.iter().any(|open| open.0 == space);
                    if !is_known && !model.waiters.contains(&space) {
                        request(&mut budget, space);
                        model.waiters.push(space);
                    }
                }
                Operation::Report(space, usage) => {
                    budget.report(space, usage);
                    model.report(space, usage);
                }
                Operation::Release(space) => {
                    budget.release(space);
                    model.release(space);
                }
            }
            loop {
                let action = budget.next();
                let expected = model.next();
                prop_assert_eq!(action, expected);
                if action.is_none() {
                    break;
                }
            }
            prop_assert_eq!(budget.usage(), model.usage());
            prop_assert_eq!(budget.waiting(), model.waiters.len());
        }
    }

    /// If every space becomes idle, all open in FIFO order without exceeding the limit.
    #[test]
    fn every_space_opens_within_the_limit(sizes in prop::collection::vec(1..INITIAL_BYTES, 1..100)) {
        let mut budget = Budget::new(LIMIT);
        for space in 0..sizes.len() {
            request(&mut budget, space);
        }
        let mut opened = Vec::new();
        while let Some(action) = budget.next() {
            match action {
                Action::Open(space) => {
                    opened.push(space);
                    prop_assert!(budget.usage() <= LIMIT);
                    let usage = MemoryUsage {
                        bytes: sizes[space],
                        is_idle: true,
                        last_active: space as u64,
                        ..MemoryUsage::default()
                    };
                    budget.report(space, usage);
                }
                Action::Close(space) => budget.release(space),
                other => prop_assert!(false, "{:?}", other),
            }
        }
        prop_assert_eq!(opened, (0..sizes.len()).collect::<Vec<_>>());
    }
}

fn usage(bytes: usize, is_idle: bool, last_active: Millis) -> MemoryUsage {
    MemoryUsage {
        bytes,
        reclaimable: bytes / 2,
        resident: 0,
        is_idle,
        last_active,
    }
}

fn open(budget: &mut Budget<u8>, space: u8, usage: MemoryUsage) {
    request(budget, space);
    assert_eq!(budget.next(), Some(Action::Open(space)));
    budget.report(space, usage);
}

#[test]
fn idle_spaces_close_in_lru_order_and_active_ones_only_shrink() {
    let mut budget = Budget::new(LIMIT);
    let each = (LIMIT - INITIAL_BYTES) / 4;
    open(&mut budget, 1, usage(each, false, 1));
    open(&mut budget, 2, usage(each, true, 4));
    open(&mut budget, 3, usage(each, true, 3));
    open(&mut budget, 4, usage(each + INITIAL_BYTES, false, 2));
    assert_eq!(budget.next(), None, "at the limit, with no waiters");
    request(&mut budget, 5);
    assert_eq!(budget.next(), Some(Action::Close(3)));
    assert_eq!(budget.next(), None, "one eviction is enough");
    // A peer joined before the space could close.
    budget.report(3, usage(each, false, 5));
    assert_eq!(budget.next(), Some(Action::Close(2)));
    budget.report(2, usage(each, false, 6));
    assert_eq!(budget.next(), Some(Action::Shrink(1)));
    assert_eq!(budget.next(), Some(Action::Shrink(4)));
    budget.report(
        1,
        MemoryUsage {
            reclaimable: 0,
            ..usage(each / 2, false, 1)
        },
    );
    assert_eq!(budget.next(), None);
    budget.report(
        4,
        MemoryUsage {
            reclaimable: 0,
            ..usage(each / 2, false, 1)
        },
    );
    assert_eq!(budget.next(), Some(Action::Open(5)));
}

#[test]
fn backpressure_begins_only_when_nothing_is_reclaimable() {
    let mut budget = Budget::new(LIMIT);
    open(&mut budget, 1, usage(LIMIT + 1, false, 1));
    assert_eq!(budget.next(), Some(Action::Shrink(1)));
    assert_eq!(budget.next(), None);
    let all_in_use = MemoryUsage {
        reclaimable: 0,
        ..usage(LIMIT + 1, false, 1)
    };
    budget.report(1, all_in_use);
    assert_eq!(budget.next(), Some(Action::BackpressureStarted));
    budget.report(
        1,
        MemoryUsage {
            bytes: LIMIT,
            ..all_in_use
        },
    );
    assert_eq!(budget.next(), None, "within the hysteresis band");
    budget.report(
        1,
        MemoryUsage {
            bytes: LIMIT / 2,
            ..all_in_use
        },
    );
    assert_eq!(budget.next(), Some(Action::BackpressureEnded));
}

/// Opens a space with peers, all of whose memory is resident.
fn open_for(budget: &mut Budget<u8>, payer: u64, space: u8, bytes: usize) {
    budget.request(space, PayerId(payer), 0);
    assert_eq!(budget.next(), Some(Action::Open(space)));
    budget.report(
        space,
        MemoryUsage {
            bytes,
            resident: bytes,
            ..MemoryUsage::default()
        },
    );
}

#[test]
fn the_heaviest_payer_gives_way_to_a_much_lighter_one_only() {
    let mut budget = Budget::new(LIMIT);
    open_for(&mut budget, 1, 1, LIMIT / 4);
    open_for(&mut budget, 1, 2, LIMIT / 4 + 1);
    open_for(&mut budget, 2, 3, LIMIT / 2 - 1);
    budget.request(4, PayerId(2), 0);
    budget.request(5, PayerId(3), LIMIT / 3);
    assert_eq!(budget.next(), None, "both would be about as heavy");
    budget.request(6, PayerId(4), 0);
    assert_eq!(budget.next(), Some(Action::Evict(2)));
    budget.report(2, usage(1, false, 9));
    assert_eq!(
        budget.next(),
        None,
        "one eviction is enough, and is not undone"
    );
    budget.release(2);
    assert_eq!(budget.next(), Some(Action::Open(6)));
}

#[test]
fn spaces_that_outgrow_the_budget_are_evicted_until_one_is_left() {
    let mut budget = Budget::new(LIMIT);
    open_for(&mut budget, 1, 1, 1);
    open_for(&mut budget, 2, 2, 3 * LIMIT);
    budget.report(
        1,
        MemoryUsage {
            bytes: 2 * LIMIT,
            resident: 2 * LIMIT,
            ..MemoryUsage::default()
        },
    );
    assert_eq!(budget.next(), Some(Action::Evict(2)));
    assert_eq!(budget.next(), Some(Action::BackpressureStarted));
    assert_eq!(budget.next(), None);
}

#[test]
fn a_shared_space_counts_against_its_first_payer_unless_that_is_heavy() {
    let mut budget = Budget::new(LIMIT);
    let payers = || [1, 2].map(PayerId).into_iter();
    open_for(&mut budget, 1, 1, LIMIT / 20);
    assert_eq!(budget.choose_payer(payers()), 0);
    open_for(&mut budget, 1, 2, LIMIT / 2);
    assert_eq!(budget.choose_payer(payers()), 1);
}

proptest! {
    #[test]
    fn the_next_waiter_is_the_first_whose_payer_would_be_the_lightest(
        steps in prop::collection::vec((0..20_u8, 1..4_usize, any::<bool>()), 0..200),
    ) {
        let payer = |space: u8| PayerId((space % 4).into());
        let mut budget = Budget::new(usize::MAX);
        let mut waiters = Vec::new();
        for (space, size, opens_one) in steps {
            budget.release(space);
            waiters.retain(|(waiting, _)| *waiting != space);
            budget.request(space, payer(space), size * INITIAL_BYTES);
            waiters.push((space, size * INITIAL_BYTES));
            if opens_one {
                let weight = |(space, bytes): &&(u8, usize)| budget.bytes_of(payer(*space)) + bytes;
                let expected = waiters.iter().min_by_key(weight).unwrap().0;
                prop_assert_eq!(budget.next(), Some(Action::Open(expected)));
                waiters.retain(|(waiting, _)| *waiting != expected);
            }
        }
    }
}
