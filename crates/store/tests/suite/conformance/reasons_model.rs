//! Who asks for which spaces, in the plainest way, and random steps against it.

use std::collections::{BTreeMap, BTreeSet};

use hosting::reasons::Reason;
use hosting::room::Fullness;
use minca_record::did::Did;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use store::{AskedSpace, Lease, Suspended, WhyHeld};

use super::hosting::{account_of, ask, ask_no_more, asked, attach, detach, held};
use super::subscriptions::id;
use super::{Database, lease_for, new_space, own, space};

/// Spaces by their numbers. The first few are attached as carry spaces too.
const SPACES: u32 = 8;
const CARRY_SPACES: u32 = 4;
const SUBSCRIPTIONS: u32 = 5;

#[derive(Clone, Copy, Debug)]
struct Pass {
    carry_space: u32,
    space: u32,
    waits: bool,
    freezes: bool,
}

#[derive(Default)]
struct Model {
    /// The carry space of each subscription that has one.
    attached: BTreeMap<u32, u32>,
    passes: Vec<Pass>,
    /// Spaces that pay for themselves, whether each is frozen, and how much it takes of what it may.
    own: BTreeMap<u32, (bool, Fullness)>,
    /// How much those take that have a carry space attached, unless they have room.
    fullness: BTreeMap<u32, Fullness>,
    by_operator: BTreeSet<u32>,
    accounts_suspended: BTreeSet<Did>,
    spaces_suspended: BTreeSet<u32>,
    /// Spaces that there is a row of, with until when each is kept for those who ask no more.
    rows: BTreeMap<u32, Option<u64>>,
    being_deleted: BTreeSet<u32>,
}

impl Model {
    fn is_attached(&self, carry_space: u32) -> bool {
        self.attached.values().any(|it| *it == carry_space)
    }

    fn counts(&self, carry_space: u32) -> bool {
        let account = account_of(&space(carry_space));
        !self.accounts_suspended.contains(&account)
    }

    /// The passes for a space that don't wait.
    fn passes_for(&self, space: u32) -> impl Iterator<Item = &Pass> {
        let passes = self.passes.iter();
        passes.filter(move |pass| pass.space == space && !pass.waits)
    }

    /// Whether anybody asks for a space but the operator, suspended or not.
    fn is_asked_for(&self, space: u32) -> bool {
        self.is_attached(space)
            || self.own.contains_key(&space)
            || self.passes_for(space).next().is_some()
    }

    /// Whether somebody who counts asks for it, but the operator.
    fn is_held_for_others(&self, space: u32) -> bool {
        let mut passes = self.passes_for(space);
        (self.is_attached(space) && self.counts(space))
            || self.own.contains_key(&space)
            || passes.any(|pass| self.counts(pass.carry_space))
    }

    fn is_held(&self, space: u32) -> bool {
        (self.by_operator.contains(&space) || self.is_held_for_others(space))
            && !self.spaces_suspended.contains(&space)
            && !self.being_deleted.contains(&space)
    }

    /// Whether a space is frozen, and whether its files wait.
    fn is_short_of_room(&self, space: u32) -> (bool, bool) {
        let passes = self.passes_for(space);
        let passes = passes.filter(|it| self.counts(it.carry_space));
        let passes = passes.map(|it| {
            let fullness = self.fullness.get(&it.carry_space);
            (it.freezes, fullness.copied().unwrap_or_default())
        });
        let all: Vec<_> = passes.chain(self.own.get(&space).copied()).collect();
        if all.is_empty() || !self.is_held(space) || self.by_operator.contains(&space) {
            return (false, false);
        }
        let is_frozen = all.iter().all(|(freezes, _)| *freezes);
        let has_room = all.contains(&(false, Fullness::HasRoom));
        (is_frozen, !is_frozen && !has_room)
    }

    fn delete_at(&self, space: u32) -> Option<u64> {
        let is_kept = self.by_operator.contains(&space)
            || self.is_asked_for(space)
            || self.spaces_suspended.contains(&space)
            || self.being_deleted.contains(&space);
        let keep_until = self.rows.get(&space).copied().flatten();
        keep_until.filter(|_| !is_kept)
    }

    fn why_held(&self, number: u32) -> Option<WhyHeld> {
        let attached = self.attached.iter();
        let mut asked: Vec<(Reason, bool)> = attached
            .flat_map(|(subscription, carry_space)| {
                let id = id(*subscription);
                let passes = self.passes.iter();
                let passes =
                    passes.filter(|it| it.carry_space == *carry_space && it.space == number);
                let passes = passes.map(move |pass| (Reason::Pass(id), pass.waits));
                let own = (*carry_space == number).then_some((Reason::CarrySpace(id), false));
                passes.chain(own).collect::<Vec<_>>()
            })
            .collect();
        asked.extend(self.own.get(&number).map(|_| (Reason::Own, false)));
        asked.sort_unstable();
        let is_suspended = self.spaces_suspended.contains(&number);
        let is_known = self.rows.contains_key(&number) || is_suspended || !asked.is_empty();
        let (is_frozen, do_files_wait) = self.is_short_of_room(number);
        is_known.then(|| WhyHeld {
            is_held: self.is_held(number),
            by_operator: self.by_operator.contains(&number),
            asked,
            is_suspended,
            is_frozen,
            do_files_wait,
            delete_at: self.delete_at(number),
        })
    }

    /// Rows of what is asked for come to be.
    fn make_rows(&mut self) {
        for space in 0..SPACES {
            if self.by_operator.contains(&space) || self.is_held_for_others(space) {
                self.rows.entry(space).or_default();
            }
        }
    }

    /// Whoever asked for a space does no more.
    fn keep(&mut self, space: u32, until: u64) {
        if let Some(keep_until) = self.rows.get_mut(&space) {
            *keep_until = Some(until).max(*keep_until);
        }
    }

    fn attach(&mut self, subscription: u32, carry_space: Option<u32>, delete_at: u64) {
        let before = match carry_space {
            Some(carry_space) => self.attached.insert(subscription, carry_space),
            None => self.attached.remove(&subscription),
        };
        let Some(gone) = before.filter(|before| !self.is_attached(*before)) else {
            return;
        };
        self.fullness.remove(&gone);
        self.keep(gone, delete_at);
        for pass in self
            .passes
            .extract_if(.., |pass| pass.carry_space == gone)
            .collect::<Vec<_>>()
        {
            if !pass.waits {
                self.keep(pass.space, delete_at);
            }
        }
    }

    fn ask(&mut self, carry_space: u32, space: u32, waits: bool) {
        let mut passes = self.passes.iter_mut();
        let there = passes.find(|pass| (pass.carry_space, pass.space) == (carry_space, space));
        match there {
            Some(pass) => pass.waits &= waits,
            None => self.passes.push(Pass {
                carry_space,
                space,
                waits,
                freezes: false,
            }),
        }
    }

    fn ask_no_more(&mut self, carry_space: u32, space: u32, delete_at: u64) {
        let is_it = |pass: &Pass| (pass.carry_space, pass.space) == (carry_space, space);
        let there = self.passes.iter().position(is_it);
        if there.is_some_and(|place| !self.passes.remove(place).waits) {
            self.keep(space, delete_at);
        }
    }

    async fn check(&self, store: &dyn Database, lease: &Lease, now: u64) {
        let expected: Vec<u32> = (0..SPACES).filter(|it| self.is_held(*it)).collect();
        assert_eq!(held(store).await, expected);
        let mut given_up = BTreeSet::new();
        for number in 0..SPACES {
            let why = store.why_held(&space(number)).await.unwrap();
            assert_eq!(why, self.why_held(number), "space {number}");
            if self
                .delete_at(number)
                .is_some_and(|delete_at| delete_at <= now)
            {
                given_up.insert(space(number));
            }
        }
        let found = store.spaces_given_up(lease.shard, now, 99).await.unwrap();
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), given_up);
    }
}

/// One of the spaces passed, or some of them.
fn some_spaces(random: &mut StdRng) -> BTreeSet<u32> {
    (0..SPACES).filter(|_| random.random_bool(0.3)).collect()
}

fn some_fullness(random: &mut StdRng) -> Fullness {
    let all = [Fullness::HasRoom, Fullness::Full, Fullness::FarOver];
    *all.choose(random).unwrap()
}

/// Has a random change of who asks for what made in the store and in the model.
async fn change(
    store: &dyn Database,
    lease: &Lease,
    model: &mut Model,
    random: &mut StdRng,
    now: u64,
) {
    let number = random.random_range(0..SPACES);
    let carry_space = random.random_range(0..CARRY_SPACES);
    let subscription = random.random_range(0..SUBSCRIPTIONS);
    let delete_at = now + random.random_range(0..10);
    match random.random_range(0..19) {
        0 | 1 => {
            attach(store, subscription, carry_space, delete_at).await;
            model.attach(subscription, Some(carry_space), delete_at);
        }
        2 => {
            detach(store, subscription, delete_at).await;
            model.attach(subscription, None, delete_at);
        }
        3 => {
            let there = store.subscription(&id(subscription)).await.unwrap();
            let Some(there) = there else { return };
            let forgotten = store.forget_subscription(&there.id, there.revision, delete_at);
            assert!(forgotten.await.unwrap());
            model.attach(subscription, None, delete_at);
        }
        4..=6 => {
            let asked = AskedSpace {
                waits: random.random_bool(0.3),
                ..asked(number)
            };
            ask(store, lease, carry_space, &asked).await;
            if model.is_attached(carry_space) && carry_space != number {
                model.ask(carry_space, number, asked.waits);
            }
        }
        7 => {
            ask_no_more(store, lease, carry_space, number, delete_at).await;
            model.ask_no_more(carry_space, number, delete_at);
        }
        8 | 9 => {
            let [waiting, frozen] = [some_spaces(random), some_spaces(random)];
            let ids = |numbers: &BTreeSet<u32>| {
                let ids = numbers.iter().map(|it| space(*it));
                ids.collect::<Vec<_>>()
            };
            let (wait, freeze) = (ids(&waiting), ids(&frozen));
            let fullness = some_fullness(random);
            let id = space(carry_space);
            let written = store.write_room(&id, &wait, &freeze, fullness);
            written.await.unwrap();
            if model.is_attached(carry_space) {
                model.fullness.insert(carry_space, fullness);
            }
            for pass in model
                .passes
                .iter_mut()
                .filter(|it| it.carry_space == carry_space)
            {
                pass.waits &= waiting.contains(&pass.space);
                pass.freezes = frozen.contains(&pass.space);
            }
        }
        10 if !model.being_deleted.contains(&number) => {
            store.carry(lease, &new_space(number)).await.unwrap();
            model.by_operator.insert(number);
        }
        11 => {
            let stopped = store.stop_carrying(lease, &space(number)).await.unwrap();
            assert_eq!(stopped, model.by_operator.remove(&number));
            if stopped && !model.is_asked_for(number) {
                model.rows.insert(number, None);
            }
        }
        12 => {
            let is_suspended = random.random_bool(0.5);
            let account = account_of(&space(carry_space));
            let changed = store
                .suspend(&Suspended::Account(account), is_suspended)
                .await;
            let suspended = &mut model.accounts_suspended;
            let expected = match is_suspended {
                true => suspended.insert(account),
                false => suspended.remove(&account),
            };
            assert_eq!(changed.unwrap(), expected);
        }
        13 => {
            let is_suspended = random.random_bool(0.5);
            let changed = store
                .suspend(&Suspended::Space(space(number)), is_suspended)
                .await;
            let suspended = &mut model.spaces_suspended;
            let expected = match is_suspended {
                true => suspended.insert(number),
                false => suspended.remove(&number),
            };
            assert_eq!(changed.unwrap(), expected);
        }
        14 => {
            own::hold(store, number).await;
            model.own.entry(number).or_default();
        }
        15..=17 => {
            own::end(store, number, delete_at).await;
            if model.own.remove(&number).is_some() {
                model.keep(number, delete_at);
            }
        }
        18 => {
            let freezes = random.random_bool(0.5);
            let frozen = freezes.then_some(space(number));
            let asks_by = own::asks_by(number);
            let fullness = some_fullness(random);
            let written = store.write_room(&asks_by, &[], frozen.as_slice(), fullness);
            written.await.unwrap();
            if let Some(own) = model.own.get_mut(&number) {
                *own = (freezes, fullness);
            }
        }
        _ => {}
    }
    model.make_rows();
}

/// Begins to delete a space that is given up, or ends it.
async fn delete(
    store: &dyn Database,
    lease: &Lease,
    model: &mut Model,
    random: &mut StdRng,
    now: u64,
) {
    if let Some(number) = model.being_deleted.iter().copied().choose(random) {
        while !store.delete_some(lease, &space(number)).await.unwrap() {}
        store.end_deleting(lease, &space(number)).await.unwrap();
        model.being_deleted.remove(&number);
        model.rows.remove(&number);
        return model.make_rows();
    }
    let known: Vec<u32> = model.rows.keys().copied().collect();
    let Some(number) = known.choose(random).copied() else {
        return;
    };
    let begun = store
        .begin_deleting_given_up(lease, &space(number), now)
        .await;
    let may_be = model
        .delete_at(number)
        .is_some_and(|delete_at| delete_at <= now);
    assert_eq!(begun.unwrap(), may_be);
    if may_be {
        model.being_deleted.insert(number);
    }
}

pub(crate) async fn whoever_asks_for_what_gives_what_the_model_gives(store: &dyn Database) {
    let lease = lease_for(store, space(0)).await;
    let random = &mut StdRng::seed_from_u64(1);
    let mut model = Model::default();
    let mut deleted = 0;
    for now in 0..1_200 {
        if random.random_bool(0.2) {
            delete(store, &lease, &mut model, random, now).await;
            deleted += model.being_deleted.len();
        } else {
            change(store, &lease, &mut model, random, now).await;
        }
        model.check(store, &lease, now).await;
    }
    assert!(deleted > 5, "hardly anything was ever given up");
}
