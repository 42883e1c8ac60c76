//! Ledger backups, their restore, and the heartbeat that excludes outages from charges.

use std::sync::Arc;
use std::time::Duration;

use billing::document::BucketSecret;
use billing::ledger::Terms;
use billing::subscription::{JsonText, Subscription};
use control_plane::jobs::LeaderJobs;
use instrumentation::Registry;
use jobs::JobMetrics;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use store::{Doubt, LeaderLease, Milestone};
use testkit::eventually;
use testkit::flaky_bucket::PutFault;
use tokio::sync::watch;

use super::{CLOCK, DAY, Host, START, account, advance, new_folder, now, secret, space};
use crate::acquire_leadership;

/// Runs the leader's jobs until the heartbeat and all ledger backups are written.
async fn run_term(host: &Host, lease: LeaderLease) {
    let metrics = JobMetrics::register(&Registry::new()).unwrap();
    let (_leadership, lease) = watch::channel(Some(lease));
    let jobs = LeaderJobs::start(Arc::new(host.service()), lease, metrics.clone());
    eventually!(metrics.runs("billing_heartbeat", "ok") > 0);
    eventually!(
        host.store
            .pending_backups(None, 1, store::BackupFilter::WithoutDeletions)
            .await
            .unwrap()
            .is_empty()
    );
    jobs.stop().await;
}

#[tokio::test]
async fn a_restore_brings_back_balances_and_spent_payments() {
    let mut host = Host::start().await;
    let ids = [account(), space(1)];
    host.submit_pass().await;
    let payments = ids.map(|id| host.charge(id, 1_000, false));
    host.deliver_all(&payments[0].events).await;
    let snapshot = host.snapshot();
    host.deliver_all(&payments[1].events).await;
    advance(10 * DAY);
    let refund = host.stripe.refund(&payments[0], 400);
    assert_eq!(host.deliver(&refund).await, 200);
    // No worker runs here, so a space's status reports each restore as unfinished.
    let billing_status = async |host: &Host, id| {
        let mut status = host.status(id).await;
        let members = status.as_object_mut().unwrap();
        members.retain(|name, _| !["restoring", "hostRestoring"].contains(&name.as_str()));
        status
    };
    let statuses = [
        billing_status(&host, ids[0]).await,
        billing_status(&host, ids[1]).await,
    ];
    assert_eq!(statuses[0]["balance"], 6_000_000);
    assert_eq!(statuses[1]["balance"], 9_900_000);

    for (database, missing_entries) in [(snapshot, 3), (new_folder(), 5)] {
        let report = host.recover(database).await;
        assert_eq!(report.ledger_entries, missing_entries);
        assert_eq!(
            host.store
                .pending_backups(None, 1, store::BackupFilter::WithoutDeletions)
                .await
                .unwrap(),
            []
        );
        let totals = host.store.totals(&host.policy, now()).await.unwrap();
        assert_eq!(totals.active, 2);
        for ((id, payment), status) in ids.iter().zip(&payments).zip(&statuses) {
            assert_eq!(&billing_status(&host, *id).await, status);
            host.deliver_all(&payment.events).await;
            assert_eq!(&billing_status(&host, *id).await, status);
        }
    }
}

#[tokio::test]
async fn an_entry_written_without_the_host_key_is_reported_and_not_credited() {
    let mut host = Host::start().await;
    let payment = host.charge(space(1), 1_000, false);
    host.deliver_all(&payment.events).await;
    let entries = host.store.ledger_entries(&space(1)).await.unwrap();
    let other_secret = BucketSecret::from_host_seed(&[9; 32]);
    for mut entry in entries {
        entry.key.push('x');
        let id = space(1);
        let bucket = &host.bucket;
        let put = bucket.put_ledger_entry(&id, &entry, &other_secret);
        put.await.unwrap();
    }
    assert_eq!(host.recover(new_folder()).await.unreadable, 2);
    assert_eq!(host.cents(space(1)).await, Some(1_000));
}

#[tokio::test]
async fn a_webhook_fails_until_it_is_backed_up_and_the_leader_completes_the_backup() {
    let mut host = Host::start().await;
    let event = &host.charge(space(1), 1_000, false).events[0];
    host.objects.break_puts("ledger", PutFault::Error);
    for _ in 0..2 {
        assert_eq!(host.deliver(event).await, 503);
        assert_eq!(host.cents(space(1)).await, Some(1_000));
    }
    host.objects.release();
    run_term(&host, acquire_leadership(&host.store).await).await;
    assert_eq!(host.recover(new_folder()).await.ledger_entries, 2);
    assert_eq!(host.cents(space(1)).await, Some(1_000));
}

#[tokio::test]
async fn ledgers_that_cannot_be_backed_up_do_not_stop_the_flush_of_the_others() {
    let host = Host::start().await;
    host.objects.break_puts("ledger", PutFault::Error);
    for number in 0..20 {
        let event = &host.charge(space(number), 1_000, false).events[0];
        assert_eq!(host.deliver(event).await, 503);
    }
    host.objects.release();
    let pending = async || {
        let pending = host
            .store
            .pending_backups(None, 99, store::BackupFilter::WithoutDeletions)
            .await
            .unwrap();
        let owner =
            |pending: &store::PendingBackup| pending.key.id.split('/').next().unwrap().to_owned();
        let mut ledgers: Vec<_> = pending.iter().map(owner).collect();
        ledgers.dedup();
        ledgers
    };
    // More than a whole batch is damaged.
    let mut damaged = pending().await;
    damaged.truncate(9);
    for id in &damaged {
        let space = id.replace("space:", "");
        host.objects.break_puts(&space, PutFault::Error);
    }
    assert!(!host.service().backups().flush_if_last().await);
    assert_eq!(pending().await, damaged);
}

#[tokio::test]
async fn a_gap_of_over_an_hour_between_heartbeats_is_not_charged() {
    let mut host = Host::start().await;
    host.submit_pass().await;
    let payment = host.charge(space(1), 1_000, false);
    host.deliver_all(&payment.events).await;
    let lease = acquire_leadership(&host.store).await;
    let paid_until = START + 1_000 * DAY;
    for (gap, excluded) in [(0, 0), (3_600, 0), (5 * DAY, 5 * DAY), (0, 5 * DAY)] {
        advance(gap);
        run_term(&host, lease).await;
        let status = host.status(space(1)).await;
        // Each entry rounds the charge before it down to a millionth of a dollar.
        let rounding = status["paidUntil"].as_u64().unwrap() - (paid_until + excluded);
        assert!(rounding < 9, "{rounding}");
    }

    // The time until a lost database is restored is an outage too. Recording it is repeated if the
    // leader stops before its next heartbeat.
    let last_heartbeat = now();
    let before = host.status(space(1)).await;
    advance(2 * DAY);
    host.recover(new_folder()).await;
    let lease = acquire_leadership(&host.store).await;
    for _ in 0..2 {
        put_heartbeat(&host, last_heartbeat, &secret()).await;
        host.store
            .set_milestone(Milestone::Heartbeat, last_heartbeat)
            .await
            .unwrap();
        run_term(&host, lease).await;
        assert_eq!(host.status(space(1)).await["balance"], before["balance"]);
    }
}

async fn put_heartbeat(host: &Host, at: u64, secret: &BucketSecret) {
    host.bucket
        .put_heartbeat(at, secret, [0; 12])
        .await
        .unwrap();
}

/// A host on which space 1 has ten dollars and costs a cent a day.
async fn funded_host() -> (Host, LeaderLease) {
    let host = Host::start().await;
    host.submit_pass().await;
    host.deliver_all(&host.charge(space(1), 1_000, false).events)
        .await;
    let lease = acquire_leadership(&host.store).await;
    (host, lease)
}

#[tokio::test]
async fn a_forged_or_old_heartbeat_in_the_bucket_cancels_no_charges() {
    let (host, lease) = funded_host().await;
    advance(7 * DAY);
    for secret in [BucketSecret::from_host_seed(&[9; 32]), secret()] {
        put_heartbeat(&host, START, &secret).await;
        run_term(&host, lease).await;
        assert_eq!(host.cents(space(1)).await, Some(993));
    }
}

#[tokio::test]
async fn charging_resumes_after_a_clock_jump_is_corrected() {
    let (host, lease) = funded_host().await;
    for time in [START, START + 365 * DAY, START + 300] {
        CLOCK.set(time);
        run_term(&host, lease).await;
    }
    advance(10 * DAY);
    assert_eq!(host.cents(space(1)).await, Some(990));
}

#[tokio::test]
async fn an_outage_is_excluded_even_if_the_rate_has_since_fallen_to_zero() {
    let (host, lease) = funded_host().await;
    run_term(&host, lease).await;
    advance(10 * DAY);
    let id = space(1);
    let mut terms = host.store.ledger_state(&id).await.unwrap().terms();
    terms.monthly_rate = Money::ZERO;
    let lowered = host.store.append_to_ledger(&id, terms, &[], now());
    lowered.await.unwrap();
    assert_eq!(host.status(space(1)).await["daily"], 0);
    run_term(&host, lease).await;
    assert_eq!(host.cents(space(1)).await, Some(1_000));
}

#[tokio::test]
async fn a_lower_rate_is_recorded_only_after_the_restore() {
    let (host, _) = funded_host().await;
    let id = space(1);
    let store = &host.store;
    let terms = async || -> Terms { store.ledger_state(&id).await.unwrap().terms() };
    let large = host.policy.terms(&id, 50_000_000_000);
    store
        .append_to_ledger(&id, large, &[], now())
        .await
        .unwrap();
    let leases = store.acquire_leases(
        store::Holder([2; 16]),
        &[store::Shard(0)],
        Duration::from_secs(600),
    );
    let lease = &leases.await.unwrap()[0];
    let loading = testkit::accounts::space("private");
    let mut subscription = Subscription::new(SubscriptionId::Space(loading.id()), START);
    (subscription.revision, subscription.paid_until) = (1, START + DAY);
    subscription.pass = Some(JsonText::parse("{}").unwrap());
    let backups = [(
        subscription,
        Some(store::NewSpace {
            space: loading.id(),
            constitution: b"{}".to_vec(),
            read_key: None,
        }),
    )];
    store.restore_subscriptions(&backups).await.unwrap();
    assert!(
        store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::SpacesToRestore)
    );

    host.deliver_all(&host.charge(id, 1_000, false).events)
        .await;
    host.service().billing_round().await.unwrap();
    assert_eq!(terms().await, large);

    store
        .mark_restored(lease, &loading.id(), &[])
        .await
        .unwrap();
    advance(300);
    host.service().billing_round().await.unwrap();
    assert_eq!(terms().await, host.policy.terms(&id, 0));
}

#[tokio::test]
async fn a_lapsed_balance_reports_the_current_price() {
    let (mut host, _) = funded_host().await;
    advance(1_100 * DAY);
    host.policy.pricing.as_mut().unwrap().per_gb = Money::from_cents(15);
    host.restart();
    host.service().billing_round().await.unwrap();
    let status = host.status(space(1)).await;
    assert_eq!(status["state"], "lapsed");
    assert_eq!(status["daily"], 5_000);
}

#[tokio::test]
async fn a_requested_scrub_rewrites_lost_subscriptions_and_ledgers() {
    use futures::TryStreamExt;
    use object_store::{ObjectStore, ObjectStoreExt};

    let mut host = Host::start().await;
    host.submit_pass().await;
    let payment = host.charge(space(1), 1_000, false);
    host.deliver_all(&payment.events).await;
    run_term(&host, acquire_leadership(&host.store).await).await;
    let status = host.status(space(1)).await;
    let objects: Vec<_> = host.objects.list(None).try_collect().await.unwrap();
    for object in objects {
        host.objects.delete(&object.location).await.unwrap();
    }

    host.store
        .set_milestone(Milestone::ScrubRequest, 1)
        .await
        .unwrap();
    let service = host.service();
    eventually!(
        !service.scrub_page().await.unwrap() && host.store.record_scrub().await.unwrap().is_some()
    );
    drop(service);
    let report = host.recover(new_folder()).await;
    assert_eq!(report.restored, 1);
    assert_eq!(host.status(space(1)).await["balance"], status["balance"]);
}
