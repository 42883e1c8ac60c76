//! The host's side of the handshake, from the `101` to the welcome (04 §5.3).
//!
//! While the space's owner is unavailable, the handshake is held instead of refused. Holding
//! depends only on the shard, so it does not reveal whether the space exists.

use crate::connection::peer::{Disconnect, DropReason, Event, Peer};
use crate::connection::proof::{Claim, generate_nonce, lookup_id};
use crate::metrics::HandshakeResult;
use crate::routing::{Applicant, Caller, Refusal, Route};
use crate::websocket::frame::Incoming;
use futures::FutureExt;
use instrumentation::{GaugeGuard, record_result, span};
use link::{ReadPolicy, SocketId, Urgency};
use minca_sync::close::Close;
use minca_sync::frame::Frame;
use minca_sync::handshake::{parse_hello, write_challenge};
use minca_sync::request::Target;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop::unconstrained;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::Instrument;

/// A handshake is *held* (waiting for a busy or unavailable worker) once one reply has taken this
/// long.
const HOLD_THRESHOLD: Duration = Duration::from_secs(1);

/// The state of a running handshake.
struct Progress {
    /// The start time, advanced to exclude time in the address's queue and waiting for the hello.
    started: Instant,
    /// One of the address's concurrent handshakes.
    slot: Option<OwnedSemaphorePermit>,
    /// Whether the handshake is being held for a worker.
    is_held: bool,
}

/// Runs the handshake and counts its result. On success the welcome is queued.
pub(crate) async fn run(peer: &mut Peer, target: String) -> Result<(Applicant, Route), Disconnect> {
    let shared = Arc::clone(&peer.shared);
    let _gauge = shared.metrics.socket_in("handshake");
    let span = span!(None, "handshake");

    let mut progress = Progress {
        started: Instant::now(),
        slot: None,
        is_held: false,
    };
    let result = tokio::select! {
        result = admit(peer, &target, &mut progress).instrument(span.clone()) => result,
        () = shared.shutdown_grace_elapsed() => Err(Disconnect::close(Close::ShuttingDown)),
    };

    let refused = |code| Disconnect::Close {
        code,
        after_output: false,
    };
    let overloaded = Close::TryAgainLater.code();
    let (label, result) = match result {
        Ok(Ok(admitted)) => {
            let seconds = progress.started.elapsed().as_secs_f64();
            shared.metrics.handshake_duration.observe(seconds);
            (HandshakeResult::ADMITTED, Ok(admitted))
        }
        Ok(Err(Refusal::Limited)) => (HandshakeResult::LIMITED, Err(refused(overloaded))),
        Ok(Err(Refusal::Code(code))) if code == overloaded => {
            (HandshakeResult::OVERLOADED, Err(refused(code)))
        }
        Ok(Err(refusal)) => {
            let end = refused(refusal.code());
            (classify(end), Err(end))
        }
        // Clients give up sooner than the host does. Count this as unavailable, or an outage would
        // look like ordinary disconnects.
        Err(end) if progress.is_held && classify(end) == HandshakeResult::DISCONNECTED => {
            (HandshakeResult::UNAVAILABLE, Err(end))
        }
        Err(end) => (classify(end), Err(end)),
    };

    // A database that may be out of date cannot show that the device is at fault.
    let (label, result) = if shared.is_unverified && label == HandshakeResult::UNAUTHORIZED {
        (HandshakeResult::UNAVAILABLE, Err(refused(overloaded)))
    } else {
        (label, result)
    };

    shared.metrics.record_handshake(label);
    record_result(&span, label.0, label.is_host_fault());
    result
}

async fn admit(
    peer: &mut Peer,
    target: &str,
    progress: &mut Progress,
) -> Result<Result<(Applicant, Route), Refusal>, Disconnect> {
    let shared = Arc::clone(&peer.shared);
    let router = &shared.router;

    // Queueing instead of refusing avoids client backoff during a mass reconnect.
    if !acquire_slot(peer, progress).await? {
        return Ok(Err(Refusal::Limited));
    }
    progress.started = Instant::now();
    let address = shared.address_hasher.id(peer.permit.address);
    let caller = Caller::new(address, shared.timeouts.handshake_wait, Urgency::Ordinary);

    // Steps 1 and 2.
    let Target::Peer { space: requested } = Target::parse(target) else {
        return Err(Disconnect::close(Close::MissingSpace));
    };
    let nonce = generate_nonce().ok_or(Disconnect::close(Close::InternalError))?;
    let space = lookup_id(&requested);
    let policy = if shared.hide_read_key {
        None
    } else {
        Some(look_up(peer, progress, router.lookup(space, &[], &caller)).await?)
    };
    let read_key = match policy {
        Some(ReadPolicy::Private { read_key }) => Some(read_key),
        _ => None,
    };
    let challenge = write_challenge(&shared.identity.did, &nonce, read_key.as_ref());
    peer.socket.queue_text(challenge);

    // Steps 3 and 4.
    let challenge_sent_at = Instant::now();
    let hello = match first_message(peer, shared.timeouts.hello).await? {
        Incoming::Text(text) => {
            // The parsed hello keeps strings of any length until it is verified.
            peer.held_input = text.len();
            parse_hello(Frame::Text(&text))
        }
        _ => Err(Close::ExpectedHello),
    };
    progress.started += challenge_sent_at.elapsed();

    // Steps 5 and 6. A hello without the challenge's key may prove an earlier one.
    let hello = hello.map_err(Disconnect::close)?;
    let claimed = hello.read_keys();
    let is_behind = read_key.is_some_and(|key| !claimed.is_empty() && !claimed.contains(&key));
    let claim = Claim {
        hello,
        space: requested,
        nonce,
        policy: match policy {
            Some(policy) if !is_behind => policy,
            _ => look_up(peer, progress, router.lookup(space, &claimed, &caller)).await?,
        },
    };
    let claimed_at = Instant::now();
    // Otherwise all held handshakes would queue for verification at once.
    if !acquire_slot(peer, progress).await? {
        return Ok(Err(Refusal::Limited));
    }
    let host = Arc::clone(&shared);
    let turn = peer.permit.verification_turn();
    let verify = async {
        let _turn = turn.await?;
        let _thread = shared.signature_threads.acquire().await.ok()?;
        spawn_blocking(move || claim.verify(&host.identity))
            .await
            .ok()
    };
    let deadline = Instant::now() + shared.timeouts.handshake_wait;
    let proof = drive(peer, verify, false, Some(deadline)).await?;
    peer.held_input = 0;
    let proof = proof
        .ok_or(Disconnect::close(Close::TryAgainLater))?
        .ok_or(Disconnect::close(Close::InternalError))?
        .map_err(Disconnect::close)?;

    // The worker performs steps 7 to 9. The request is urgent, so that a started handshake finishes
    // before new ones begin.
    caller.set_urgency(Urgency::Urgent);
    caller.extend(claimed_at.elapsed());
    let socket = getrandom::u64().map_err(|_| Disconnect::close(Close::InternalError))?;
    let applicant = Applicant {
        space,
        peer: proof.peer,
        read_key: proof.read_key,
        address,
        socket: SocketId(socket),
    };
    let inbox = Arc::clone(&peer.permit.inbox);
    let admission = router.attach(&applicant, None, &inbox, &caller);
    let route = match hold(peer, progress, admission).await? {
        Ok(route) => route,
        Err(refusal) => return Ok(Err(refusal)),
    };
    // Before the welcome, which would reset the client's backoff (04 §8).
    if !peer.permit.try_mark_admitted() {
        return Ok(Err(Refusal::Limited));
    }
    peer.socket.decoder.set_admitted(shared.limits.message);
    peer.socket.queue_text(proof.welcome);
    peer.permit.inbox.open();
    Ok(Ok((applicant, route)))
}

/// Waits for one of the address's slots, unless the handshake has one; false after a timeout. The
/// socket is not read, so that a long queue buffers no messages.
async fn acquire_slot(peer: &mut Peer, progress: &mut Progress) -> Result<bool, Disconnect> {
    if progress.slot.is_none() {
        let slot = peer.permit.handshake_slot();
        let deadline = Instant::now() + peer.shared.timeouts.handshake_wait;
        progress.slot = drive(peer, slot, false, Some(deadline)).await?.flatten();
    }
    Ok(progress.slot.is_some())
}

/// The first complete message, or [`Close::NoHello`] after `timeout`.
async fn first_message(peer: &mut Peer, timeout: Duration) -> Result<Incoming, Disconnect> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Event::Message(message) = peer.next_event(true, 0, None, Some(deadline)).await? {
            return Ok(message);
        }
        if Instant::now() >= deadline {
            return Err(Disconnect::close(Close::NoHello));
        }
    }
}

/// Awaits the result of a lookup, or fails with [`Close::TryAgainLater`] if no worker answers.
async fn look_up(
    peer: &mut Peer,
    progress: &mut Progress,
    lookup: impl Future<Output = Result<ReadPolicy, Refusal>>,
) -> Result<ReadPolicy, Disconnect> {
    let policy = hold(peer, progress, lookup).await?;
    policy.map_err(|_| Disconnect::close(Close::TryAgainLater))
}

/// Services the socket while awaiting the result of a request to a worker.
async fn hold<T>(
    peer: &mut Peer,
    progress: &mut Progress,
    reply: impl Future<Output = T>,
) -> Result<T, Disconnect> {
    let mut reply = pin!(reply);
    let held_at = Instant::now() + HOLD_THRESHOLD;
    if let Some(value) = drive(peer, &mut reply, false, Some(held_at)).await? {
        return Ok(value);
    }
    // Held handshakes accumulate during a failover, and must not delay those of healthy shards.
    progress.slot = None;
    let _gauge = GaugeGuard::new(peer.shared.metrics.waiting_handshakes.clone());
    progress.is_held = true;
    // Reading detects a device that gave up. Admitting it later would replace its newer socket.
    let value = drive(peer, reply, true, None).await?;
    progress.is_held = false;
    value.ok_or(Disconnect::close(Close::TryAgainLater))
}

/// Services the socket while awaiting `future`; `None` at `deadline`. With `may_read`, reads up to
/// the next data message and saves it for later.
async fn drive<T>(
    peer: &mut Peer,
    future: impl Future<Output = T>,
    may_read: bool,
    deadline: Option<Instant>,
) -> Result<Option<T>, Disconnect> {
    let mut future = pin!(future);
    while deadline.is_none_or(|deadline| Instant::now() < deadline) {
        let reading = may_read && peer.early_message.is_none();
        let saved = match &peer.early_message {
            Some(Incoming::Text(text)) => text.len(),
            Some(Incoming::Binary(bytes)) => bytes.len(),
            _ => 0,
        };

        let event = tokio::select! {
            biased;
            value = &mut future => return Ok(Some(value)),
            event = peer.next_event(reading, peer.held_input + saved, None, deadline) => event,
        };

        match event {
            Ok(Event::Message(message)) => peer.early_message = Some(message),
            Ok(_) => {}
            // The worker admitted the socket and closed it at once. The welcome must still be sent.
            Err(
                end @ Disconnect::Close {
                    after_output: true, ..
                },
            ) => {
                return unconstrained(future).now_or_never().map(Some).ok_or(end);
            }
            Err(end) => return Err(end),
        }
    }
    Ok(None)
}

/// The metric labels of a failed handshake.
fn classify(disconnect: Disconnect) -> HandshakeResult {
    let code = match disconnect {
        Disconnect::ByPeer(_) | Disconnect::Dropped(DropReason::ConnectionLost) => {
            return HandshakeResult::DISCONNECTED;
        }
        // Eviction picks the heaviest address, so a flood must not count as the host's failure.
        Disconnect::Dropped(DropReason::Evicted) => return HandshakeResult::LIMITED,
        Disconnect::Dropped(_) => return HandshakeResult::TIMEOUT,
        Disconnect::Close { code, .. } => code,
    };
    let results = [
        (Close::NotAReader, HandshakeResult::UNAUTHORIZED),
        (Close::NoHello, HandshakeResult::TIMEOUT),
        (Close::ShuttingDown, HandshakeResult::SHUTDOWN),
        (Close::TryAgainLater, HandshakeResult::UNAVAILABLE),
        (Close::InternalError, HandshakeResult::INTERNAL_ERROR),
    ];
    let result = results.into_iter().find(|(close, _)| close.code() == code);
    result.map_or(HandshakeResult::BAD_REQUEST, |(_, result)| result)
}
