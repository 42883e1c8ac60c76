//! Billing rounds over an account's life: metering, quota notices, withheld spaces and expiry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use billing::ledger::{Event, Posting};
use billing::policy::Policy;
use control_plane::jobs::Sweep;
use minca_hosting::billing::Money;
use minca_hosting::policy::{FreeTier, Pricing};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde_json::{Value, json};
use store::{ChangedPass, Holder, NewSpace, PassTarget, Shard, SpaceReferences, Store};
use testkit::sqlite::Database;

use super::attach::{DAY, SignedCall, attach_body, secret, status};
use super::{Host, key, settings, space, text, vectors};

const GB: u64 = 1_000_000_000;

const TIER: FreeTier = FreeTier {
    account_bytes: GB,
    space_writers: 10,
    space_bytes: GB,
    window_days: 40,
    grace_days: 30,
    keep_days: 20,
    idle_days: Some(180),
};

/// One clock per test, because a service takes a function pointer.
static CLOCKS: [AtomicU64; 13] = [const { AtomicU64::new(0) }; 13];

/// A dollar per GB and month.
fn policy(free_tier: Option<FreeTier>) -> Policy {
    Policy {
        quota: None,
        retention_days: TIER.keep_days,
        pricing: Some(Pricing {
            per_gb: Money::from_cents(100),
            min_payment: Money::from_cents(100),
        }),
        free_tier,
        ..Policy::paid()
    }
}

fn id(name: &str) -> SubscriptionId {
    SubscriptionId::Account(key(name).did())
}

fn numbered(number: u8) -> ContentId {
    ContentId::of(&[number])
}

fn carry_space() -> ContentId {
    ContentId::parse(text(&vectors()["spaces"]["carry"]["id"])).unwrap()
}

fn real_time() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// A host without a leader or worker, whose tasks the test performs.
struct Fixture {
    host: Host,
    sql: Database,
    clock: (&'static AtomicU64, fn() -> u64),
}

impl Fixture {
    /// Starts `days` before the database's time, at which the sweep can run.
    async fn start<const CLOCK: usize>(policy: Policy, days: u64) -> Fixture {
        let clock: fn() -> u64 = || CLOCKS[CLOCK].load(Ordering::Relaxed);
        CLOCKS[CLOCK].store(real_time() - days * DAY, Ordering::Relaxed);
        let folder = Arc::new(tempfile::tempdir().unwrap());
        let data = folder.path().join("data");
        let store = Arc::new(Store::open_sqlite(&data).await.unwrap());
        let host = Host::start_follower(store, folder, &settings(), policy, clock).await;
        assert!(host.service.billing_round().await.unwrap());
        Fixture {
            host,
            sql: Database::open(data),
            clock: (&CLOCKS[CLOCK], clock),
        }
    }

    async fn restart(&mut self, policy: Policy) {
        let store = Arc::clone(&self.host.store);
        let folder = Arc::clone(&self.host.folder);
        self.host = Host::start_follower(store, folder, &settings(), policy, self.clock.1).await;
        self.round().await;
    }

    fn now(&self) -> u64 {
        self.clock.1()
    }

    async fn execute(&mut self, sql: String) {
        assert!(self.sql.execute(sql).await > 0);
    }

    async fn round(&self) {
        assert!(self.host.service.billing_round().await.unwrap());
    }

    /// Moves to `time` as if the host had been running, and runs a round.
    async fn run_until(&mut self, time: u64) {
        self.clock.0.store(time, Ordering::Relaxed);
        let columns = "(trusted, candidate, high_water, observed)";
        let sql =
            format!("UPDATE retention_clock SET {columns} = ({time}, {time}, {time}, {time})");
        self.execute(sql).await;
        self.round().await;
    }

    async fn run_for(&mut self, days: u64) {
        self.run_until(self.now() + days * DAY).await;
    }

    /// Moves to the database's time, and returns the number of subscriptions that a sweep ends.
    async fn sweep(&mut self) -> u64 {
        self.run_until(real_time()).await;
        while self.host.service.backstop_page().await.unwrap() {}
        let report = Sweep::new(&self.host.service).run().await.unwrap();
        assert!(report.ran);
        report.deleted_subscriptions + report.detached_subscriptions
    }

    /// Attaches or detaches the account's carry space under the subscription key `name`.
    async fn carry(&self, method: &'static str, name: &str) -> Value {
        let body = attach_body(&key("account"), None);
        let call = SignedCall::new(method, &key(name), body, self.now());
        let status = status(&call.send(&self.host).await);
        self.round().await;
        status
    }

    async fn status(&self, name: &str) -> Value {
        status(&self.host.status(&key(name), &key(name), self.now()).await)
    }

    async fn write_pass(&self, space: ContentId, is_waiting: bool) {
        let store = &self.host.store;
        let leases = store.acquire_leases(Holder([2; 16]), &[Shard(0)], Duration::from_secs(600));
        let leases = leases.await.unwrap();
        let changed = ChangedPass {
            carry_space: carry_space(),
            key: space.to_string(),
            version: space,
        };
        let space = NewSpace {
            space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        let target = PassTarget {
            space,
            is_waiting,
            exceeds_ceiling: false,
            reader_key: None,
            unpaid_at: None,
        };
        store
            .apply_pass(&leases[0], &changed, Some(&target), 0)
            .await
            .unwrap();
        store.release_leases(&leases).await.unwrap();
    }

    async fn resize(&mut self, space: ContentId, bytes: u64) {
        let id = minca_record::hex::encode(space.digest());
        self.execute(format!(
            "UPDATE spaces SET file_bytes = {bytes} WHERE id = x'{id}'"
        ))
        .await;
        self.round().await;
    }

    /// Attaches the carry space, with spaces of these sizes that are numbered from 0.
    async fn subscribe(&mut self, name: &str, sizes: &[u64]) {
        self.carry("PUT", name).await;
        for (number, bytes) in (0..).zip(sizes) {
            self.write_pass(numbered(number), false).await;
            self.resize(numbered(number), *bytes).await;
        }
    }

    /// Posts a payment without measuring, which is left to the review.
    async fn pay(&self, id: SubscriptionId, dollars: i64) {
        let payment = [Posting {
            key: format!("card:{}", self.now()),
            event: Event::Payment(Money::from_cents(100 * dollars)),
        }];
        let store = &self.host.store;
        let terms = policy(Some(TIER)).terms(&id, 0);
        store
            .append_to_ledger(&id, terms, &payment, self.now())
            .await
            .unwrap();
    }

    async fn references(&self, space: ContentId) -> SpaceReferences {
        self.host
            .store
            .references(&space)
            .await
            .unwrap()
            .unwrap_or_default()
    }

    /// The numbers of the hosted spaces.
    async fn hosted(&self) -> Vec<u8> {
        let spaces = [0, 1, 2, 3].map(numbered);
        let states = self.host.store.hosting_states(&spaces).await.unwrap();
        let states = (0..).zip(states);
        states
            .filter_map(|(number, state)| state.map(|_| number))
            .collect()
    }
}

#[tokio::test]
async fn an_account_gets_notice_loses_its_largest_space_pays_and_runs_out() {
    let mut fixture = Fixture::start::<0>(policy(Some(TIER)), 400).await;
    fixture.subscribe("subscription", &[GB / 2, GB / 2]).await;
    let start = fixture.now();
    let expected = json!({
        "subscription": id("subscription").to_string(), "host": key("host").did().to_string(),
        "state": "active", "paidUntil": 0, "renews": false, "carrying": true, "spaces": 2,
        "bytes": GB, "quota": GB, "plan": "free", "at": start, "balance": 0, "daily": 0,
    });
    let mut status = fixture.status("subscription").await;
    let allowances = status
        .as_object_mut()
        .unwrap()
        .remove("allowances")
        .unwrap();
    assert_eq!(status, expected);
    let first = json!({ "kind": "egress", "scope": "personal", "used": 0, "limit": 8 * GB });
    assert_eq!(
        (&allowances["traffic"][0], &allowances["storage"]["limit"]),
        (&first, &json!(4 * GB))
    );

    fixture.resize(numbered(1), 3 * GB / 2).await;
    let until = start + 30 * DAY;
    let notice = json!({ "since": start, "until": until });
    fixture.write_pass(numbered(2), true).await;
    // Shorter periods do not move the stated date.
    let shorter = FreeTier {
        grace_days: 1,
        ..TIER
    };
    fixture.restart(policy(Some(shorter))).await;
    fixture.run_until(until - 1).await;
    assert_eq!(fixture.status("subscription").await["full"], notice);
    assert_eq!(fixture.hosted().await, [0, 1]);
    let store = Arc::clone(&fixture.host.store);
    let space = numbered(1);
    let remaining = store::remaining_quota(&store, &policy(Some(TIER)), &space, until).await;
    assert_eq!(
        remaining.unwrap(),
        None,
        "only the ceiling limits its files"
    );

    fixture.run_until(until).await;
    assert_eq!(fixture.hosted().await, [0]);
    // Rewriting the pass changes nothing.
    fixture.write_pass(numbered(1), false).await;
    assert_eq!(fixture.hosted().await, [0]);
    fixture.run_until(until + 20 * DAY).await;
    let delete_at = fixture.status("subscription").await["deleteAt"].clone();
    assert_eq!(delete_at, policy(None).deletion_date(until));

    fixture.pay(id("subscription"), 1).await;
    fixture.round().await;
    assert_eq!(fixture.hosted().await, [0, 1, 2]);
    assert_eq!(fixture.references(numbered(1)).await.delete_at, None);
    let paid = fixture.status("subscription").await;
    let runs_out = fixture.now() + 30 * DAY;
    assert_eq!(
        (&paid["plan"], &paid["paidUntil"]),
        (&json!("paid"), &json!(runs_out))
    );
    assert!(paid["quota"].is_null() && paid["full"].is_null(), "{paid}");

    // The payment covered less than a window, so there is no second notice.
    fixture.run_until(runs_out - 1).await;
    assert_eq!(fixture.hosted().await, [0, 1, 2]);
    fixture.run_until(runs_out).await;
    assert_eq!(fixture.hosted().await, [0, 2]);
    assert_eq!(fixture.status("subscription").await["full"], notice);
    let history = store.usage_history(&id("subscription")).await.unwrap();
    assert_eq!(history, [(start / DAY * DAY, 2 * GB)]);
}

#[tokio::test]
async fn a_notice_outlasts_a_new_key_and_a_dip_and_clears_after_a_window() {
    let mut fixture = Fixture::start::<1>(policy(Some(TIER)), 400).await;
    fixture.subscribe("subscription", &[GB / 2, GB]).await;
    let notice = fixture.status("subscription").await["full"].clone();
    fixture.carry("DELETE", "subscription").await;
    fixture.run_for(29).await;
    assert_eq!(fixture.carry("PUT", "other").await["full"], notice);
    for number in [0, 1] {
        fixture.write_pass(numbered(number), false).await;
    }
    fixture.run_for(1).await;
    assert_eq!(fixture.hosted().await, [0]);
    fixture.resize(numbered(0), 0).await;
    assert_eq!(fixture.hosted().await, [0, 1]);
    fixture.run_for(40).await;
    assert_eq!(fixture.status("other").await["full"], notice);
    fixture.run_for(1).await;
    fixture.resize(numbered(0), 1).await;
    assert_eq!(
        fixture.status("other").await["full"]["since"],
        fixture.now()
    );
    assert_eq!(fixture.hosted().await, [0, 1]);
}

#[tokio::test]
async fn neither_a_clock_jump_nor_a_restore_ends_a_notice_or_an_idle_period_early() {
    let mut fixture = Fixture::start::<2>(policy(Some(TIER)), 200).await;
    fixture.subscribe("subscription", &[2 * GB]).await;
    fixture.clock.0.fetch_add(31 * DAY, Ordering::Relaxed);
    fixture.round().await;
    assert_eq!(fixture.hosted().await, [0]);
    fixture.run_for(1).await;
    assert_eq!(fixture.hosted().await, [0; 0]);

    // The database may have been rolled back, and have lost later requests and notices.
    fixture.run_until(real_time()).await;
    let bucket = fixture.host.bucket().await;
    let store = Arc::clone(&fixture.host.store);
    let policy = policy(Some(TIER));
    let now = fixture.now();
    backup::restore_records(&store, &bucket, &secret(), &policy, now)
        .await
        .unwrap();
    let before_any_round = Sweep::new(&fixture.host.service).run().await.unwrap();
    assert_eq!(before_any_round.deleted_subscriptions, 0);
    assert_eq!(fixture.sweep().await, 0);
    assert_eq!(fixture.hosted().await, [0]);
    assert!(fixture.status("subscription").await["full"]["since"].as_u64() >= Some(now));
}

#[tokio::test]
async fn a_stopped_space_is_hosted_only_while_it_pays_for_itself() {
    let mut fixture = Fixture::start::<4>(policy(Some(TIER)), 100).await;
    let club = space::space("public");
    fixture.subscribe("subscription", &[]).await;
    fixture.write_pass(club.id(), false).await;
    fixture.resize(club.id(), GB).await;
    for space in [club.id(), numbered(0)] {
        let id = minca_record::hex::encode(space.digest());
        let columns = "(space, stage, since, until, over_writers, over_bytes)";
        fixture
            .execute(format!(
                "INSERT INTO shared_space_limits {columns} VALUES (x'{id}', 1, 0, 0, 1, 0)"
            ))
            .await;
        fixture
            .host
            .store
            .request_reviews_for_space(&space)
            .await
            .unwrap();
    }
    fixture.write_pass(numbered(0), false).await;
    assert_eq!(fixture.hosted().await, [0; 0]);
    fixture.run_for(19).await;
    let stopped = fixture.references(club.id()).await;
    assert_eq!((stopped.is_hosted, stopped.delete_at), (false, None));
    assert_eq!(fixture.status("subscription").await["bytes"], 0);

    // A dollar pays for 30 days, and allows 30 days of overdraft.
    let own = SubscriptionId::Space(club.id());
    fixture.pay(own, 1).await;
    let pass = space::pass(&club, None);
    status(&fixture.host.submit_pass(&club, &pass).await);
    fixture.round().await;
    assert_eq!(fixture.host.space_status(&club).await["bytes"], GB);
    let account = fixture.status("subscription").await;
    assert_eq!(
        (&account["spaces"], &account["bytes"]),
        (&json!(1), &json!(0))
    );
    fixture.run_for(31).await;
    assert_eq!(fixture.status("subscription").await["spaces"], 0);
    assert!(fixture.references(club.id()).await.is_hosted);
    // Its own subscription retains it for a whole period after the grace.
    assert_eq!(fixture.sweep().await, 0);
    let delete_at = fixture.host.space_status(&club).await["deleteAt"].clone();
    assert_eq!(delete_at, policy(None).deletion_date(fixture.now()));
    assert!(!fixture.references(club.id()).await.is_hosted);

    fixture.pay(own, 2).await;
    fixture.round().await;
    assert!(fixture.references(club.id()).await.is_hosted);
}

#[tokio::test]
async fn without_a_free_tier_an_account_is_metered_lapses_and_returns() {
    let mut fixture = Fixture::start::<5>(policy(None), 100).await;
    let daily = async |fixture: &Fixture| fixture.status("subscription").await["daily"].clone();
    fixture.pay(id("subscription"), 1).await;
    fixture.subscribe("subscription", &[3 * GB]).await;
    assert_eq!(daily(&fixture).await, 100_000);
    // A small change and a lower price are both charged from the next day.
    fixture.resize(numbered(0), 3 * GB + 3 * GB / 100).await;
    assert_eq!(daily(&fixture).await, 100_000);
    fixture.run_for(1).await;
    assert_eq!(daily(&fixture).await, 101_000);
    let mut halved = policy(None);
    halved.pricing.as_mut().unwrap().per_gb = Money::from_cents(50);
    fixture.restart(halved).await;
    assert_eq!(daily(&fixture).await, 101_000);
    fixture.run_for(1).await;
    assert_eq!(daily(&fixture).await, 50_500);

    assert_eq!(fixture.sweep().await, 0);
    assert_eq!(fixture.hosted().await, [0; 0]);
    fixture.pay(id("subscription"), 2).await;
    fixture.round().await;
    assert_eq!(
        (fixture.hosted().await, daily(&fixture).await),
        (vec![0], json!(50_500))
    );
    fixture.carry("DELETE", "subscription").await;
    assert_eq!(daily(&fixture).await, 0);
}

#[tokio::test]
async fn the_leader_applies_a_payment_between_rounds() {
    let mut fixture = Fixture::start::<7>(policy(Some(TIER)), 100).await;
    fixture.subscribe("other", &[2 * GB]).await;
    fixture.run_for(30).await;
    assert_eq!(fixture.hosted().await, [0; 0]);
    fixture.host.become_leader().await;
    testkit::eventually!(fixture.host.metrics.runs("quota", "ok") > 0);
    fixture.pay(id("other"), 1).await;
    testkit::eventually!(fixture.hosted().await == [0]);
}

#[tokio::test]
async fn accounts_get_a_grace_period_if_the_free_tier_is_off_after_a_restore() {
    let mut fixture = Fixture::start::<9>(policy(Some(TIER)), 20).await;
    fixture.subscribe("subscription", &[GB]).await;
    fixture.run_for(1).await;
    let bucket = fixture.host.bucket().await;
    let store = Arc::clone(&fixture.host.store);
    let now = fixture.now();
    backup::restore_records(&store, &bucket, &secret(), &policy(Some(TIER)), now)
        .await
        .unwrap();
    // An earlier release's bucket has no price in force, which would keep the free tier on.
    fixture.execute("DELETE FROM decisions".into()).await;
    let free_tier_ended_at = store.record_free_tier(false, now).await.unwrap();
    fixture
        .restart(Policy {
            free_tier_ended_at,
            ..policy(None)
        })
        .await;
    assert_eq!(fixture.sweep().await, 0);
    assert_eq!(fixture.status("subscription").await["state"], "grace");
    assert_eq!(fixture.hosted().await, [0]);
}

#[tokio::test]
async fn a_notice_clears_although_the_queue_never_drains() {
    let mut fixture = Fixture::start::<10>(policy(Some(TIER)), 100).await;
    fixture.subscribe("subscription", &[2 * GB]).await;
    fixture.resize(numbered(0), 0).await;
    // One review is requested again whenever it finishes.
    let busy = id("other");
    let insert = format!("INSERT INTO reviews (id, due_at) VALUES ('{busy}', 0)");
    let trigger = format!(
        "CREATE TRIGGER busy AFTER DELETE ON reviews WHEN old.id = '{busy}' BEGIN {insert}; END"
    );
    fixture.execute(format!("{insert}; {trigger}")).await;
    fixture.clock.0.fetch_add(42 * DAY, Ordering::Relaxed);
    assert!(!fixture.host.service.billing_round().await.unwrap());
    let usage = fixture.host.store.usage(&carry_space()).await.unwrap();
    assert_eq!(usage.notice, None);
}

#[tokio::test]
async fn an_account_whose_writes_do_not_fit_looks_full_in_the_members_that_apps_show() {
    let mut fixture = Fixture::start::<11>(policy(Some(TIER)), 0).await;
    fixture.subscribe("subscription", &[1_000]).await;
    let mut usage = billing::allowances::RecentUsage::default();
    usage.hits.refused_at = fixture.now();
    fixture
        .host
        .store
        .add_usage(&[(id("subscription"), usage)])
        .await
        .unwrap();
    let status = fixture.status("subscription").await;
    assert_eq!(
        (&status["bytes"], &status["ceiling"]),
        (&json!(GB), &json!(4 * GB))
    );
    fixture
        .execute("UPDATE payer_usage SET refused_at = refused_at - 180".into())
        .await;
    assert_eq!(fixture.status("subscription").await["bytes"], 1_000);
}

#[tokio::test]
async fn a_suspended_or_excluded_account_is_lapsed_and_keeps_its_carry_space() {
    let mut fixture = Fixture::start::<12>(policy(Some(TIER)), 100).await;
    fixture.subscribe("subscription", &[1_000]).await;
    let state = async |fixture: &Fixture| {
        let status = fixture.status("subscription").await;
        assert_eq!(status["carrying"], true);
        status["state"].clone()
    };
    let target = store::SuspensionTarget::Account(key("account").did());
    for (is_suspended, expected) in [(true, "lapsed"), (false, "active")] {
        fixture
            .host
            .store
            .set_suspended(&target, is_suspended)
            .await
            .unwrap();
        fixture.round().await;
        assert_eq!(state(&fixture).await, expected);
    }
    let allowlist = Some([key("host").did()].into());
    fixture
        .restart(Policy {
            allowlist,
            ..policy(Some(TIER))
        })
        .await;
    // An account that approval excludes keeps its service for the grace period.
    fixture.run_for(policy(None).grace_seconds / DAY).await;
    assert_eq!(state(&fixture).await, "active");
    fixture.run_for(1).await;
    assert_eq!(state(&fixture).await, "lapsed");
}
