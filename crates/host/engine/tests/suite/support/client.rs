//! Connects the model of upstream's client to a test [`Host`], in simulated time.

use std::ops::{Deref, DerefMut};

use engine::{Event, Millis, PeerId, PeerMessage};
use minca_record::did::Did;
use minca_sync::message::Message;
use testkit::sync_client::{ClientConfig, SyncClient};

use super::host::Host;
use super::responder::did_after;

pub struct Client {
    /// Simulated time per step. The client sends one message in each, not counting `stored`.
    pub step_millis: Millis,
    /// How long a push takes to reach the host. Later messages wait behind it.
    pub push_millis: Millis,
    /// While this is set, the client stores none of the versions that it receives.
    pub has_storage_fault: bool,
    /// The push in transit, and when it arrives.
    push: Option<(Message, Millis)>,
    peer: u64,
    model: SyncClient,
}

impl Client {
    pub fn connect(host: &mut Host, peer: u64, initiates: bool) -> Client {
        let did = did_after(host.node, !initiates);
        host.join(peer, did);
        Client::of_peer(host, peer, did)
    }

    /// The client of a peer that has just joined.
    pub fn of_peer(host: &Host, peer: u64, did: Did) -> Client {
        let mut model = SyncClient::new(did, host.node, ClientConfig::default());
        model.connect(host.now);
        Client {
            step_millis: 10,
            push_millis: 0,
            has_storage_fault: false,
            push: None,
            peer,
            model,
        }
    }

    /// Syncs with the host for `duration` of simulated time.
    pub fn run(&mut self, host: &mut Host, duration: Millis) {
        for _ in 0..duration / self.step_millis {
            self.step(host);
            while host.step() {}
        }
    }

    /// Handles the messages that the host has sent.
    pub fn receive_all(&mut self, host: &mut Host) {
        for message in host.take_sent(self.peer) {
            let PeerMessage::Sync(mut message) = message else {
                continue;
            };
            match &mut message {
                Message::PushUpdate(_) if self.has_storage_fault => continue,
                Message::Versions(batch) if self.has_storage_fault => batch.versions.clear(),
                _ => {}
            }
            self.model.receive(message, host.now);
        }
    }

    /// Delivers all queued messages without running the host's pending effects.
    pub fn send_all(&mut self, host: &mut Host) {
        while let Some(message) = self.model.next_message() {
            host.receive_sync(self.peer, message);
        }
    }

    /// Delivers all queued messages, and then all that the host sends without further input.
    pub fn round_trip(&mut self, host: &mut Host, duration: Millis) {
        host.now += duration;
        self.model.tick(host.now);
        host.event(Event::Tick);
        self.send_all(host);
        loop {
            while host.step() {}
            if host.sent.iter().all(|(peer, _)| *peer != PeerId(self.peer)) {
                return;
            }
            self.receive_all(host);
        }
    }

    /// Advances one step without running the host's pending effects.
    pub fn step(&mut self, host: &mut Host) {
        host.now += self.step_millis;
        if host.engine.next_wake().is_some_and(|at| at <= host.now) {
            host.event(Event::Tick);
        }
        self.model.tick(host.now);
        self.receive_all(host);
        if let Some((push, _)) = self.push.take_if(|(_, at)| *at <= host.now) {
            host.receive_sync(self.peer, push);
        }
        while self.push.is_none()
            && let Some(message) = self.model.next_message()
        {
            if self.push_millis > 0 && matches!(message, Message::PushUpdate(_)) {
                self.push = Some((message, host.now + self.push_millis));
                break;
            }
            let is_stored = matches!(message, Message::Stored(_));
            host.receive_sync(self.peer, message);
            if !is_stored {
                break;
            }
        }
        assert!(
            host.closed
                .iter()
                .all(|(peer, _)| *peer != PeerId(self.peer))
        );
    }
}

impl Deref for Client {
    type Target = SyncClient;

    fn deref(&self) -> &SyncClient {
        &self.model
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut SyncClient {
        &mut self.model
    }
}
