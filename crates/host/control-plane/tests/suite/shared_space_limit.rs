//! The shared-space limit, from the notice to the space's own subscription.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use billing::policy::Policy;
use minca_hosting::billing::Money;
use minca_hosting::policy::{FreeTier, Pricing};
use minca_record::constitution::Constitution;
use serde_json::{Value, json};
use store::{
    ChangedPass, Holder, NewSpace, PassTarget, RetentionClock, Store, UserAction, UserEvent,
};

use super::attach::{DAY, SignedCall, attach_body, status};
use super::space::{pass, space};
use super::{Host, NOW, key, settings};

fn policy() -> Policy {
    Policy {
        pricing: Some(Pricing {
            per_gb: Money::parse_price("0.10").unwrap(),
            min_payment: Money::parse_payment("5").unwrap(),
        }),
        free_tier: Some(FreeTier {
            account_bytes: 1 << 20,
            space_writers: 2,
            space_bytes: 1 << 20,
            window_days: 30,
            grace_days: 1,
            keep_days: 30,
            idle_days: None,
        }),
        ..Policy::paid()
    }
}

/// Starts without leadership. The retention clock then starts at the first subscription's creation,
/// not at the database's real time.
async fn start(clock: fn() -> u64) -> Host {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let store = Store::open_sqlite(&folder.path().join("data")).await;
    let store = Arc::new(store.unwrap());
    Host::start_follower(store, folder, &settings(), policy(), clock).await
}

/// Attaches the vectors' account and, in place of a worker, applies its pass for `club` and records
/// three writers.
async fn host_shared_space(host: &Host, club: &Constitution) {
    let body = attach_body(&key("account"), None);
    let attach = SignedCall::new("PUT", &key("subscription"), body, NOW);
    status(&attach.send(host).await);
    let carry_space = host.subscription_row().await.unwrap().carry.unwrap().space;
    let store = &host.store;
    let shards = [host.store.shard_of(&carry_space)];
    let leases = store.acquire_leases(Holder([2; 16]), &shards, Duration::from_secs(600));
    let lease = leases.await.unwrap()[0];
    let changed = ChangedPass {
        carry_space,
        key: "pass:club".to_owned(),
        version: club.id(),
    };
    let target = PassTarget {
        space: NewSpace::from(club),
        is_waiting: false,
        exceeds_ceiling: false,
        reader_key: None,
        unpaid_at: None,
    };
    let applied = store.apply_pass(&lease, &changed, Some(&target), 0);
    applied.await.unwrap();
    store.release_lease(&lease).await.unwrap();
    let writers = [1, 2, 3].map(|writer| UserEvent {
        space: club.id(),
        hash: [writer; 16],
        action: UserAction::Write,
    });
    store.record_users(&writers, 9, NOW).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_space_over_the_limit_is_stopped_after_its_notice_until_it_pays() {
    static CLOCK: AtomicU64 = AtomicU64::new(NOW);
    let clock = || CLOCK.load(Relaxed);
    let host = start(clock).await;
    let club = space("public");
    let subscriber = key("subscription");
    let review = async || {
        host.service.review_shared_spaces().await.unwrap();
        assert!(host.service.billing_round().await.unwrap());
        status(&host.status(&subscriber, &subscriber, clock()).await)
    };
    let usage = |writers| json!({"writers": writers, "readers": 0, "bytes": 0, "windowDays": 30});
    assert_eq!(host.space_status(&club).await["usage"], usage(0));

    host_shared_space(&host, &club).await;
    let id = club.id().to_string();
    let over = json!([{"space": id, "since": NOW, "until": NOW + DAY, "reasons": ["writers"]}]);
    assert_eq!(review().await["over"], over);
    let own = host.space_status(&club).await;
    assert_eq!(own["state"], "none");
    assert_eq!((&own["over"], &own["usage"]), (&over, &usage(3)));

    // A clock that jumps past the deadline stops nothing.
    CLOCK.store(NOW + 2 * DAY, Relaxed);
    assert_eq!(review().await["spaces"], 1);
    assert!(host.is_hosted(&club).await);

    let retention = RetentionClock::new(Arc::clone(&host.store) as _, clock);
    for now in (NOW..=NOW + DAY).step_by(120) {
        CLOCK.store(now, Relaxed);
        retention.read().await.unwrap();
    }
    let account = review().await;
    assert_eq!((&account["over"], &account["spaces"]), (&over, &json!(0)));
    let references = host.store.references(&club.id()).await.unwrap().unwrap();
    assert!(!references.is_hosted && references.delete_at.is_none());

    host.pay(&club, NOW + 9 * DAY).await;
    assert_eq!(review().await["over"], over);
    status(&host.submit_pass(&club, &pass(&club, None)).await);
    assert!(host.is_hosted(&club).await);
    assert_eq!(review().await["over"], Value::Null);
    assert_eq!(host.space_status(&club).await["over"], over);
}

#[tokio::test]
async fn a_host_that_ends_its_free_tier_deletes_its_counts_and_limits() {
    let host = start(|| NOW).await;
    let club = space("public");
    host_shared_space(&host, &club).await;
    host.become_leader().await;
    testkit::eventually!(host.metrics.runs("shared_space_limit", "ok") > 0);
    assert!(host.space_status(&club).await["over"].is_array());
    host.jobs.stop().await;

    let store = Arc::clone(&host.store);
    let folder = Arc::clone(&host.folder);
    let paid = Host::start_follower(store, folder, &settings(), Policy::paid(), || NOW).await;
    assert_eq!(paid.space_status(&club).await["usage"], Value::Null);
    paid.service.review_shared_spaces().await.unwrap();
    assert_eq!(
        paid.store.shared_space_candidates(None, 9).await.unwrap(),
        []
    );
}
