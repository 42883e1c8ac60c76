//! The worker's side: accepts front-ends and attaches them to the multiplexer.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAM_WINDOW,
    VERSIONS, advertise, check_versions, check_worker, root_cause,
};
use crate::multiplexer::Session;
use crate::proto::pb;
use crate::proto::pb::link_server::{Link, LinkServer};
use crate::{Credentials, Multiplexer};

/// Maximum concurrent TLS handshakes. Beyond it the oldest is dropped, so that idle callers cannot
/// lock out a front-end.
pub(super) const MAX_HANDSHAKES: usize = 64;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves front-ends until `shutdown`, then waits up to 5 s for them to receive all queued
/// messages. Dropping the future disconnects them immediately. Sessions meant for a worker other
/// than `worker_id` are rejected. Each new connection calls `credentials`.
pub fn serve(
    listener: TcpListener,
    worker_id: &[u8],
    credentials: impl Fn() -> Credentials + Send + 'static,
    multiplexer: Multiplexer,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    let worker_id = worker_id.to_vec();
    Box::pin(async move {
        let mut handshakes = JoinSet::new();
        let mut sessions = JoinSet::new();
        let mut pending = VecDeque::<AbortHandle>::new();

        loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                Some(_) = sessions.join_next() => {}
                Some(handshake) = handshakes.join_next() => match handshake {
                    Ok(Ok(stream)) => {
                        let id = worker_id.clone();
                        sessions.spawn(run(stream, id, multiplexer.clone(), shutdown.clone()));
                    }
                    // Not a warning, because unauthenticated callers could flood the log.
                    Ok(Err(error)) => tracing::debug!(%error, "link handshake failed"),
                    Err(_aborted) => {}
                },
                stream = accept(&listener) => {
                    pending.retain(|handshake| !handshake.is_finished());
                    if pending.len() >= MAX_HANDSHAKES && let Some(oldest) = pending.pop_front() {
                        oldest.abort();
                    }
                    let handshake = timeout(CONNECT_TIMEOUT, credentials().accept(stream));
                    pending.push_back(handshakes.spawn(async { handshake.await? }));
                }
            }
        }

        drop((listener, handshakes));
        let drained = async { while sessions.join_next().await.is_some() {} };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("timed out delivering the last messages to a front-end");
        }
    })
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a link connection; retrying"),
        }
        sleep(ACCEPT_RETRY_DELAY).await;
    }
}

/// Serves the single session of an authenticated connection.
async fn run(
    stream: TlsStream<TcpStream>,
    worker_id: Vec<u8>,
    multiplexer: Multiplexer,
    shutdown: CancellationToken,
) {
    let to_worker = multiplexer.worker_channel().clone();
    let (opened, mut calls) = mpsc::channel(1);
    let service = TowerToHyperService::new(LinkServer::new(Service {
        worker_id,
        multiplexer,
        opened,
    }));
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(1)
        .serve_connection(TokioIo::new(stream), service);

    let receive = async {
        let Ok(Some((session, mut incoming))) = timeout(CONNECT_TIMEOUT, calls.recv()).await else {
            return Ok(());
        };
        // The front-end ends its stream after reading the end of ours. Closing the socket any
        // earlier could reset the connection and lose the last messages.
        let forward = async {
            while let Some(message) = incoming.message().await? {
                match (message.into_frame(), to_worker.reserve().await) {
                    (Some(frame), Ok(permit)) => session.receive(frame, permit),
                    (None, _) => tracing::debug!("ignoring an unknown link message"),
                    (_, Err(_)) => session.drain(),
                }
            }
            Ok::<_, Status>(())
        };

        tokio::pin!(forward);
        tokio::select! {
            result = &mut forward => return result,
            () = shutdown.cancelled() => session.drain(),
        }
        forward.await
    };

    let result = tokio::select! {
        result = connection => result.map_err(|error| root_cause(&error)),
        result = receive => result.map_err(|error| root_cause(&error)),
    };
    if let Err(error) = result
        && !shutdown.is_cancelled()
    {
        tracing::warn!(error, "lost the link to a front-end");
    }
}

struct Service {
    worker_id: Vec<u8>,
    multiplexer: Multiplexer,
    opened: mpsc::Sender<(Session, Streaming<pb::ToWorker>)>,
}

#[tonic::async_trait]
impl Link for Service {
    type SessionStream = BoxStream<'static, Result<pb::ToFront, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<pb::ToWorker>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        check_versions(request.metadata())?;
        check_worker(&self.worker_id, request.metadata())?;
        let (session, frames) = self.multiplexer.open(true);
        self.opened
            .try_send((session, request.into_inner()))
            .map_err(|_| Status::unavailable("the connection is closing"))?;
        // Tonic batches the frames that are ready into one write.
        let mut response = Response::new(frames.map(pb::ToFront::from).map(Ok).boxed());
        advertise(VERSIONS, response.metadata_mut());
        Ok(response)
    }
}
