//! Forwards messages between an admitted socket and its worker.

use crate::connection::peer::{Disconnect, Event, Peer};
use crate::inbox::CloseCommand;
use crate::routing::Route;
use crate::websocket::frame::Incoming;
use bytes::Bytes;
use link::{CREDIT_BATCH, INBOUND_WINDOW, OUTBOUND_WINDOW, ToWorker, Window};
use minca_sync::close::Close;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// Runs until the socket must close.
///
/// Reads at most one message beyond the worker's credit, and none while queued output exceeds the
/// outbound window (04 §7.2).
pub(crate) async fn run<S>(peer: &mut Peer<S>, route: &Route) -> Disconnect
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let connection = route.id();
    let link = route.link();
    let mut window = Window::new(INBOUND_WINDOW);
    let mut read_ahead: Option<Bytes> = None;
    while !peer.permit.inbox.is_detached() {
        if let Some(payer) = peer.permit.inbox.take_payer() {
            peer.permit.set_payer(payer);
        }
        window.add_credit(peer.permit.inbox.take_credit());
        let reading = read_ahead.is_none() && peer.permit.inbox.unsent_bytes() <= OUTBOUND_WINDOW;
        let in_flight = window.outstanding() + read_ahead.as_ref().map_or(0, Bytes::len);
        let may_send = read_ahead
            .as_ref()
            .is_some_and(|message| window.may_send(message.len()));
        let owes_credit = peer.credit >= CREDIT_BATCH;
        let link_to_reserve = (may_send || owes_credit).then_some(link);
        match peer
            .next_event(reading, in_flight, link_to_reserve, None)
            .await
        {
            Err(end) => return end,
            Ok(Event::Woken) => {}
            Ok(Event::LinkDown) => break,
            Ok(Event::Message(Incoming::Binary(message))) => {
                let metrics = &peer.shared.metrics;
                metrics.messages.with_label_values(&["binary"]).inc();
                metrics.bytes_in.inc_by(message.len() as u64);
                read_ahead = Some(message);
            }
            Ok(Event::Message(_)) => {
                let metrics = &peer.shared.metrics;
                metrics.messages.with_label_values(&["text"]).inc();
            }
            Ok(Event::Slot(slot)) if owes_credit => {
                let bytes = u32::try_from(peer.credit).unwrap_or(u32::MAX);
                peer.credit -= bytes as usize;
                slot.send(ToWorker::Credit { connection, bytes });
            }
            Ok(Event::Slot(slot)) => {
                if let Some(bytes) = read_ahead.take() {
                    window.record_sent(bytes.len());
                    slot.send(ToWorker::Message { connection, bytes });
                }
            }
        }
    }
    // The worker's last acknowledgements may still be in flight. It gets no further requests,
    // because it would answer them under access rules that the new owner may have changed.
    drop(read_ahead);
    let deadline = Instant::now() + peer.shared.timeouts.grace;
    loop {
        if let Err(end) = peer.next_event(false, 0, None, Some(deadline)).await {
            return end;
        }
        if Instant::now() >= deadline {
            peer.permit
                .inbox
                .close(CloseCommand::AfterOutput(Close::ShuttingDown.code()));
        }
    }
}
