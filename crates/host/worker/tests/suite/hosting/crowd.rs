//! Handshakes and opens that arrive together share their statements.

use std::sync::atomic::Ordering;

use billing::policy::Policy;
use link::{ConnectionId, ReadPolicy, ToFront, ToWorker};
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use testkit::eventually;
use worker::WorkerConfig;

use super::fixture::{Account, Fixture};
use crate::support::objects;

const CROWD: u8 = 48;

async fn start(folder: tempfile::TempDir) -> Fixture {
    let free_tier = FreeTier {
        account_bytes: 1 << 20,
        space_writers: 10,
        space_bytes: 1 << 20,
        window_days: 30,
        grace_days: 30,
        keep_days: 30,
        idle_days: Some(30),
    };
    let policy = Policy {
        free_tier: Some(free_tier),
        ..Policy::paid()
    };
    let bucket = objects(&folder).await;
    // With the default intervals, no periodic job adds to the counted operations.
    let config = WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    };
    Fixture::launch(folder, config, Some(policy), bucket).await
}

/// The spaces are carry spaces, because they need the most reads of all small private spaces.
#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_open_in_a_crowd_costs_less_than_one_statement() {
    let fixture = start(tempfile::tempdir().unwrap()).await;
    let accounts: Vec<Account> = (1..=CROWD).map(Account::new).collect();
    for account in &accounts {
        fixture.attach(account).await;
        let id = SubscriptionId::Account(account.did());
        let recorded = fixture.store.record_usage(&id, 0, Some(5), None, 0);
        recorded.await.unwrap();
    }
    let mut fixture = start(fixture.stop().await).await;
    // The worker begins by applying the passes of the carry spaces that were attached.
    let spaces: Vec<_> = accounts.iter().map(|account| account.carry.id()).collect();
    eventually!({
        let states = fixture.store.carry_space_states(&spaces).await.unwrap();
        states
            .iter()
            .flatten()
            .all(|state| !state.has_changed_passes)
    });
    let faults = &fixture.host.store.middleware;
    faults.delays_reads.store(true, Ordering::SeqCst);
    let before = fixture.space_operations();

    let front = &mut fixture.host.front;
    for (request, account) in (0..).zip(&accounts) {
        let lookup = ToWorker::Lookup {
            request,
            space: account.carry.id(),
            read_keys: Vec::new(),
        };
        front.send(lookup).await;
    }
    for (request, account) in (0..).zip(&accounts) {
        let read_key = *account.carry.read_key().unwrap();
        let policy = ReadPolicy::Private { read_key };
        assert_eq!(
            front.next(request).await,
            ToFront::ReadPolicy { request, policy }
        );
        let space = account.carry.id();
        front
            .admit_with_key(100 + request, space, account.did(), read_key)
            .await;
    }
    for number in 100..100 + u64::from(CROWD) {
        let connection = ConnectionId(number);
        assert_eq!(front.next(number).await, ToFront::Admitted { connection });
        front.next_hello(number).await;
    }
    for account in &accounts {
        let id = SubscriptionId::Account(account.did());
        eventually!(fixture.store.idle_deadline(&id).await.unwrap() > Some(5));
    }
    let operations = fixture.space_operations() - before;
    assert!(operations < u64::from(CROWD), "{operations} operations");
}
