//! The WebSocket closing handshake.

use crate::connection::delivery::Delivery;
use crate::connection::peer::{Disconnect, DropReason, Peer};
use crate::websocket::close_codes;
use crate::websocket::socket::MAX_READ;
use jobs::consume_budget_for;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Poll, ready};
use tokio::time::{Instant, timeout_at};

/// Closes the socket. It can still be evicted before its output is written.
pub(crate) async fn close(peer: &mut Peer, disconnect: Disconnect) {
    close_with_delivery(peer, disconnect, None).await;
}

/// Like [`close`]. If the host closes in good order or the connection is lost, `delivery` gets the
/// peer's unread writes.
pub(super) async fn close_with_delivery(
    peer: &mut Peer,
    disconnect: Disconnect,
    delivery: Option<&mut Delivery>,
) {
    let code = match disconnect {
        Disconnect::Dropped(_) => "dropped".to_owned(),
        Disconnect::ByPeer(_) => "client".to_owned(),
        Disconnect::Close { code, .. } => {
            close_codes::reason(code).map_or("other".to_owned(), |_| code.to_string())
        }
    };
    peer.permit
        .metrics()
        .closes
        .with_label_values(&[code])
        .inc();
    close_uncounted(peer, disconnect, delivery).await;
}

/// Like [`close_with_delivery`], for a socket that is no device's.
pub(super) async fn close_uncounted(
    peer: &mut Peer,
    disconnect: Disconnect,
    delivery: Option<&mut Delivery>,
) {
    let inbox = Arc::clone(&peer.permit.inbox);
    tokio::select! {
        () = Box::pin(exchange_close_frames(peer, disconnect, delivery)) => {}
        () = inbox.dropped() => {}
    }
}

/// Sends a close frame and awaits the peer's, or replies to the peer's. Each step has a timeout.
async fn exchange_close_frames(
    peer: &mut Peer,
    disconnect: Disconnect,
    delivery: Option<&mut Delivery>,
) {
    let awaits_reply = match disconnect {
        Disconnect::Dropped(reason) => {
            if reason == DropReason::ConnectionLost
                && let Some(delivery) = delivery
            {
                // A device that exits resets the connection, and its last writes may still be
                // unread.
                peer.stop_sending();
                let deadline = Instant::now() + peer.shared.timeouts.close;
                let _ = read_last_writes(peer, delivery, deadline, &mut None).await;
            }
            return;
        }
        Disconnect::ByPeer(code) => {
            peer.permit.inbox.discard_outgoing();
            peer.socket.discard_output();
            peer.socket.queue_close(code.map(|code| (code, "")));
            false
        }
        Disconnect::Close { code, after_output } => {
            let reason = close_codes::reason(code);
            if !after_output {
                peer.permit.inbox.discard_outgoing();
                peer.socket.discard_output();
            }
            peer.socket.queue_close(Some((code, reason.unwrap_or(""))));
            true
        }
    };

    let mut peer_has_closed = !awaits_reply;
    let close_timeout = peer.shared.timeouts.close;
    let (send_timeout, delivery) = match disconnect {
        Disconnect::Close {
            after_output: true, ..
        } => (peer.shared.timeouts.send, delivery),
        _ => (close_timeout, None),
    };
    let send_by = Instant::now() + send_timeout;
    let mut reply_by = None;

    if let Some(delivery) = delivery {
        match read_last_writes(peer, delivery, send_by, &mut reply_by).await {
            Err(Disconnect::Dropped(_)) => return,
            Err(Disconnect::ByPeer(_)) => peer_has_closed = true,
            Ok(()) | Err(Disconnect::Close { .. }) => {}
        }
    }

    // Discard further input. Closing with unread data sends a reset, which can overtake the close
    // frame.
    peer.socket.decoder.discard();
    peer.report_closing_memory();
    let sent = timeout_at(send_by, flush(peer, &mut peer_has_closed)).await;
    if !matches!(sent, Ok(Ok(()))) {
        return;
    }

    let reply_by = reply_by.unwrap_or_else(|| Instant::now() + close_timeout);
    let _ = timeout_at(reply_by, async {
        if peer.socket.has_decode_error() {
            // The peer's close frame cannot be parsed after a framing error, so half-close and wait
            // for EOF.
            poll_fn(|cx| peer.socket.poll_shutdown(cx)).await?;
        }
        while !peer_has_closed {
            peer_has_closed = poll_fn(|cx| peer.socket.poll_discard(cx)).await?;
            consume_budget_for(MAX_READ).await;
        }
        poll_fn(|cx| peer.socket.poll_shutdown(cx)).await
    })
    .await;
}

/// Writes queued output and passes input to `delivery`, until the delivery is full or a deadline
/// passes. Sets `reply_by`, the deadline for the peer's close frame, once the host has sent its
/// own.
async fn read_last_writes(
    peer: &mut Peer,
    delivery: &mut Delivery,
    send_by: Instant,
    reply_by: &mut Option<Instant>,
) -> Result<(), Disconnect> {
    loop {
        let now = Instant::now();
        if peer.socket.has_sent_close() {
            reply_by.get_or_insert(now + peer.shared.timeouts.close);
        }
        let deadline = reply_by.unwrap_or(send_by);
        if deadline <= now || !delivery.wants_input() {
            return Ok(());
        }
        delivery.read(peer, deadline).await?;
    }
}

/// Writes all queued output while discarding input.
async fn flush(peer: &mut Peer, peer_has_closed: &mut bool) -> io::Result<()> {
    while peer.socket.has_output() || peer.permit.inbox.unsent_bytes() > 0 {
        let socket = &mut peer.socket;
        let sent = poll_fn(|cx| {
            if let Poll::Ready(sent) = socket.poll_send(cx, &peer.permit.inbox) {
                return Poll::Ready(sent.map(Some));
            }
            if !socket.has_output() {
                // The flush has just completed.
                return Poll::Ready(Ok(None));
            }
            if *peer_has_closed {
                return Poll::Pending;
            }
            *peer_has_closed = ready!(socket.poll_discard(cx))?;
            Poll::Ready(Ok(None))
        })
        .await?;

        consume_budget_for(sent.map_or(MAX_READ, |sent| sent.bytes)).await;
        if let Some(bytes) = sent.and_then(|sent| sent.message) {
            peer.permit.inbox.record_written(bytes);
            peer.report_closing_memory();
        }
    }
    Ok(())
}
