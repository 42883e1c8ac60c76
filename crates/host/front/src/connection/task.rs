//! A socket's lifecycle: handshake, forwarding and close.

use super::{closing, forward, handshake};
use crate::connection::peer::{Disconnect, Peer};
use crate::http::server::{PeerRequest, Upgrade};
use crate::inbox::CloseCommand;
use crate::routing::Route;
use crate::shared::{Phase, Shared};
use crate::websocket::compression::Compressor;
use link::ToWorker;
use minca_sync::close::Close;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

/// Serves one socket from the `101` until it closes.
pub(crate) async fn serve<S>(upgrade: Upgrade<S>, request: PeerRequest, shared: Arc<Shared>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut peer = Peer::new(
        Arc::clone(&shared),
        upgrade.permit,
        upgrade.io,
        upgrade.unread,
    );
    if request.is_compressed {
        let threads = Arc::clone(&shared.compression_threads);
        let compressor = Compressor::new(peer.permit.compression_turns(), threads);
        peer.socket.enable_compression(compressor);
    }
    tokio::select! {
        () = run(&mut peer, request.target) => {}
        () = shared.reached(Phase::Stopped) => {}
    }
}

async fn run<S>(peer: &mut Peer<S>, target: String)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // The worker is notified when the route is dropped, so keep it until the socket has closed.
    let route = Box::pin(handshake::run(peer, target)).await;
    let end = match &route {
        Ok(route) => serve_admitted(peer, route).await,
        Err(end) => *end,
    };
    tracing::debug!(reason = ?end, "closing a socket");
    let _gauge = peer.shared.metrics.socket_in("closing");
    Box::pin(closing::close(peer, end)).await;
}

async fn serve_admitted<S>(peer: &mut Peer<S>, route: &Route) -> Disconnect
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let _gauge = peer.shared.metrics.socket_in("open");
    if peer.shared.phase() >= Phase::Draining {
        // The welcome still goes out, which resets the client's redial backoff.
        peer.permit
            .inbox
            .close(CloseCommand::AfterOutput(Close::ShuttingDown.code()));
    }
    let end = forward::run(peer, route).await;
    let closed_with =
        |close: Close| matches!(end, Disconnect::Close { code, .. } if code == close.code());
    if closed_with(Close::ShuttingDown) || closed_with(Close::InternalError) {
        peer.permit.allow_redial();
    } else if closed_with(Close::TooBig) {
        let connection = route.id();
        let report = route.link().send(ToWorker::Oversized { connection });
        let _ = Box::pin(timeout(peer.shared.timeouts.grace, report)).await;
    }
    end
}
