//! Fixture: a host with one subscription and the spaces it references.

use std::time::Duration;

use admin::space_file;
use billing::subscription::Subscription;
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{
    AcquireOutcome, ChangedPass, Holder, NewSpace, PassTarget, Store, SubscriptionChange,
    WriteOutcome,
};

use crate::support::{Kit, new_account_with_space};

/// Created at the start of 2026 and paid until October 2096.
pub const SUBSCRIPTION: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
/// The account attached to [`SUBSCRIPTION`].
pub const ACCOUNT: &str = "did:key:zDnaerx9CtbPJ1q36T5Ln5wYt3MQYeGRG5ehnPAmxcf5mDZpv";

/// The host and the spaces that the subscription references.
pub struct SubscribedHost {
    pub kit: Kit,
    pub carry_space: NewSpace,
    pub hosted: NewSpace,
    /// Not hosted yet, because the quota is used up.
    pub waiting: NewSpace,
}

pub async fn subscribed_host() -> SubscribedHost {
    start(&["--hosting-enabled=true"]).await
}

/// Like [`subscribed_host`], with prepaid balances.
pub async fn priced_host() -> SubscribedHost {
    start(&["--hosting-enabled=true", "--billing-price-per-gb=0.10"]).await
}

async fn start(flags: &[&str]) -> SubscribedHost {
    let mut kit = Kit::start_with(flags).await;
    kit.stop().await;
    let [carry_space, hosted, waiting] = [(); 3].map(|()| new_space());
    let store = Store::open_sqlite(&kit.config().data).await.unwrap();
    attach(&store, &carry_space).await;
    write_passes(&store, &carry_space, [(&hosted, false), (&waiting, true)]).await;
    store.close().await;
    drop(store);
    kit.restart().await;
    for space in [&carry_space, &hosted, &waiting] {
        kit.register_secret(space.space.to_string());
    }
    kit.register_secret(SUBSCRIPTION);
    kit.register_secret(ACCOUNT);
    SubscribedHost {
        kit,
        carry_space,
        hosted,
        waiting,
    }
}

fn new_space() -> NewSpace {
    let (_, space) = new_account_with_space(Visibility::Private);
    space_file::parse(&space.constitution_json().canonical(), None).unwrap()
}

async fn attach(store: &Store, carry_space: &NewSpace) {
    let id = SubscriptionId::parse(SUBSCRIPTION).unwrap();
    let subscription = Subscription {
        paid_until: 4_000_000_000,
        // With a zero quota, even an empty space does not fit.
        quota: Some(0),
        carry: Some(Carry {
            account: Did::parse(ACCOUNT).unwrap(),
            space: carry_space.space,
            invite: "an invite".into(),
        }),
        ..Subscription::new(id, 1_767_225_600)
    };
    let attached = SubscriptionChange {
        space: Some(carry_space),
        ..SubscriptionChange::new(&subscription, None)
    };
    let written = store.write_subscription(&attached).await;
    assert_eq!(written.unwrap(), WriteOutcome::Written);
}

/// Writes a pass for each space. The flag marks it as waiting for quota.
async fn write_passes(store: &Store, carry_space: &NewSpace, spaces: [(&NewSpace, bool); 2]) {
    let shard = store.shard_of(&carry_space.space);
    let lease = store.acquire_lease(shard, Holder([7; 16]), Duration::from_secs(60));
    let AcquireOutcome::Acquired(lease) = lease.await.unwrap() else {
        panic!("the lease is already held");
    };
    for (space, is_waiting) in spaces {
        let changed = ChangedPass {
            carry_space: carry_space.space,
            key: space.space.to_string(),
            version: ContentId::of(b"a version"),
        };
        let reference = PassTarget {
            space: space.clone(),
            is_waiting,
            exceeds_ceiling: false,
            reader_key: None,
            unpaid_at: None,
        };
        let written = store
            .apply_pass(&lease, &changed, Some(&reference), 0)
            .await;
        written.unwrap();
    }
}
