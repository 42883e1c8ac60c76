//! A host that knows a subscription and holds spaces for it.

use std::time::Duration;

use holdfast::space_file;
use hosting::subscription::{Carry, Subscription, SubscriptionId};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{
    AskedSpace, ChangedPass, Holder, NewSpace, Reasons, SqliteStore, Store, SubscriptionChange,
    Subscriptions, TakeLease, Written,
};

use crate::kit::{Kit, found};

/// The subscription, made at the beginning of 2026 and paid until October 2096.
pub const SUBSCRIPTION: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
/// Whose it is.
pub const ACCOUNT: &str = "did:key:zDnaerx9CtbPJ1q36T5Ln5wYt3MQYeGRG5ehnPAmxcf5mDZpv";

/// The host, and the spaces that the subscription asks for.
pub struct Known {
    pub kit: Kit,
    pub carry_space: NewSpace,
    pub carried: NewSpace,
    /// There is no room for it.
    pub waiting: NewSpace,
}

pub async fn known() -> Known {
    let mut kit = Kit::start_with(&["--hosting-enabled", "true"]).await;
    kit.stop().await;
    let [carry_space, carried, waiting] = [(); 3].map(|()| new_space());
    let store = SqliteStore::open(&kit.config().data).await.unwrap();
    attach(&store, &carry_space).await;
    pass(&store, &carry_space, [(&carried, false), (&waiting, true)]).await;
    store.close().await;
    drop(store);
    kit.restart().await;
    for space in [&carry_space, &carried, &waiting] {
        kit.secret(space.space.to_string());
    }
    kit.secret(SUBSCRIPTION);
    kit.secret(ACCOUNT);
    Known {
        kit,
        carry_space,
        carried,
        waiting,
    }
}

fn new_space() -> NewSpace {
    let (_, space) = found(Visibility::Private);
    space_file::read(&space.as_handed_around().canonical(), None).unwrap()
}

async fn attach(store: &SqliteStore, carry_space: &NewSpace) {
    let id = SubscriptionId::parse(SUBSCRIPTION).unwrap();
    let subscription = Subscription {
        paid_until: 4_000_000_000,
        // Even what takes nothing is too much.
        quota: Some(0),
        carry: Some(Carry {
            account: Did::parse(ACCOUNT).unwrap(),
            space: carry_space.space,
            invite: "an invite".into(),
        }),
        ..Subscription::new(id, 1_767_225_600)
    };
    let attached = SubscriptionChange {
        asked: Some(carry_space),
        ..SubscriptionChange::new(&subscription, None)
    };
    let written = store.write_subscription(&attached).await;
    assert_eq!(written.unwrap(), Written::Now);
}

/// Writes passes, each of which waits or doesn't.
async fn pass(store: &SqliteStore, carry_space: &NewSpace, spaces: [(&NewSpace, bool); 2]) {
    let shard = store.shard_of(&carry_space.space);
    let lease = store.take_lease(shard, Holder([7; 16]), Duration::from_secs(60));
    let TakeLease::Taken(lease) = lease.await.unwrap() else {
        panic!("somebody has the lease");
    };
    for (space, waits) in spaces {
        let changed = ChangedPass {
            carry_space: carry_space.space,
            key: space.space.to_string(),
            version: ContentId::of(b"a version"),
        };
        let asked = AskedSpace {
            space: space.clone(),
            waits,
        };
        let written = store.write_pass(&lease, &changed, Some(&asked), 0).await;
        written.unwrap();
    }
}
