//! The recovery from a database rollback, which skips most backups, and the backstop after it.
//!
//! `ROLLBACKS` sets the number of random histories, and `FIRST_SEED` the first one's seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use backup::LedgerScope::{All, OfChangedSubscriptions};
use billing::ledger::{Event, Posting};
use billing::policy::Policy;
use control_plane::jobs::Sweep;
use minca_hosting::billing::Money;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::hex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use store::{
    BackupState, DeletionPermit, Doubt, Middleware, Milestone, Next, Operation, StoreError,
    StoreResult, SuspensionTarget,
};

use super::model::setting;
use super::user::{User, own_space};
use super::world::{DAY, HOUR, MB, Rollback, World, now, priced};

const USERS: u64 = 4;

/// How the database fails during a recovery.
enum Fault {
    None,
    /// The process dies after this many further operations. Its leases are released, which stands
    /// for their expiry.
    Crash(AtomicUsize),
    /// Every call of this operation fails, and the others succeed.
    Operation(&'static str),
}

#[async_trait]
impl Middleware for Fault {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        let spend = |left: usize| left.checked_sub(1);
        match self {
            Fault::Crash(left)
                if !operation.name.starts_with("release_lease")
                    && left
                        .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
                        .is_err() =>
            {
                Err(StoreError::Unavailable("the process has died".into()))
            }
            Fault::Operation(name) if operation.name == *name => {
                Err(StoreError::Aborted("the operation has failed".into()))
            }
            _ => next.await,
        }
    }
}

/// Credits a payment and backs it up, as a webhook does.
async fn pay(world: &World, user: &User, key: &str) {
    let posting = Posting {
        key: format!("card:{key}"),
        event: Event::Payment(Money::from_cents(500)),
    };
    let service = &world.service;
    service
        .ledgers()
        .post(&user.id(), &[posting], None)
        .await
        .unwrap();
    service.backups().back_up(&user.id()).await.unwrap();
}

async fn sign_up(world: &mut World, number: u64) -> User {
    let user = User::new(number);
    pay(world, &user, "first").await;
    assert_eq!(user.attach(world).await, 200);
    world.found(&own_space(number));
    world.set_pass(user.carry_space, user.space, true).await;
    world.resize(user.space, MB).await;
    user
}

async fn roll_back_to(world: &mut World, dump: Vec<u8>) {
    world.back_up_all().await;
    let rollback = world.prepare_rollback(dump).await;
    world.roll_back(&rollback).await;
}

/// One account, as the host has acknowledged it.
struct Account {
    user: User,
    paid_cents: i64,
    bytes: u64,
    read_key: Option<Did>,
    is_suspended: bool,
    is_erased: bool,
}

impl Account {
    fn suspension(&self) -> SuspensionTarget {
        SuspensionTarget::Account(self.user.account.did())
    }
}

struct History {
    world: World,
    rng: StdRng,
    seed: u64,
    accounts: BTreeMap<u64, Account>,
}

impl History {
    /// Performs one random action, and returns its name.
    async fn act(&mut self) -> &'static str {
        let History { world, rng, .. } = self;
        let number = rng.random_range(0..USERS);
        let Some(account) = self.accounts.get_mut(&number) else {
            let account = Account {
                user: sign_up(world, number).await,
                paid_cents: 500,
                bytes: MB,
                read_key: None,
                is_suspended: false,
                is_erased: false,
            };
            self.accounts.insert(number, account);
            return "sign-up";
        };

        let space = account.user.space;
        let is_hosted = world.is_hosted(space).await;
        match rng.random_range(0..16) {
            _ if account.is_erased => "nothing",
            0..=2 => {
                pay(world, &account.user, &account.paid_cents.to_string()).await;
                account.paid_cents += 500;
                "payment"
            }
            3..=6 if is_hosted => {
                account.bytes = *[MB / 8, MB / 2, MB, 2 * MB].choose(rng).unwrap();
                world.resize(space, account.bytes).await;
                "usage"
            }
            7..=9 => {
                account.is_suspended = !account.is_suspended;
                let target = account.suspension();
                let store = world.store();
                store
                    .set_suspended(&target, account.is_suspended)
                    .await
                    .unwrap();
                "suspension"
            }
            10 if !account.is_suspended => {
                let store = world.store();
                let plan = store.plan_erasure(&[account.user.id()]).await.unwrap();
                let erased = store
                    .erase_subscriptions(DeletionPermit::FOR_TESTS, &plan, "operator", now())
                    .await;
                assert!(erased.unwrap().is_some());
                account.is_erased = true;
                "erasure"
            }
            11..=13 if is_hosted => {
                let key = SpaceKey::new(rng.random()).read_key().did();
                let id = hex::encode(space.digest());
                let change = format!(
                    "UPDATE spaces SET read_key = '{key}', revision = revision + 1 WHERE id = x'{id}'"
                );
                world.execute(&change).await;
                account.read_key = Some(key);
                "key change"
            }
            14 => {
                world.stop_for(rng.random_range(2 * HOUR..3 * DAY)).await;
                world.service.heartbeat().await.unwrap();
                "outage"
            }
            _ => "nothing",
        }
    }

    /// Runs a history whose end the database loses. Adds the lost actions to `lost`.
    async fn run(&mut self, lost: &mut BTreeSet<&'static str>) -> Rollback {
        let kept = self.rng.random_range(4..10);
        let mut dump = Vec::new();
        for step in 0..kept + self.rng.random_range(6..16) {
            let action = self.act().await;
            if step > kept {
                lost.insert(action);
            }
            // The first copy has pending backups and reviews, and the second has none.
            if step == kept {
                dump = self.world.dump().await;
            }
            self.world.run_jobs().await;
            self.world.back_up_all().await;
            if step == kept && self.rng.random() {
                dump = self.world.dump().await;
            }
            self.world.advance(self.rng.random_range(60..DAY)).await;
        }
        self.world.prepare_rollback(dump).await
    }

    /// Asserts that the host may serve: no payment, decision or read key is lost.
    async fn check_before_service(&self) {
        let store = self.world.store();
        for (number, account) in &self.accounts {
            let context = format!("seed {}, account {number}", self.seed);
            let user = &account.user;
            assert_eq!(
                user.paid_cents(&self.world).await,
                account.paid_cents,
                "{context}"
            );
            let row = store.subscription(&user.id()).await.unwrap();
            assert_eq!(
                row.map(|row| row.lifecycle.is_suspended),
                (!account.is_erased).then_some(account.is_suspended),
                "{context}"
            );
            let is_suspended = store.is_suspended(&account.suspension()).await.unwrap();
            assert_eq!(is_suspended, account.is_suspended, "{context}");
            if let Some(state) = store.hosting_states(&[user.space]).await.unwrap().remove(0) {
                assert!(!account.is_erased, "{context}");
                let is_current = account
                    .read_key
                    .is_none_or(|key| state.read_key == Some(key));
                assert!(is_current, "{context}");
            }
        }
    }

    /// Restores the spaces' passes and sizes, as the workers do.
    async fn restore_spaces(&mut self) {
        for Account { user, bytes, .. } in self.accounts.values() {
            if self.world.is_hosted(user.carry_space).await {
                self.world
                    .set_pass(user.carry_space, user.space, true)
                    .await;
            }
            self.world.resize(user.space, *bytes).await;
        }
    }

    /// Describes each account's access, data and balance: now, and until most have lapsed.
    async fn outcome(&mut self) -> Vec<String> {
        let world = &mut self.world;
        let mut lines = Vec::new();
        for days in [0, 0, 20, 60, 40, 10] {
            world.advance(days * DAY).await;
            world.run_jobs().await;
            for (number, Account { user, .. }) in &self.accounts {
                let store = world.store();
                let spaces = [user.carry_space, user.space];
                let access = store.hosting_states(&spaces).await.unwrap();
                let deleted = spaces.map(|space| world.deleted_on(space));
                let row = store.subscription(&user.id()).await.unwrap();
                let is_served = row.map(|row| row.is_served());
                let cents = user.balance_cents(world).await;
                lines.push(format!(
                    "{days} days later, account {number}: {access:?} {deleted:?} {is_served:?} {cents}"
                ));
            }
        }
        assert!(
            !world
                .store()
                .restore_phases()
                .await
                .unwrap()
                .contains(&Doubt::Restoring)
        );
        lines
    }

    async fn compare_recoveries(&mut self, rollback: &Rollback) {
        let accounts = self.accounts.values().filter(|account| !account.is_erased);
        let mut payers: Vec<_> = accounts.map(|account| account.user.clone()).collect();
        payers.retain(|_| self.rng.random());

        self.world.roll_back(rollback).await;
        self.world.recover(All, Fault::None).await.unwrap();
        self.world.merge_all_records().await;
        self.restore_spaces().await;
        for user in &payers {
            pay(&self.world, user, "late").await;
        }
        let expected = self.outcome().await;

        self.world.roll_back(rollback).await;
        let mut is_recovered = false;
        for _ in 0..3 {
            let fault = match self.rng.random_range(0..5) {
                0 => Fault::Operation("merge_into_ledger"),
                1 => Fault::Operation("find_outdated_flags"),
                _ => Fault::Crash(AtomicUsize::new(self.rng.random_range(10..90))),
            };
            // A ledger that an interrupted `holdfast restore` has left must not be skipped either.
            let ledgers = *[All, OfChangedSubscriptions, OfChangedSubscriptions]
                .choose(&mut self.rng)
                .unwrap();
            is_recovered = is_recovered || self.world.recover(ledgers, fault).await.is_ok();
        }
        if !is_recovered {
            self.world
                .recover(OfChangedSubscriptions, Fault::None)
                .await
                .unwrap();
        }
        self.check_before_service().await;

        self.restore_spaces().await;
        loop {
            match self.rng.random_range(0..6) {
                0 => self.world.review().await,
                // A new leader resumes from the saved cursor.
                1 => self.world.restart().await,
                2..=3 if !payers.is_empty() => pay(&self.world, &payers.remove(0), "late").await,
                _ if self.world.service.backstop_page().await.unwrap() => {}
                _ => break,
            }
        }
        for user in &payers {
            pay(&self.world, user, "late").await;
        }
        for (found, expected) in self.outcome().await.iter().zip(&expected) {
            assert_eq!(found, expected, "seed {}", self.seed);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn random_rollbacks_end_as_after_a_merge_that_reads_everything() {
    let count = setting("ROLLBACKS").unwrap_or(testkit::sample_or_all(8, 300));
    let mut lost = BTreeSet::new();
    for seed in (setting("FIRST_SEED").unwrap_or(0)..).take(count as usize) {
        let mut history = History {
            world: World::start(priced()).await,
            rng: StdRng::seed_from_u64(seed),
            seed,
            accounts: BTreeMap::new(),
        };
        let rollback = Box::pin(history.run(&mut lost)).await;
        Box::pin(history.compare_recoveries(&rollback)).await;
        history.world.store().close().await;
    }
    for action in ["payment", "usage", "suspension", "erasure", "key change"] {
        assert!(count < 8 || lost.contains(action), "no {action} was lost");
    }
}

/// Returns the number of bucket requests with which a host recovers one lost payment, if each of
/// its ledgers has an entry for each of `days`.
async fn requests_before_service(days: u64) -> u64 {
    let mut world = World::start(priced()).await;
    let mut users = Vec::new();
    for number in 0..4 {
        users.push(sign_up(&mut world, number).await);
    }
    world.run_jobs().await;
    for user in &users {
        let mut ledger = world.store().ledger_state(&user.id()).await.unwrap();
        let credit = |day| Posting {
            key: format!("credit:{day}"),
            event: Event::Credit(Money::ZERO),
        };
        for entry in ledger.append(ledger.terms(), (0..days).map(credit).collect(), now()) {
            world.put_ledger_entry(&user.id(), &entry).await;
        }
    }
    world.merge_all_records().await;
    world.back_up_all().await;
    let dump = world.dump().await;
    pay(&world, &users[0], "lost").await;

    roll_back_to(&mut world, dump).await;
    world.objects.take_counts();
    world
        .recover(OfChangedSubscriptions, Fault::None)
        .await
        .unwrap();
    assert_eq!(users[0].paid_cents(&world).await, 1_000);
    let ledgers = world.objects.take_listings();
    assert!(
        !ledgers.iter().any(|prefix| prefix.ends_with("ledger")),
        "{ledgers:?}"
    );
    world.objects.take_counts().total()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_recovery_sends_as_many_requests_with_old_ledgers_as_with_new_ones() {
    let new = Box::pin(requests_before_service(0)).await;
    assert_eq!(Box::pin(requests_before_service(365)).await, new);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeated_restore_reads_no_backup_of_a_record_that_it_has_restored() {
    let mut requests = Vec::new();
    for count in [1, 4] {
        let mut world = World::start(priced()).await;
        for number in 0..count {
            User::sign_up(&mut world, number, 5, MB).await;
        }
        world.restore().await;
        world.objects.take_counts();
        let repeated = world.restore_records().await;
        assert_eq!((repeated.listed, repeated.restored), (count, 0));
        requests.push(world.objects.take_counts().total());
    }
    assert_eq!(requests[0], requests[1]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn no_failure_leaves_a_subscription_merged_without_its_ledger() {
    let mut world = World::start(priced()).await;
    let user = sign_up(&mut world, 1).await;
    world.run_jobs().await;
    let dump = world.dump().await;
    pay(&world, &user, "lost").await;
    let rollback = world.prepare_rollback(dump).await;

    for ledgers in [All, OfChangedSubscriptions] {
        world.roll_back(&rollback).await;
        let fault = Fault::Operation("merge_into_ledger");
        assert!(world.recover(ledgers, fault).await.is_err());
        world
            .recover(OfChangedSubscriptions, Fault::None)
            .await
            .unwrap();
        assert_eq!(user.paid_cents(&world).await, 1_000, "{ledgers:?}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_lost_usage_entry_stops_no_service_and_the_sweep_waits_for_the_backstop() {
    let mut world = World::start(priced()).await;
    let user = sign_up(&mut world, 1).await;
    world.run_until(1).await;
    world.resize(user.space, MB / 100).await;
    world.run_jobs().await;
    let lost = format!(
        "DELETE FROM ledger_entries WHERE key LIKE 'usage:{}:%'",
        now()
    );
    world.advance(90 * DAY).await;
    world.run_jobs().await;
    let cents = user.balance_cents(&world).await;
    // Without the entry, the subscription has paid the higher rate until it lapsed.
    world.execute(&lost).await;
    let id = user.id();
    let refold = world
        .store()
        .merge_into_ledger(&id, &[], BackupState::BackedUp);
    refold.await.unwrap();
    let dump = world.dump().await;

    roll_back_to(&mut world, dump).await;
    world
        .recover(OfChangedSubscriptions, Fault::None)
        .await
        .unwrap();
    world
        .execute("UPDATE spaces SET restore_priority = NULL")
        .await;
    world.set_pass(user.carry_space, user.space, true).await;
    assert!(user.balance_cents(&world).await < 0);
    world.review().await;
    let row = world.store().subscription(&id).await.unwrap().unwrap();
    assert!(row.is_served());
    assert_eq!(user.balance_cents(&world).await, cents);

    while world
        .store()
        .restore_phases()
        .await
        .unwrap()
        .contains(&Doubt::Backstop)
    {
        assert!(!Sweep::new(&world.service).run().await.unwrap().ran);
        assert!(
            world
                .store()
                .restore_phases()
                .await
                .unwrap()
                .contains(&Doubt::Restoring)
        );
        world.service.backstop_page().await.unwrap();
    }
    assert!(Sweep::new(&world.service).run().await.unwrap().ran);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_backstop_lists_ledgers_one_by_one() {
    let mut world = World::start(priced()).await;
    let user = sign_up(&mut world, 1).await;
    world.run_jobs().await;
    let dump = world.dump().await;
    roll_back_to(&mut world, dump).await;
    let recovery = world.recover(OfChangedSubscriptions, Fault::None);
    recovery.await.unwrap();

    world.objects.take_listings();
    while world.service.backstop_page().await.unwrap() {}
    let listings = world.objects.take_listings();
    let is_listed = |suffix: &str| listings.iter().any(|prefix| prefix.ends_with(suffix));
    let id = user.id().to_string();
    let key = id.rsplit(':').next().unwrap();
    let is_own_ledger = |prefix: &String| prefix.contains("ledger") && prefix.ends_with(key);
    assert!(listings.iter().any(is_own_ledger), "{listings:?}");
    assert!(!is_listed("ledger"), "{listings:?}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_backstop_defers_a_failing_record_only_if_the_bucket_works() {
    let mut world = World::start(priced()).await;
    sign_up(&mut world, 1).await;
    world.run_jobs().await;
    let dump = world.dump().await;
    roll_back_to(&mut world, dump).await;
    let recovery = world.recover(OfChangedSubscriptions, Fault::None);
    recovery.await.unwrap();
    let run_backstop = async || {
        while world.service.backstop_page().await? {}
        Ok::<_, jobs::Error>(())
    };

    // Wrong credentials deny every key.
    world.objects.deny_reads("");
    assert!(run_backstop().await.is_err());
    assert!(
        world
            .store()
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::Backstop)
    );

    world.objects.deny_reads("subscription");
    run_backstop().await.unwrap();
    assert!(
        !world
            .store()
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::Backstop)
    );
    assert_eq!(world.store().deferred_records(9).await.unwrap().len(), 1);
}

/// The part of the keys of a user's backups and ledger that no other key has.
fn key_of(user: &User) -> String {
    user.id().to_string().rsplit(':').next().unwrap().to_owned()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_subscription_whose_backup_fails_is_not_lapsed_notified_or_swept_and_the_others_are() {
    let mut world = World::start(priced()).await;
    let [deferred, other] = [sign_up(&mut world, 1).await, sign_up(&mut world, 2).await];
    for user in [&deferred, &other] {
        user.confirm_address(&world).await;
    }
    world.run_jobs().await;
    let dump = world.dump().await;
    for number in 0..6 {
        pay(&world, &deferred, &format!("lost {number}")).await;
    }
    roll_back_to(&mut world, dump).await;

    world.objects.deny_reads(&key_of(&deferred));
    let recovery = world.recover(OfChangedSubscriptions, Fault::None);
    recovery.await.unwrap();
    for user in [&deferred, &other] {
        world.set_pass(user.carry_space, user.space, true).await;
    }
    let mails = [&deferred, &other].map(|user| user.mails(&world).len());
    world.run_until(120).await;
    assert!(
        !world
            .store()
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::Restoring)
    );
    assert!(world.deleted_on(other.space).is_some());
    assert!(other.mails(&world).len() > mails[1]);

    assert!(deferred.balance_cents(&world).await < 0);
    assert!(world.is_hosted(deferred.space).await);
    assert_eq!(deferred.mails(&world).len(), mails[0]);
    assert_eq!(deferred.deletion_day(&world).await, None);
    let key = store::RecordKey::subscription(&deferred.id());
    world.service.merge_deferred(&key).await.unwrap_err();

    world.objects.allow_reads();
    world.service.merge_deferred(&key).await.unwrap();
    world.run_jobs().await;
    assert_eq!(deferred.paid_cents(&world).await, 3_500);
    assert!(deferred.balance_cents(&world).await > 0);
    assert!(world.is_hosted(deferred.space).await);

    // The subscription now ends like any other.
    world.run_until(330).await;
    assert!(world.deleted_on(deferred.space).is_some());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_deferred_subscription_keeps_its_rate_while_it_seems_to_store_less() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 50, 4 * MB).await;
    world.run_jobs().await;
    let monthly_rate = async |world: &World| {
        let ledger = world.store().ledger_state(&user.id()).await.unwrap();
        ledger.terms().monthly_rate
    };
    let rate = monthly_rate(&world).await;

    let key = store::RecordKey::subscription(&user.id());
    let object = store::FailedObject {
        key: "backup".to_owned(),
        cause: "denied".to_owned(),
    };
    world.store().defer_record(&key, &object).await.unwrap();
    world.resize(user.space, MB).await;
    world.advance(2 * DAY).await;
    world.run_jobs().await;
    assert_eq!(monthly_rate(&world).await, rate);

    world.service.merge_deferred(&key).await.unwrap();
    world.advance(2 * DAY).await;
    world.run_jobs().await;
    assert!(monthly_rate(&world).await < rate);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_recovery_does_not_set_the_billing_time_back() {
    let mut world = World::start(priced()).await;
    sign_up(&mut world, 1).await;
    world.advance(HOUR).await;
    let dump = world.dump().await;
    world.advance(DAY).await;

    roll_back_to(&mut world, dump).await;
    let recovery = world.recover(OfChangedSubscriptions, Fault::None);
    recovery.await.unwrap();

    let heartbeat = world.store().milestone(Milestone::Heartbeat).await;
    assert_eq!(heartbeat.unwrap(), Some(now()));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_denial_during_a_restore_says_that_it_waits_and_then_takes_effect() {
    let mut world = World::start(Policy::free(Some([].into()))).await;
    let user = User::new(1);
    let path = format!("accounts/{}", user.account.did());
    world.admin("PUT", &path, Value::Null).await;
    user.start(&mut world, MB / 10).await;
    let dump = world.dump().await;
    roll_back_to(&mut world, dump).await;
    let recovery = world.recover(OfChangedSubscriptions, Fault::None);
    recovery.await.unwrap();

    let (status, text) = world.try_admin("DELETE", &path, Value::Null).await;
    assert_eq!(status, 409, "{text}");
    assert!(text.contains("served until the restore ends"), "{text}");

    let end_restore = "UPDATE spaces SET restore_priority = NULL";
    world.execute(end_restore).await;
    world.set_pass(user.carry_space, user.space, true).await;
    world.run_until(1).await;
    assert!(!world.is_hosted(user.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_restored_database_knows_the_records_that_were_deleted_before() {
    let mut requests = Vec::new();
    for count in [1, 8] {
        let mut world = World::start(priced()).await;
        for number in 0..count {
            let target = SuspensionTarget::Account(User::new(number).account.did());
            for is_suspended in [true, false] {
                let store = world.store();
                store.set_suspended(&target, is_suspended).await.unwrap();
                world.back_up_all().await;
            }
        }
        world.restore().await;

        world.objects.take_counts();
        world.restore_records().await;
        requests.push(world.objects.take_counts().total());
    }
    assert_eq!(requests[0], requests[1]);
}
