//! Scripted tenants and their sockets. Each comes from an address of its own, behind a proxy.

use std::net::SocketAddr;
use std::time::Duration;

use minca_hosting::constants::{PASSES, SUBSCRIPTIONS_PATH};
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::request::Request;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{Message, write_push_update};
use testkit::accounts;
use testkit::raw_client::{RawHello, RawSocket, SocketEvent, UpgradeRequest, http};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type Outcome<T = ()> = Result<T, String>;

/// A front-end, and the client address that it is told.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) front: SocketAddr,
    pub(super) number: u64,
}

impl Origin {
    fn address(self) -> String {
        format!("10.0.{}.{}", self.number / 256, self.number % 256)
    }

    /// The head of a request with a body of `length` bytes.
    pub(super) fn head(
        self,
        method: &str,
        target: &str,
        authorization: &str,
        length: usize,
    ) -> String {
        format!(
            "{method} {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\nX-Forwarded-For: {}\r\n\
             Authorization: {authorization}\r\nContent-Length: {length}\r\n\r\n",
            self.address()
        )
    }

    /// Makes a signed request about the subscription of `key`.
    pub(super) async fn call(
        self,
        key: &SigningKey,
        method: &str,
        suffix: &str,
        body: &[u8],
    ) -> Outcome {
        let target = format!("{SUBSCRIPTIONS_PATH}{}{suffix}", key.did());
        let signed = Request {
            method,
            target: &target,
            body,
        }
        .authorize(key, crate::support::now().seconds());
        let request = [
            self.head(method, &target, &signed, body.len()).as_bytes(),
            body,
        ]
        .concat();
        match http(self.front, &request, TIMEOUT).await {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{method}: {other:?}")),
        }
    }

    pub(super) async fn dial(
        self,
        space: &Constitution,
        session: &SigningKey,
        read_key: Option<SigningKey>,
    ) -> Outcome<Peer> {
        let space = space.id().to_string();
        let upgrade = UpgradeRequest::for_space(&space).header("X-Forwarded-For", &self.address());
        let opened = RawSocket::open(self.front, &upgrade, TIMEOUT).await;
        let mut socket = opened.map_err(|error| format!("upgrade: {error:?}"))?;
        let welcome = socket.handshake(TIMEOUT, |challenge| {
            let hello = RawHello::new(
                &space,
                &challenge.node,
                &challenge.nonce,
                session,
                &Nonce([7; 16]),
            );
            read_key.iter().fold(hello, RawHello::with_read_key)
        });
        welcome.await.map_err(|end| format!("handshake: {end:?}"))?;
        Ok(Peer(socket, session.did()))
    }
}

/// An admitted socket.
pub(super) struct Peer(RawSocket, minca_record::did::Did);

impl Peer {
    pub(super) async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Outcome {
        let sent = self.0.send_binary(&write_sync(&self.1, write)).await;
        sent.map_err(|error| format!("send: {error}"))
    }

    /// Writes bytes that need not be a whole frame.
    pub(super) async fn send_raw(&mut self, bytes: &[u8]) -> Outcome {
        let sent = self.0.send_bytes(bytes).await;
        sent.map_err(|error| format!("send: {error}"))
    }

    pub(super) async fn push(&mut self, version: &Object) -> Outcome {
        self.send(|out| write_push_update(out, &version.canonical()))
            .await
    }

    /// The next sync message, or `None` after `wait`.
    pub(super) async fn receive(&mut self, wait: Duration) -> Outcome<Option<Message>> {
        while let Some(received) = self.0.recv(wait).await {
            match received.event {
                SocketEvent::Binary(bytes) => {
                    let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
                    if let Ok(message) = Message::from_json(envelope.payload) {
                        return Ok(Some(message));
                    }
                }
                SocketEvent::Ping(_) => {}
                other => return Err(format!("receive: {other:?}")),
            }
        }
        Ok(None)
    }

    /// Pushes a version and waits for its acknowledgement.
    pub(super) async fn write(&mut self, version: &Object) -> Outcome {
        self.push(version).await?;
        self.until_stored(version).await
    }

    /// Waits for the acknowledgement of a version.
    pub(super) async fn until_stored(&mut self, version: &Object) -> Outcome {
        let acknowledged = async {
            while !matches!(self.receive(TIMEOUT).await?, Some(Message::Stored(stored)) if stored.ids.contains(&version_id(version)))
            {
            }
            Ok(())
        };
        let timely = tokio::time::timeout(TIMEOUT, acknowledged).await;
        timely.unwrap_or(Err("no acknowledgement".to_owned()))
    }
}

/// A free account.
pub(super) struct Tenant {
    pub(super) origin: Origin,
    pub(super) key: SigningKey,
    /// Its public spaces.
    pub(super) spaces: Vec<Constitution>,
    pub(super) carry_signer: VersionSigner,
    carry: Constitution,
    space_key: SpaceKey,
}

impl Tenant {
    /// Subscribes, and has the host store `spaces` spaces.
    pub(super) async fn sign_up(origin: Origin, spaces: u64) -> Outcome<Tenant> {
        let account = key(origin.number);
        let space_key = SpaceKey::new(*ContentId::of(&origin.number.to_be_bytes()).digest());
        let carry = accounts::private_space(&[account.did()], &space_key);
        let invite = accounts::invite(&carry, Some(&space_key), None, &account, None);
        let body = Object::from([("account", account.did().to_string()), ("invite", invite)]);
        origin
            .call(
                &key(10_000 + origin.number),
                "PUT",
                "/carry",
                &body.canonical(),
            )
            .await?;
        let mut tenant = Tenant {
            spaces: (0..spaces)
                .map(|number| space(&[&account], &[&key(20_000 + number)]))
                .collect(),
            carry_signer: VersionSigner::new(account.clone(), &carry),
            key: account,
            origin,
            carry,
            space_key,
        };
        let mut peer = tenant.dial_carry_space().await?;
        for space in tenant.spaces.clone() {
            peer.write(&tenant.pass(&space)).await?;
        }
        Ok(tenant)
    }

    pub(super) async fn dial_carry_space(&self) -> Outcome<Peer> {
        self.origin
            .dial(&self.carry, &self.key, Some(self.space_key.read_key()))
            .await
    }

    pub(super) fn pass(&mut self, space: &Constitution) -> Object {
        let record_key = pass_key(&space.id());
        let sealed = accounts::sealed(
            &self.space_key,
            self.carry.id(),
            PASSES,
            &record_key,
            pass_body(space, None),
        );
        let draft = Draft {
            collection: PASSES,
            ..Draft::first("", "")
        };
        let mut version = self.carry_signer.write_with(&draft, |version| {
            version.insert("key", record_key);
            version.insert("bodyHash", ContentId::of(&sealed.canonical()).to_string());
        });
        version.insert("body", sealed);
        version
    }
}
