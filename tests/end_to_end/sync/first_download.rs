//! A host with subscriptions sends an empty device each version once.

use std::collections::BTreeSet;

use minca_client::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{MAX_IDS, Message, ReconcileReply, write_reconcile, write_want};
use minca_sync::negentropy::{FrameLimit, Initiator, InitiatorStep, SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::raw_client::{RawHello, RawSocket, SocketEvent, UpgradeRequest};

use crate::support::{self, FREE_HOSTING, Kit, WAIT, body, new_account_with_space, now};

const COLLECTION: &str = "app.note";

/// More ids than fit in one Negentropy frame.
const RECORDS: usize = 1_100;

/// A device without versions that initiates, and records every version that it is sent.
struct EmptyDevice {
    did: Did,
    socket: RawSocket,
    received: Vec<ContentId>,
}

impl EmptyDevice {
    async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let message = write_sync(&self.did, write);
        self.socket.send_binary(&message).await.unwrap();
    }

    async fn receive(&mut self) -> Message {
        loop {
            let SocketEvent::Binary(bytes) = self.socket.recv(WAIT).await.unwrap().event else {
                continue;
            };
            let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
            let Ok(message) = Message::from_json(envelope.payload) else {
                continue;
            };
            match &message {
                Message::Reconcile(_) => panic!("the host took over the reconciliation"),
                Message::Versions(batch) => {
                    for version in &batch.versions {
                        let version = Version::from_json(version.clone()).unwrap();
                        self.received.push(version.id());
                    }
                }
                _ => {}
            }
            return message;
        }
    }

    /// Returns the ids that the host lists in all rounds.
    async fn reconcile(&mut self) -> Vec<ContentId> {
        let items = SortedItems::new();
        let mut listed = Vec::new();
        let mut next_round = initiate(&items).ok();
        while let Some(round) = next_round {
            self.send(|out| write_reconcile(out, 1.into(), COLLECTION, Depth::Full, &round))
                .await;
            let reply = loop {
                if let Message::Reconciled(answer) = self.receive().await {
                    break answer.reply;
                }
            };
            let ReconcileReply::Message(answer) = reply else {
                panic!("the host listed no ids: {reply:?}");
            };
            let step = Initiator::new(answer, FrameLimit::SYNC)
                .unwrap()
                .step(&items);
            let InitiatorStep::Done { diff, next } = step else {
                panic!("an empty set needs only one step");
            };
            listed.extend(diff.need.into_iter().map(ContentId::from_digest));
            next_round = next;
        }
        listed
    }

    /// Requests versions, and waits for the answer.
    async fn want(&mut self, ids: &[ContentId]) {
        self.send(|out| write_want(out, 2.into(), ids)).await;
        while !matches!(self.receive().await, Message::Versions(batch) if batch.id.is_some()) {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_device_is_sent_each_version_of_a_large_collection_once() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, support::Initiator::Host);
    let written: BTreeSet<_> = (0..RECORDS)
        .map(|_| writer.create(COLLECTION, body("note"), now()).unwrap().id())
        .collect();
    kit.sync(&mut writer).await;

    let space_id = space.id().to_string();
    let reader = account.new_device(&mut SystemRandomness).unwrap();
    let upgrade = UpgradeRequest::for_space(&space_id);
    let mut socket = RawSocket::open(kit.host().address(), &upgrade, WAIT)
        .await
        .unwrap();
    let handshake = socket.handshake(WAIT, |challenge| {
        RawHello::new(
            &space_id,
            &challenge.node,
            &challenge.nonce,
            reader.key(),
            &Nonce([7; 16]),
        )
    });
    handshake.await.unwrap();
    let mut device = EmptyDevice {
        did: reader.did(),
        socket,
        received: Vec::new(),
    };
    for ids in device.reconcile().await.chunks(MAX_IDS) {
        device.want(ids).await;
    }
    assert_eq!(device.received.len(), RECORDS);
    assert_eq!(
        device.received.into_iter().collect::<BTreeSet<_>>(),
        written
    );
    drop(device.socket);

    for initiator in support::Initiator::BOTH {
        let mut replica = kit.device(&account, &space, initiator);
        kit.sync(&mut replica).await;
        assert_eq!(replica.store().len(), writer.store().len());
    }
    kit.finish().await;
}
