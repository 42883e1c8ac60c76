//! A socket's lifecycle: handshake, forwarding and close.

use super::attachment::Attachment;
use super::delivery::Delivery;
use super::{closing, file_close, handshake};
use crate::connection::peer::{Disconnect, Peer};
use crate::http::server::{PeerRequest, Upgrade};
use crate::inbox::CloseCommand;
use crate::shared::{Phase, Shared};
use crate::websocket::close_codes::REDIAL;
use crate::websocket::compression::Compressor;
use minca_sync::close::Close;
use std::sync::Arc;

/// Serves one socket from the `101` until it closes.
pub(crate) async fn serve(upgrade: Upgrade, request: PeerRequest, shared: Arc<Shared>) {
    let mut peer = Peer::new(
        Arc::clone(&shared),
        upgrade.permit,
        upgrade.io,
        upgrade.unread,
    );
    peer.kernel_buffers = upgrade.buffers;
    if request.is_compressed {
        let threads = Arc::clone(&shared.compression_threads);
        let compressor = Compressor::new(peer.permit.compression_turns(), threads);
        peer.socket.enable_compression(compressor);
    }
    tokio::select! {
        () = run(&mut peer, request) => {}
        () = shared.reached(Phase::Stopped) => {}
    }
}

async fn run(peer: &mut Peer, request: PeerRequest) {
    if request.is_address_check {
        // The check names no space. Closing at once keeps it out of the address's queue of
        // handshakes, and out of their metrics.
        let end = Disconnect::close(Close::MissingSpace);
        return closing::close_uncounted(peer, end, None).await;
    }

    let (applicant, route) = match Box::pin(handshake::run(peer, request.target)).await {
        Ok(admitted) => admitted,
        Err(end) => return close(peer, end, None).await,
    };
    peer.is_admitted = true;
    let mut attachment = Attachment::new(applicant, route, &peer.shared);
    let mut end = serve_admitted(peer, &mut attachment).await;
    // The worker is notified when the delivery is dropped, so keep it until the socket has closed.
    let mut delivery = Box::new(attachment.into_delivery(end, peer));
    if delivery.must_settle_file_requests(end) {
        let _gauge = peer.shared.metrics.socket_in("closing");
        let settled = Box::pin(file_close::settle_requests(peer, &mut delivery)).await;
        end = settled.err().unwrap_or(end);
    }
    close(peer, end, Some(&mut delivery)).await;
    let _gauge = peer.shared.metrics.socket_in("closing");
    Box::pin(delivery.run(peer)).await;
}

async fn close(peer: &mut Peer, end: Disconnect, delivery: Option<&mut Delivery>) {
    tracing::debug!(reason = ?end, "closing a socket");
    let _gauge = peer.shared.metrics.socket_in("closing");
    Box::pin(closing::close_with_delivery(peer, end, delivery)).await;
}

async fn serve_admitted(peer: &mut Peer, attachment: &mut Attachment) -> Disconnect {
    let _gauge = peer.shared.metrics.socket_in("open");
    if peer.shared.phase() >= Phase::Draining {
        // The welcome still goes out, which resets the client's redial backoff.
        peer.permit
            .inbox
            .close(CloseCommand::AfterOutput(Close::ShuttingDown.code()));
    }
    let end = attachment.run(peer).await;
    let closed_with = |sent: u16| matches!(end, Disconnect::Close { code, .. } if code == sent);
    let redial_codes = [
        Close::ShuttingDown.code(),
        Close::InternalError.code(),
        REDIAL,
    ];
    if redial_codes.into_iter().any(closed_with) {
        peer.permit.allow_redial();
    } else if closed_with(Close::TooBig.code()) {
        Box::pin(attachment.report_oversized(peer.shared.timeouts.grace)).await;
    }
    end
}
