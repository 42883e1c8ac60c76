//! Ledger backups, their restore, and the heartbeat that excludes outages from charges.

use std::sync::Arc;

use api::hosting::LeaderJobs;
use hosting::document::BucketSecret;
use instrumentation::Registry;
use jobs::JobMetrics;
use store::LeaderLease;
use testkit::eventually;
use testkit::flaky_bucket::PutFault;
use tokio::sync::watch;

use super::{DAY, Host, START, account, advance, new_folder, now, secret, space};
use crate::acquire_leadership;

/// Runs the leader's jobs until the heartbeat and all ledger backups are written.
async fn run_term(host: &Host, lease: LeaderLease) {
    let metrics = JobMetrics::register(&Registry::new()).unwrap();
    let (_leadership, lease) = watch::channel(Some(lease));
    let jobs = LeaderJobs::start(Arc::new(host.service()), lease, metrics.clone());
    eventually!(metrics.runs("billing_heartbeat", "ok") > 0);
    eventually!(
        host.store
            .ledgers_to_back_up(None, 1)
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
    let payments = ids.map(|id| host.charge(id, 1_000, false));
    host.deliver_all(&payments[0].events).await;
    let snapshot = host.snapshot();
    host.deliver_all(&payments[1].events).await;
    advance(10 * DAY);
    let refund = host.stripe.refund(&payments[0], 400);
    assert_eq!(host.deliver(&refund).await, 200);
    let statuses = [host.status(ids[0]).await, host.status(ids[1]).await];
    assert_eq!(statuses[0]["balance"], 6_000_000);
    assert_eq!(statuses[1]["balance"], 9_900_000);

    for (database, missing_entries) in [(snapshot, 3), (new_folder(), 5)] {
        let report = host.recover(database).await;
        assert_eq!(report.ledger_entries, missing_entries);
        assert_eq!(host.store.ledgers_to_back_up(None, 1).await.unwrap(), []);
        let totals = host.store.totals(&host.policy, now()).await.unwrap();
        assert_eq!(totals.active, 2);
        for ((id, payment), status) in ids.iter().zip(&payments).zip(&statuses) {
            assert_eq!(&host.status(*id).await, status);
            host.deliver_all(&payment.events).await;
            assert_eq!(&host.status(*id).await, status);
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
        let (id, bucket) = (space(1), &host.bucket);
        let put = bucket.put_ledger_entry(&id, &entry, &other_secret, [0; 12]);
        put.await.unwrap();
    }
    assert_eq!(host.recover(new_folder()).await.unreadable, 2);
    assert_eq!(host.cents(space(1)).await, Some(1_000));
}

#[tokio::test]
async fn a_webhook_fails_until_it_is_backed_up_and_the_leader_completes_the_backup() {
    let host = Host::start().await;
    let event = &host.charge(space(1), 1_000, false).events[0];
    host.objects.break_puts("ledger", PutFault::Error);
    for _ in 0..2 {
        assert_eq!(host.deliver(event).await, 503);
        assert_eq!(host.cents(space(1)).await, Some(1_000));
    }
    host.objects.release();
    run_term(&host, acquire_leadership(&*host.store).await).await;
    let (id, secret) = (space(1), secret());
    let known = host.store.ledger_entries(&id).await.unwrap();
    let difference = host.bucket.ledger_backup(&id, known, &secret).await;
    assert_eq!(difference.unwrap(), Default::default());
}

#[tokio::test]
async fn a_gap_of_over_an_hour_between_heartbeats_is_not_charged() {
    let mut host = Host::start().await;
    let payment = host.charge(space(1), 1_000, false);
    host.deliver_all(&payment.events).await;
    let lease = acquire_leadership(&*host.store).await;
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
    let (last_heartbeat, before) = (now(), host.status(space(1)).await);
    advance(2 * DAY);
    host.recover(new_folder()).await;
    let lease = acquire_leadership(&*host.store).await;
    for _ in 0..2 {
        host.bucket.put_heartbeat(last_heartbeat).await.unwrap();
        run_term(&host, lease).await;
        assert_eq!(host.status(space(1)).await["balance"], before["balance"]);
    }
}
