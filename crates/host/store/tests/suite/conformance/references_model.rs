//! A naive reference model of space references, and a randomized test against it.

use std::collections::{BTreeMap, BTreeSet};

use billing::subscription::Reference;
use billing::usage::PassChange;
use minca_record::did::Did;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use store::{DeletionPermit, Lease, PassTarget, SpaceReferences, Store, SuspensionTarget};

use super::hosting_helpers::{
    account_of, add_pass, attach, detach, hosted_numbers, pass_target, remove_pass, withhold,
};
use super::subscriptions::id;
use super::{lease_for, new_space, space, space_subscriptions};

/// The number of test spaces. The first `CARRY_SPACES` of them also serve as carry spaces.
const SPACES: u32 = 8;
const CARRY_SPACES: u32 = 4;
const SUBSCRIPTIONS: u32 = 5;

#[derive(Clone, Copy, Debug)]
struct Pass {
    carry_space: u32,
    space: u32,
    is_waiting: bool,
    /// Set while the pass is withheld: whether it still retains the space.
    is_kept: Option<bool>,
}

impl Pass {
    fn retains(&self) -> bool {
        !self.is_waiting || self.is_kept == Some(true)
    }
}

#[derive(Default)]
struct Model {
    /// The carry space of each subscription that has one.
    attached: BTreeMap<u32, u32>,
    passes: Vec<Pass>,
    /// Spaces with their own subscription.
    space_subscriptions: BTreeSet<u32>,
    by_operator: BTreeSet<u32>,
    accounts_suspended: BTreeSet<Did>,
    spaces_suspended: BTreeSet<u32>,
    /// Spaces that have a row, with the retention deadline left by removed references.
    rows: BTreeMap<u32, Option<u64>>,
    being_deleted: BTreeSet<u32>,
}

impl Model {
    fn is_attached(&self, carry_space: u32) -> bool {
        self.attached
            .values()
            .any(|attached| *attached == carry_space)
    }

    fn is_account_active(&self, carry_space: u32) -> bool {
        let account = account_of(&space(carry_space));
        !self.accounts_suspended.contains(&account)
    }

    /// The passes for a space that are not waiting for quota.
    fn passes_for(&self, space: u32) -> impl Iterator<Item = &Pass> {
        let passes = self.passes.iter();
        passes.filter(move |pass| pass.space == space && !pass.is_waiting)
    }

    /// Whether any subscription, suspended or not, references the space.
    fn is_referenced(&self, space: u32) -> bool {
        self.is_attached(space)
            || self.space_subscriptions.contains(&space)
            || self
                .passes
                .iter()
                .any(|pass| pass.space == space && pass.retains())
    }

    /// Whether a subscription that is not suspended references the space.
    fn has_active_reference(&self, space: u32) -> bool {
        let mut passes = self.passes_for(space);
        (self.is_attached(space) && self.is_account_active(space))
            || self.space_subscriptions.contains(&space)
            || passes.any(|pass| self.is_account_active(pass.carry_space))
    }

    fn is_hosted(&self, space: u32) -> bool {
        (self.by_operator.contains(&space) || self.has_active_reference(space))
            && !self.spaces_suspended.contains(&space)
            && !self.being_deleted.contains(&space)
    }

    fn delete_at(&self, space: u32) -> Option<u64> {
        let is_retained = self.by_operator.contains(&space)
            || self.is_referenced(space)
            || self.spaces_suspended.contains(&space)
            || self.being_deleted.contains(&space);
        let retain_until = self.rows.get(&space).copied().flatten();
        retain_until.filter(|_| !is_retained)
    }

    fn references(&self, number: u32) -> Option<SpaceReferences> {
        let attached = self.attached.iter();
        let mut references: Vec<(Reference, bool)> = attached
            .flat_map(|(subscription, carry_space)| {
                let id = id(*subscription);
                let passes = self.passes.iter();
                let passes =
                    passes.filter(|pass| pass.carry_space == *carry_space && pass.space == number);
                let passes = passes.map(move |pass| (Reference::Pass(id), pass.is_waiting));
                let own = (*carry_space == number).then_some((Reference::CarrySpace(id), false));
                passes.chain(own).collect::<Vec<_>>()
            })
            .collect();
        references.extend(
            self.space_subscriptions
                .get(&number)
                .map(|_| (Reference::SelfFunded, false)),
        );
        references.sort_unstable();
        let is_suspended = self.spaces_suspended.contains(&number);
        let is_known = self.rows.contains_key(&number) || is_suspended || !references.is_empty();
        is_known.then(|| SpaceReferences {
            is_hosted: self.is_hosted(number),
            by_operator: self.by_operator.contains(&number),
            by_subscriptions: references,
            is_suspended,
            delete_at: self.delete_at(number),
        })
    }

    /// Creates the missing rows of referenced spaces.
    fn create_rows(&mut self) {
        for space in 0..SPACES {
            if self.by_operator.contains(&space) || self.has_active_reference(space) {
                self.rows.entry(space).or_default();
            }
        }
    }

    /// Extends a space's retention deadline after a reference was removed.
    fn retain_until(&mut self, space: u32, until: u64) {
        if let Some(retain_until) = self.rows.get_mut(&space) {
            *retain_until = Some(until).max(*retain_until);
        }
    }

    fn attach(&mut self, subscription: u32, carry_space: Option<u32>, delete_at: u64) {
        let before = match carry_space {
            Some(carry_space) => self.attached.insert(subscription, carry_space),
            None => self.attached.remove(&subscription),
        };
        let Some(detached) = before.filter(|before| !self.is_attached(*before)) else {
            return;
        };
        self.retain_until(detached, delete_at);
        for pass in self
            .passes
            .extract_if(.., |pass| pass.carry_space == detached)
            .collect::<Vec<_>>()
        {
            if pass.retains() {
                self.retain_until(pass.space, delete_at);
            }
        }
    }

    fn add_pass(&mut self, carry_space: u32, space: u32, is_waiting: bool) {
        let is_stored = self.rows.contains_key(&space) && !self.being_deleted.contains(&space);
        let is_waiting = is_waiting && (!is_stored || self.is_hosted(space));
        let mut passes = self.passes.iter_mut();
        let existing = passes.find(|pass| (pass.carry_space, pass.space) == (carry_space, space));
        match existing {
            Some(pass) => pass.is_waiting &= is_waiting || pass.is_kept.is_some(),
            None => self.passes.push(Pass {
                carry_space,
                space,
                is_waiting,
                is_kept: None,
            }),
        }
    }

    fn remove_pass(&mut self, carry_space: u32, space: u32, delete_at: u64) {
        let matches = |pass: &Pass| (pass.carry_space, pass.space) == (carry_space, space);
        let existing = self.passes.iter().position(matches);
        if existing.is_some_and(|index| self.passes.remove(index).retains()) {
            self.retain_until(space, delete_at);
        }
    }

    fn change_pass(&mut self, carry_space: u32, space: u32, change: PassChange, delete_at: u64) {
        let matches = |pass: &&mut Pass| (pass.carry_space, pass.space) == (carry_space, space);
        let Some(pass) = self.passes.iter_mut().find(matches) else {
            return;
        };
        match (change, pass.is_kept) {
            (PassChange::Withhold { .. }, _) if !pass.is_waiting => {
                (pass.is_waiting, pass.is_kept) = (true, Some(true));
            }
            (PassChange::Resume, Some(_)) => (pass.is_waiting, pass.is_kept) = (false, None),
            (PassChange::Release, Some(true)) => {
                pass.is_kept = Some(false);
                self.retain_until(space, delete_at);
            }
            _ => {}
        }
    }

    async fn check(&self, store: &Store, lease: &Lease, now: u64) {
        let expected: Vec<u32> = (0..SPACES)
            .filter(|number| self.is_hosted(*number))
            .collect();
        assert_eq!(hosted_numbers(store).await, expected);
        let mut orphaned = BTreeSet::new();
        for number in 0..SPACES {
            let references = store.references(&space(number)).await.unwrap();
            assert_eq!(references, self.references(number), "space {number}");
            if self
                .delete_at(number)
                .is_some_and(|delete_at| delete_at <= now)
            {
                orphaned.insert(space(number));
            }
        }
        let found = store.orphaned_spaces(lease.shard, now, 99).await.unwrap();
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), orphaned);
    }
}

/// A random subset of the space numbers.
fn random_spaces(rng: &mut StdRng) -> BTreeSet<u32> {
    (0..SPACES).filter(|_| rng.random_bool(0.3)).collect()
}

/// Applies one random reference change to both the store and the model.
async fn random_change(
    store: &Store,
    lease: &Lease,
    model: &mut Model,
    rng: &mut StdRng,
    now: u64,
) {
    let number = rng.random_range(0..SPACES);
    let carry_space = rng.random_range(0..CARRY_SPACES);
    let subscription = rng.random_range(0..SUBSCRIPTIONS);
    let delete_at = now + rng.random_range(0..10);

    match rng.random_range(0..22) {
        0 | 1 => {
            attach(store, subscription, carry_space, delete_at).await;
            model.attach(subscription, Some(carry_space), delete_at);
        }
        2 => {
            detach(store, subscription, delete_at).await;
            model.attach(subscription, None, delete_at);
        }
        3 => {
            let existing = store.subscription(&id(subscription)).await.unwrap();
            let Some(existing) = existing else { return };
            let deleted = store.delete_subscription(
                DeletionPermit::FOR_TESTS,
                &existing.id,
                existing.revision,
                delete_at,
            );
            assert!(deleted.await.unwrap());
            model.attach(subscription, None, delete_at);
        }
        4..=6 => {
            let target = PassTarget {
                is_waiting: rng.random_bool(0.3),
                ..pass_target(number)
            };
            add_pass(store, lease, carry_space, &target).await;

            if model.is_attached(carry_space) && carry_space != number {
                model.add_pass(carry_space, number, target.is_waiting);
            }
        }
        7 => {
            remove_pass(store, lease, carry_space, number, delete_at).await;
            model.remove_pass(carry_space, number, delete_at);
        }
        8 | 9 => {
            let waiting = random_spaces(rng);
            let ids = |numbers: &BTreeSet<u32>| {
                let ids = numbers.iter().map(|number| space(*number));
                ids.collect::<Vec<_>>()
            };
            let wait = ids(&waiting);
            let id = space(carry_space);
            let written = store.admit_passes(&id, &wait);
            written.await.unwrap();

            for pass in model
                .passes
                .iter_mut()
                .filter(|pass| pass.carry_space == carry_space)
            {
                pass.is_waiting &= waiting.contains(&pass.space) || pass.is_kept.is_some();
            }
        }
        10 if !model.being_deleted.contains(&number) => {
            store.host_space(lease, &new_space(number)).await.unwrap();
            model.by_operator.insert(number);
        }
        11 => {
            let stopped = store.unhost_space(lease, &space(number)).await.unwrap();
            assert_eq!(stopped, model.by_operator.remove(&number));
            if stopped && !model.is_referenced(number) {
                model.rows.insert(number, None);
            }
        }
        12 => {
            let is_suspended = rng.random_bool(0.5);
            let account = account_of(&space(carry_space));
            let changed = store
                .set_suspended(&SuspensionTarget::Account(account), is_suspended)
                .await;

            let suspended = &mut model.accounts_suspended;
            let expected = if is_suspended {
                suspended.insert(account)
            } else {
                suspended.remove(&account)
            };
            assert_eq!(changed.unwrap(), expected);
        }
        13 => {
            let is_suspended = rng.random_bool(0.5);
            let changed = store
                .set_suspended(&SuspensionTarget::Space(space(number)), is_suspended)
                .await;

            let suspended = &mut model.spaces_suspended;
            let expected = if is_suspended {
                suspended.insert(number)
            } else {
                suspended.remove(&number)
            };
            assert_eq!(changed.unwrap(), expected);
        }
        14 => {
            space_subscriptions::subscribe(store, number).await;
            model.space_subscriptions.insert(number);
        }
        15..=17 => {
            space_subscriptions::unsubscribe(store, number, delete_at).await;
            if model.space_subscriptions.remove(&number) {
                model.retain_until(number, delete_at);
            }
        }
        18 => {
            let reference_id = space_subscriptions::reference_id(number);
            let written = store.admit_passes(&reference_id, &[]);
            written.await.unwrap();
        }
        19..=21 => {
            let withhold = withhold(0);
            let change = *[withhold, PassChange::Release, PassChange::Resume]
                .choose(rng)
                .unwrap();
            let numbers = random_spaces(rng);
            let changes: Vec<_> = numbers
                .iter()
                .map(|number| (space(*number), change))
                .collect();
            let id = space(carry_space);
            store.change_passes(&id, &changes, delete_at).await.unwrap();

            for number in numbers {
                model.change_pass(carry_space, number, change, delete_at);
            }
        }
        _ => {}
    }

    model.create_rows();
}

/// Finishes a deletion that is in progress, or else tries to start one.
async fn random_deletion(
    store: &Store,
    lease: &Lease,
    model: &mut Model,
    rng: &mut StdRng,
    now: u64,
) {
    if let Some(number) = model.being_deleted.iter().copied().choose(rng) {
        store.delete_rows(lease, &space(number)).await.unwrap();
        store.finish_deleting(lease, &space(number)).await.unwrap();
        model.being_deleted.remove(&number);
        model.rows.remove(&number);
        return model.create_rows();
    }
    let known: Vec<u32> = model.rows.keys().copied().collect();
    let Some(number) = known.choose(rng).copied() else {
        return;
    };
    let started = store
        .begin_deleting_orphan(DeletionPermit::FOR_TESTS, lease, &space(number), now)
        .await;
    let is_due = model
        .delete_at(number)
        .is_some_and(|delete_at| delete_at <= now);
    assert_eq!(started.unwrap(), is_due);
    if is_due {
        model.being_deleted.insert(number);
    }
}

pub(crate) async fn random_reference_changes_match_the_model(store: &Store) {
    let lease = lease_for(store, space(0)).await;
    let rng = &mut StdRng::seed_from_u64(1);
    let mut model = Model::default();
    let mut deleted = 0;
    for now in 0..1_200 {
        if rng.random_bool(0.2) {
            random_deletion(store, &lease, &mut model, rng, now).await;
            deleted += model.being_deleted.len();
        } else {
            random_change(store, &lease, &mut model, rng, now).await;
        }
        model.check(store, &lease, now).await;
    }
    assert!(deleted > 5, "too few orphaned spaces were deleted");
}
