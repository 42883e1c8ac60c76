//! Helpers for acting as the responder in sessions that the host initiates.

use minca_record::did::Did;
use minca_record::protocol::Protocol;
use minca_sync::message::{Extent, Hello, Holds, Message, Reconcile, ReconcileReply, Reconciled};
use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep, SortedItems};
use minca_sync::shallow::Depth;

use testkit::signer::key;

/// Returns a DID that sorts after `node` if `after` is true (so the host initiates), and before it
/// otherwise.
pub fn did_after(node: Did, after: bool) -> Did {
    (0..)
        .map(|n| key(2_000 + n).did())
        .find(|did| (*did > node) == after)
        .expect("a DID on either side")
}

/// A hello of a peer that holds everything.
pub fn hello(sums: &[(&str, Option<[u8; 16]>)], reply: bool) -> Message {
    Message::Hello(Hello {
        checks_files: false,
        is_restoring: false,
        protocol: Protocol::LATEST,
        extent: Extent::Unstated,
        holds: Holds::All,
        sums: sums
            .iter()
            .map(|(name, sum)| ((*name).into(), *sum))
            .collect(),
        reply,
        depth: Depth::Full,
    })
}

/// Answers a `reconcile` as a peer that holds `items`.
pub fn answer(reconcile: Reconcile, items: &SortedItems) -> Message {
    let message = reconcile.message.expect("a message");
    let mut responder = Responder::new(message, FrameLimit::SYNC).expect("a valid message");
    let ResponderStep::Done(response) = responder.step(items) else {
        panic!("all items are in memory");
    };
    Message::Reconciled(Reconciled {
        id: reconcile.id,
        reply: ReconcileReply::Message(response),
    })
}
