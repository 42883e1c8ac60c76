//! Suspensions during a background restore.

use std::sync::Arc;

use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use store::{BackedUpSpace, Doubt, NewSpace, SpacesToRestore, SuspensionTarget};
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{key, space};

use super::fixture::{Account, Fixture, config};
use crate::restore::fixture::segments;
use crate::support::{acquire_lease, objects, open};

/// Enough to occupy every slot of the restore job.
const STALLED_SPACES: u64 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_suspension_takes_effect_while_the_other_restores_are_stalled() {
    for is_from_bucket in [false, true] {
        let mut fixture = Fixture::start().await;
        let mut account = Account::new(1);
        let own = space(&[&account.key], &[]);
        fixture.host_space(&mut account, &own).await;
        let id = SubscriptionId::Account(account.did());
        let subscription = fixture.store.subscription(&id).await.unwrap().unwrap();
        let folder = fixture.stop().await;
        std::fs::remove_dir_all(folder.path().join("db")).unwrap();

        // The other spaces each get a segment with one name, whose reads never finish.
        let stalled = "000001-0000000000000000.seg";
        let root = folder.path().join("bucket");
        assert!(!segments(&folder).is_empty());
        let backup = |space: &Constitution, last_written_at| BackedUpSpace {
            space: NewSpace::from(space),
            revision: 1,
            last_written_at,
            by_operator: false,
        };
        let mut spaces = vec![backup(&account.carry, 1), backup(&own, 1)];
        for number in 0..STALLED_SPACES {
            let other = space(&[&key(100 + number)], &[]);
            let directory = root.join(other.id().to_string()).join("ab".repeat(16));
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join(stalled), "{}").unwrap();
            spaces.push(backup(&other, 2));
        }
        let bucket = FlakyBucket::without_faults(objects(&folder).await);
        bucket.block_reads(stalled, 0);

        let store = open(&folder, "db").await;
        let target = SuspensionTarget::Account(account.did());
        store.reset_reviews().await.unwrap();
        store.set_suspended(&target, is_from_bucket).await.unwrap();
        let lease = acquire_lease(&store).await;
        let scheduled = store.schedule_restores(&lease, &spaces, SpacesToRestore::Unknown);
        scheduled.await.unwrap();
        let backups = [(subscription, Some(NewSpace::from(&account.carry)))];
        store.restore_subscriptions(&backups).await.unwrap();
        store.release_lease(&lease).await.unwrap();
        store.close().await;
        drop(store);

        let objects = Arc::new(bucket.clone());
        let fixture = Fixture::start_with_bucket(folder, config(), true, objects).await;
        let store = &fixture.store;
        bucket.until_hung().await;
        if !is_from_bucket {
            assert!(store.needs_restore(&account.carry.id()).await.unwrap());
            store.set_suspended(&target, true).await.unwrap();
            // The suspension's review makes this call.
            store.apply_pause(&account.carry.id()).await.unwrap();
        }
        eventually!(store.pending_suspensions().await.unwrap().is_empty());
        assert!(!fixture.is_hosted(&own).await && !fixture.is_hosted(&account.carry).await);
        assert!(
            store
                .restore_phases()
                .await
                .unwrap()
                .contains(&Doubt::SpacesToRestore)
        );

        store.set_suspended(&target, false).await.unwrap();
        assert!(fixture.is_hosted(&own).await);
        bucket.release();
    }
}
