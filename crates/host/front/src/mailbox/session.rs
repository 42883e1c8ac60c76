//! Serves one mailbox socket. It handles one request at a time, so replies are in order.

use super::{Mailbox, Write};
use crate::connection::close;
use crate::connection::peer::{Disconnect, Event, Peer};
use crate::http::server::Upgrade;
use crate::inbox::Inbox;
use crate::limits::sockets::SocketPermit;
use crate::shared::{Phase, Shared};
use crate::websocket::frame::{Decoder, Incoming};
use clock::unix_seconds;
use instrumentation::GaugeGuard;
use limits::AddressKey;
use minca_record::base64url;
use minca_record::hash::sha256;
use minca_sync::close::Close;
use minca_sync::relay::{
    Delivery, Item, MAX_MESSAGE_BYTES, MAX_PAGE_ITEMS, Post, Purge, Refusal, Reply, Request,
    mail_id, page,
};
use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use tungstenite::protocol::frame::coding::Data;

const MAX_WATCHES: usize = 256;

/// No request is read while more output than this is queued, in bytes.
const MAX_BACKLOG: usize = 64 << 10;

/// Clients wait 8 s for a reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

struct Session {
    mailbox: Arc<Mailbox>,
    inbox: Arc<Inbox>,
    /// Random, so that it is unique among all front-ends.
    id: i64,
    site: AddressKey,
    /// A keyed hash of the site, to which quotas apply.
    source: u64,
    watching: HashSet<String>,
    /// The challenge for the next purge.
    nonce: Option<String>,
    /// Output caused by the current request, in bytes. It is charged to the rate limit.
    cost: usize,
}

/// Serves one socket from the `101` until it closes.
pub(crate) async fn serve(upgrade: Upgrade, mailbox: Arc<Mailbox>, shared: Arc<Shared>) {
    let Upgrade {
        io, unread, permit, ..
    } = upgrade;
    let _gauge = GaugeGuard::new(mailbox.metrics.sockets.clone());
    let mut peer = Peer::new(Arc::clone(&shared), permit, io, unread);
    peer.socket.decoder = Decoder::new(MAX_MESSAGE_BYTES);
    peer.socket.inbox_frames = Data::Text;
    // From here on, a shutdown closes the socket.
    peer.permit.inbox.open();
    let run = async {
        let end = match Session::new(mailbox, &peer.permit, &shared) {
            _ if shared.phase() >= Phase::Draining => Disconnect::close(Close::ShuttingDown),
            Some(session) => session.run(&mut peer).await,
            None => Disconnect::close(Close::InternalError),
        };
        close(&mut peer, end).await;
    };
    tokio::select! {
        () = run => {}
        () = shared.reached(Phase::Stopped) => {}
    }
}

impl Session {
    fn new(mailbox: Arc<Mailbox>, permit: &SocketPermit, shared: &Shared) -> Option<Session> {
        Some(Session {
            mailbox,
            inbox: Arc::clone(&permit.inbox),
            id: i64::from_ne_bytes(random()?),
            site: permit.address,
            source: shared.address_hasher.id(permit.address),
            watching: HashSet::new(),
            nonce: None,
            cost: 0,
        })
    }

    async fn run(mut self, peer: &mut Peer) -> Disconnect {
        loop {
            if let Err(end) = self.step(peer).await {
                return end;
            }
        }
    }

    /// Waits for one event. If it is a request, also handles it.
    async fn step(&mut self, peer: &mut Peer) -> Result<(), Disconnect> {
        let reading = self.inbox.unsent_bytes() <= MAX_BACKLOG;
        let (request, length) = match peer.next_event(reading, 0, None, None).await? {
            Event::Message(Incoming::Text(text)) => (Request::parse(&text), text.len()),
            _ => (None, 0),
        };
        let Some(request) = request else {
            return Ok(());
        };
        if matches!(request, Request::Fetch { watch: true, .. })
            && !peer.permit.try_admit(self.mailbox.watching_sockets)
        {
            // If it stayed open, it would evict other sockets each time that it redials.
            self.mailbox.metrics.record_limit("watching_sockets");
            return Err(Disconnect::close(Close::TryAgainLater));
        }
        {
            let mut handled = pin!(self.handle(request, peer.permit.address_slot()));
            loop {
                // Deliveries, pings and close commands do not wait for the storage.
                tokio::select! {
                    biased;
                    () = &mut handled => break,
                    event = peer.next_event(false, length, None, None) => event?,
                };
            }
        }
        peer.charge(Instant::now(), std::mem::take(&mut self.cost));
        Ok(())
    }

    /// `slot` resolves when no other socket of the site is using the storage.
    async fn handle(
        &mut self,
        request: Request,
        slot: impl Future<Output = Option<OwnedSemaphorePermit>>,
    ) {
        let (kind, topic) = match &request {
            Request::Drop { topic, .. } | Request::InvalidDrop { topic } => ("drop", Some(topic)),
            Request::Fetch { topic, .. } => ("fetch", Some(topic)),
            Request::Purge { topic, .. } => ("purge", Some(topic)),
            // A publish gets no reply, even if it fails.
            Request::Publish { .. } => ("publish", None),
            _ => ("other", None),
        };
        let topic = topic.cloned();
        let handled = timeout(REQUEST_TIMEOUT, async {
            let _slot = match kind {
                "other" => None,
                _ => slot.await,
            };
            self.dispatch(request).await
        });
        let result = handled.await.unwrap_or(Err(Refusal::Unavailable));
        self.mailbox.metrics.record_request(kind, result);
        if let (Err(refusal), Some(topic)) = (result, &topic) {
            self.send(Reply::Refused { topic, refusal }.write());
        }
    }

    async fn dispatch(&mut self, request: Request) -> Result<(), Refusal> {
        match request {
            Request::Drop { topic, blob, ttl } => self.store(&topic, blob, ttl).await?,
            Request::Publish { topic, blob } => self.publish(&topic, blob).await?,
            Request::InvalidDrop { .. } => return Err(Refusal::InvalidBlob),
            Request::Fetch {
                topic,
                after,
                watch,
            } => self.fetch(&topic, after, watch).await?,
            Request::Unwatch { topic } => {
                if self.watching.remove(&topic) {
                    self.mailbox.watchers.remove(&topic, self.id);
                }
            }
            Request::Challenge => {
                let nonce = base64url::encode(&random::<18>().ok_or(Refusal::Unavailable)?);
                self.send(Reply::Challenge { nonce: &nonce }.write());
                self.nonce = Some(nonce);
            }
            Request::Purge { topic, purge } => self.purge(&topic, purge).await?,
            Request::Ice => self.offer_turn(),
            Request::Ping => self.send(Reply::Pong.write()),
        }
        Ok(())
    }

    async fn store(&mut self, topic: &str, blob: String, ttl: u64) -> Result<(), Refusal> {
        let id = &mail_id(&blob);
        let store = Arc::clone(&self.mailbox.config.store);
        // Clients drop all their links again every hour. That writes nothing, so like a fetch it
        // costs only traffic.
        if !store
            .contains(topic.to_owned(), sha256(blob.as_bytes()))
            .await?
        {
            self.mailbox
                .charge_write(self.source, Write::Drop(blob.len()))?;
            let post = self.post(topic, blob);
            store.store(post, self.source.cast_signed(), ttl).await?;
        }
        self.send(Reply::Dropped { topic, id }.write());
        Ok(())
    }

    async fn publish(&mut self, topic: &str, blob: String) -> Result<(), Refusal> {
        if !self.watching.contains(topic) {
            return Ok(());
        }
        let post = self.post(topic, blob);
        if self.mailbox.config.is_shared {
            let write = Write::Publish(post.blob.len());
            self.mailbox.charge_write(self.source, write)?;
            return self.mailbox.config.store.publish(post).await;
        }
        self.mailbox.watchers.deliver(Delivery {
            topic: post.topic,
            sender: post.sender,
            item: Item {
                seq: None,
                blob: post.blob,
            },
        });
        Ok(())
    }

    /// Charges for a copy of the blob to each watcher on this front-end.
    fn post(&mut self, topic: &str, blob: String) -> Post {
        self.cost += blob.len() * self.mailbox.watchers.count(topic);
        Post {
            topic: topic.to_owned(),
            blob,
            sender: self.id,
        }
    }

    /// Watches before reading, so a concurrent drop may arrive twice but is never missed.
    async fn fetch(&mut self, topic: &str, after: u64, watch: bool) -> Result<(), Refusal> {
        if watch && !self.watching.contains(topic) {
            self.watch(topic);
        }
        let store = &self.mailbox.config.store;
        let items = store.fetch(topic.to_owned(), after, MAX_PAGE_ITEMS + 1);
        let items = items.await?;
        let (items, more) = page(&items);
        self.send(Reply::Mail { topic, items, more }.write());
        Ok(())
    }

    /// A watch beyond a limit is ignored.
    fn watch(&mut self, topic: &str) {
        let watchers = &self.mailbox.watchers;
        let inbox = Arc::clone(&self.inbox);
        if self.watching.len() >= MAX_WATCHES || !watchers.add(topic, self.id, self.site, inbox) {
            return self.mailbox.metrics.record_limit("watches");
        }
        self.watching.insert(topic.to_owned());
        if self.watching.len() == 1 {
            self.offer_turn();
        }
    }

    async fn purge(&mut self, topic: &str, purge: Option<Purge>) -> Result<(), Refusal> {
        let nonce = self.nonce.take().ok_or(Refusal::NoChallenge)?;
        // Charged first, so that the budget also limits signature checks.
        self.mailbox.charge_write(self.source, Write::Purge)?;
        let ids = purge.ok_or(Refusal::NotOwner)?.verify(topic, &nonce)?;
        let store = &self.mailbox.config.store;
        let count = store.purge(topic.to_owned(), ids).await?;
        self.send(Reply::Purged { topic, count }.write());
        Ok(())
    }

    /// Only a socket that watches a topic gets TURN credentials.
    fn offer_turn(&mut self) {
        if let Some(turn) = &self.mailbox.config.turn
            && !self.watching.is_empty()
        {
            self.send(turn.offer(self.source, unix_seconds()));
        }
    }

    fn send(&mut self, message: Vec<u8>) {
        self.cost += message.len();
        self.inbox.send(message.into(), false);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for topic in &self.watching {
            self.mailbox.watchers.remove(topic, self.id);
        }
    }
}

fn random<const LENGTH: usize>() -> Option<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    let filled = getrandom::fill(&mut bytes);
    filled
        .inspect_err(|error| tracing::error!(%error, "cannot generate random bytes"))
        .ok()?;
    Some(bytes)
}
