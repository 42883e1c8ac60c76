//! A peer with which a host initiates sessions: what it says.

use minca_record::did::Did;
use minca_sync::message::{Hello, Holds, Message, Reconcile, Reconciled, Says};
use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep, SortedItems};
use minca_sync::shallow::Depth;

use testkit::pen::key;

/// A DID with which a host named `node` initiates, or doesn't.
pub fn did_after(node: Did, after: bool) -> Did {
    (0..)
        .map(|n| key(2_000 + n).did())
        .find(|did| (*did > node) == after)
        .expect("one of both sorts")
}

/// A hello of a peer that holds everything.
pub fn hello(sums: &[(&str, Option<[u8; 16]>)], reply: bool) -> Message {
    Message::Hello(Hello {
        holds: Holds::All,
        sums: sums
            .iter()
            .map(|(name, sum)| ((*name).into(), *sum))
            .collect(),
        reply,
        depth: Depth::Full,
    })
}

/// Answers a `reconcile` as one that holds these items.
pub fn answer(reconcile: Reconcile, items: &SortedItems) -> Message {
    let message = reconcile.message.expect("a message");
    let mut answer = Responder::new(message, FrameLimit::SYNC).expect("good");
    let ResponderStep::Done(says) = answer.step(items) else {
        panic!("all items are there");
    };
    Message::Reconciled(Reconciled {
        id: reconcile.id,
        says: Says::Message(says),
    })
}
