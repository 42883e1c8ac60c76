//! A socket the space admitted: its messages go to the worker, the worker's to it.

use crate::frame::Incoming;
use crate::mailbox::Order;
use crate::peer::{End, Peer, Turn};
use crate::routing::Route;
use bytes::Bytes;
use link::{CREDIT_BATCH, INBOUND_WINDOW, OUTBOUND_WINDOW, ToWorker, Window};
use minca_sync::close::Close;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// Carries messages both ways until the socket ends.
///
/// Reads at most one message ahead of what the worker has room for, and none while more
/// waits to be sent to the peer than its window (04 §7.2).
pub(crate) async fn carry<S>(peer: &mut Peer<S>, route: &Route) -> End
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (connection, link) = (route.id(), route.link());
    let mut window = Window::new(INBOUND_WINDOW);
    let mut ahead: Option<Bytes> = None;
    while !peer.place.mailbox.is_detached() {
        window.returned(peer.place.mailbox.take_returned());
        let reading = ahead.is_none() && peer.place.mailbox.waiting() <= OUTBOUND_WINDOW;
        let held = window.outstanding() + ahead.as_ref().map_or(0, Bytes::len);
        let may_go = ahead
            .as_ref()
            .is_some_and(|message| window.may_send(message.len()));
        let has_room = peer.room >= CREDIT_BATCH;
        let wanted = (may_go || has_room).then_some(link);
        match peer.turn(reading, held, wanted, None).await {
            Err(end) => return end,
            Ok(Turn::Woken) => {}
            Ok(Turn::LinkDown) => break,
            Ok(Turn::Message(Incoming::Binary(message))) => {
                let metrics = &peer.shared.metrics;
                metrics.messages.with_label_values(&["binary"]).inc();
                metrics.bytes_in.inc_by(message.len() as u64);
                ahead = Some(message);
            }
            Ok(Turn::Message(_)) => {
                let metrics = &peer.shared.metrics;
                metrics.messages.with_label_values(&["text"]).inc();
            }
            Ok(Turn::Slot(slot)) if has_room => {
                let bytes = u32::try_from(peer.room).unwrap_or(u32::MAX);
                peer.room -= bytes as usize;
                slot.send(ToWorker::Credit { connection, bytes });
            }
            Ok(Turn::Slot(slot)) => {
                if let Some(bytes) = ahead.take() {
                    window.sent(bytes.len());
                    slot.send(ToWorker::Message { connection, bytes });
                }
            }
        }
    }
    // The worker's last acknowledgements may still be in flight. It gets no further requests,
    // because it would answer them under access rules that the new owner may have changed.
    drop(ahead);
    let deadline = Instant::now() + peer.shared.waits.grace;
    loop {
        if let Err(end) = peer.turn(false, 0, None, Some(deadline)).await {
            return end;
        }
        if Instant::now() >= deadline {
            peer.place
                .mailbox
                .order(Order::CloseAfter(Close::ShuttingDown.code()));
        }
    }
}
