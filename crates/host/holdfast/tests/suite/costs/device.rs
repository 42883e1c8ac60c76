//! A device that sends only the messages that a scenario asks for.

use clock::UnixTime;
use minca_client::advanced::identity::Device;
use minca_client::{Space, SystemRandomness};
use minca_record::did::Did;
use minca_sync::envelope::{Envelope, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{Holds, Message, write_hello};
use minca_sync::sum::Sum;
use testkit::poll::TIMEOUT;
use testkit::raw_client::{RawHello, RawSocket, SocketEvent, UpgradeRequest};

use super::host::MeasuredHost;

pub const COLLECTION: &str = "app.note";

pub struct ScriptedDevice {
    did: Did,
    socket: RawSocket,
}

impl ScriptedDevice {
    /// Completes the handshake for a private space, and sends `who`.
    pub async fn connect(host: &MeasuredHost, space: &Space, mut device: Device) -> ScriptedDevice {
        let space_id = space.id().to_string();
        let upgrade = UpgradeRequest::for_space(&space_id);
        let opened = RawSocket::open(host.address(), &upgrade, TIMEOUT).await;
        let mut socket = opened.unwrap();
        let key = device.key();
        let nonce = Nonce([7; 16]);
        let handshake = socket.handshake(TIMEOUT, |challenge| {
            RawHello::new(&space_id, &challenge.node, &challenge.nonce, key, &nonce)
                .with_read_key(space.read_key().unwrap())
        });
        handshake.await.unwrap();
        let did = device.did();
        let note = device.note(UnixTime::now(), &mut SystemRandomness).unwrap();
        let who = write_who(&did, note.as_ref());
        socket.send_binary(&who).await.unwrap();
        ScriptedDevice { did, socket }
    }

    pub async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let message = write_sync(&self.did, write);
        self.socket.send_binary(&message).await.unwrap();
    }

    /// Returns the next sync message for which `is_expected` is true, and skips all others.
    pub async fn receive(&mut self, is_expected: impl Fn(&Message) -> bool) -> Message {
        loop {
            let received = self.socket.recv(TIMEOUT).await;
            let bytes = match received.expect("the expected message did not arrive").event {
                SocketEvent::Binary(bytes) => bytes,
                SocketEvent::Text(_) | SocketEvent::Ping(_) => continue,
                other => panic!("the socket ended: {other:?}"),
            };
            let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
            if let Ok(message) = Message::from_json(envelope.payload)
                && is_expected(&message)
            {
                return message;
            }
        }
    }

    /// Sends a hello with `sum`, and waits for a reply that shows the same sum.
    pub async fn exchange_hellos(&mut self, sum: &Sum) {
        let fingerprint = sum.fingerprint();
        self.send(|out| write_hello(out, &Holds::All, [(COLLECTION, fingerprint)], false))
            .await;
        self.receive(|message| {
            matches!(message, Message::Hello(hello)
                if hello.reply && hello.sums.get(COLLECTION) == Some(&Some(fingerprint)))
        })
        .await;
    }
}
