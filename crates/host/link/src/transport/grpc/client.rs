//! The front-end's side: opens a session with one worker.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryFutureExt, stream};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use super::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAM_WINDOW,
    VERSIONS, advertise, check_versions, root_cause, set_worker,
};
use crate::channel::stream_channel;
use crate::proto::pb;
use crate::proto::pb::link_client::LinkClient;
use crate::queue::{Frame, QUANTUM, Reassembler, SendQueue};
use crate::{
    ConnectionId, Credentials, End, FrontEnd, LINK_QUEUE, LinkEvent, LinkSender, MAX_MESSAGE_BYTES,
    ToFront, ToWorker,
};

/// Frames buffered between the session's task and its consumers, in each direction.
const BUFFERED_FRAMES: usize = 32;
/// Senders wait while this many messages are queued. The front-end's budget bounds their bytes.
const MAX_QUEUED_MESSAGES: usize = 1 << 16;
/// A closed connection no longer counts against the front-end's memory budget. If the queue exceeds
/// this many bytes when a connection closes, its unsent (and therefore unacknowledged) messages are
/// dropped.
const MAX_BYTES_AFTER_CLOSE: usize = 2 * MAX_MESSAGE_BYTES;

/// A session could not be opened.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot connect to the worker: {0}; check that its advertised address is reachable and that it has the same host key or link CA"
)]
pub struct ConnectError(String);

fn connect_error(error: impl Error) -> ConnectError {
    ConnectError(root_cause(&error))
}

/// Opens a session with the worker at `address` (`host:port`). The session ends if the worker is
/// unresponsive for 5 s. Reconnecting is up to the caller.
///
/// # Errors
/// If the worker does not respond within 3 s, authentication fails in either direction, its id is
/// not `worker_id`, or there is no common protocol version.
pub fn connect<'a>(
    address: &'a str,
    worker_id: &'a [u8],
    credentials: &'a Credentials,
) -> BoxFuture<'a, Result<FrontEnd, ConnectError>> {
    Box::pin(open_session(address, worker_id, credentials))
}

async fn open_session(
    address: &str,
    worker_id: &[u8],
    credentials: &Credentials,
) -> Result<FrontEnd, ConnectError> {
    let (to_network, requests) = stream_channel(BUFFERED_FRAMES);
    let mut request = Request::new(requests);
    advertise(VERSIONS, request.metadata_mut());
    set_worker(worker_id, request.metadata_mut());
    let open = Box::pin(async {
        let mut client = dial(address, credentials).await?;
        let response = client.session(request).await.map_err(connect_error)?;
        check_versions(response.metadata()).map_err(connect_error)?;
        Ok((client, response.into_inner()))
    });
    let (client, responses) = tokio::time::timeout(CONNECT_TIMEOUT, open)
        .await
        .map_err(connect_error)??;

    let (sender, messages) = mpsc::channel(LINK_QUEUE);
    let (to_front, frames) = stream_channel(BUFFERED_FRAMES);
    tokio::spawn(async move {
        let _client = client;
        let mut reading = std::pin::pin!(read(responses, &to_front));
        tokio::select! {
            result = &mut reading => if let Err(error) = result {
                tracing::warn!(error = root_cause(&error), "lost the link to a worker");
            },
            // The worker disconnects once it has read everything.
            () = write(messages, to_network, to_front.closed()) => drop(reading.await),
        }
    });

    let admissions = Arc::new(Mutex::new(Admissions::default()));
    let shared = Arc::clone(&admissions);
    let sender = LinkSender::new(sender, move |message, permit| {
        if let Some(message) = shared.lock().outgoing(message) {
            permit.send(message);
        }
    });
    let incoming = frames.flat_map(move |frame| {
        let events = admissions.lock().incoming(frame);
        stream::iter(events.into_iter().flatten())
    });
    Ok(End::with_events(sender, incoming))
}

pub(super) async fn dial(
    address: &str,
    credentials: &Credentials,
) -> Result<LinkClient<Channel>, ConnectError> {
    let address = address.to_owned();
    let credentials = credentials.clone();
    let connector = tower::service_fn(move |_| {
        credentials
            .clone()
            .connect(address.clone())
            .map_ok(TokioIo::new)
    });
    // The connector chooses the address and adds TLS, so the URL is a placeholder.
    Endpoint::from_static("http://worker")
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .connect_with_connector(connector)
        .await
        .map(LinkClient::new)
        .map_err(connect_error)
}

async fn read(
    mut responses: Streaming<pb::ToFront>,
    to_front: &mpsc::Sender<Frame<ToFront>>,
) -> Result<(), Status> {
    while let Some(message) = responses.message().await? {
        match message.into_frame() {
            Some(frame) => drop(to_front.send(frame).await),
            None => tracing::debug!("ignoring an unknown link message"),
        }
    }
    Ok(())
}

/// Sends queued messages. Returns once the front-end has dropped its receiver or all of its
/// senders, and the queue is empty.
async fn write(
    mut messages: mpsc::Receiver<ToWorker>,
    to_network: mpsc::Sender<pb::ToWorker>,
    receiver_dropped: impl Future<Output = ()>,
) {
    tokio::pin!(receiver_dropped);
    let mut queue = SendQueue::new();
    let mut is_open = true;
    while is_open || queue.len() > 0 {
        tokio::select! {
            () = &mut receiver_dropped, if !messages.is_closed() => messages.close(),
            message = messages.recv(), if is_open && queue.len() < MAX_QUEUED_MESSAGES => {
                let Some(mut message) = message else {
                    is_open = false;
                    continue;
                };
                let id = *message.id_mut();
                let is_close = matches!(message, ToWorker::Closed { .. });
                if is_close && queue.bytes() > MAX_BYTES_AFTER_CLOSE {
                    queue.discard(id);
                }
                queue.push(id, message);
            }
            permit = to_network.reserve(), if queue.len() > 0 => match (permit, queue.pop(QUANTUM)) {
                (Ok(permit), Some(frame)) => permit.send(frame.into()),
                // The stream has ended, and the reader reports why.
                _ => std::future::pending().await,
            },
        }
    }
}

/// Gives each admission its own id on the wire, so that replies still in flight cannot reach a
/// later admission of the same socket.
#[derive(Default)]
struct Admissions {
    wire_ids: HashMap<u64, u64>,
    by_wire_id: HashMap<u64, (u64, Reassembler)>,
    last_id: u64,
}

impl Admissions {
    fn outgoing(&mut self, mut message: ToWorker) -> Option<ToWorker> {
        let id = *message.id_mut();
        *message.id_mut() = match message {
            ToWorker::Lookup { .. } => id,
            ToWorker::Admit { .. } | ToWorker::Watch { .. } => {
                *self.wire_ids.entry(id).or_insert_with(|| {
                    self.last_id += 1;
                    self.by_wire_id
                        .insert(self.last_id, (id, Reassembler::default()));
                    self.last_id
                })
            }
            ToWorker::Closed { .. } => {
                let wire_id = self.wire_ids.remove(&id)?;
                self.by_wire_id.remove(&wire_id);
                wire_id
            }
            _ => *self.wire_ids.get(&id)?,
        };
        Some(message)
    }

    /// The change of the reserved memory that `frame` causes, and the message that it completes.
    fn incoming(&mut self, mut frame: Frame<ToFront>) -> [Option<LinkEvent<ToFront>>; 2] {
        if let ToFront::ReadPolicy { .. } = frame.message {
            return [None, Some(LinkEvent::Message(frame.message))];
        }
        let Some((id, reassembler)) = self.by_wire_id.get_mut(frame.message.id_mut()) else {
            return [None, None];
        };
        *frame.message.id_mut() = *id;

        let was_reserved = reassembler.reserved_bytes();
        if let ToFront::Close { .. } = frame.message {
            // A worker that evicts a connection discards the remaining fragments.
            *reassembler = Reassembler::default();
        }
        let message = reassembler.push(frame);

        let bytes = reassembler.reserved_bytes();
        let connection = ConnectionId(*id);
        let change = (bytes != was_reserved).then_some(LinkEvent::Reserved { connection, bytes });
        [change, message.map(LinkEvent::Message)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_message_is_reported_until_it_completes_or_its_connection_closes() {
        let connection = ConnectionId(7);
        let mut admissions = Admissions::default();
        admissions.by_wire_id.insert(7, (7, Reassembler::default()));
        let mut receive = |message, remaining| admissions.incoming(Frame { message, remaining });
        let send = |length| ToFront::Send {
            connection,
            bytes: vec![0; length].into(),
        };
        let reserved = |bytes| Some(LinkEvent::Reserved { connection, bytes });

        assert_eq!(receive(send(10), 90), [reserved(100), None]);
        assert_eq!(receive(send(10), 80), [None, None]);
        let whole = Some(LinkEvent::Message(send(100)));
        assert_eq!(receive(send(80), 0), [reserved(0), whole]);

        assert_eq!(receive(send(10), 90), [reserved(100), None]);
        let close = ToFront::Close {
            connection,
            code: 1013,
        };
        let closed = Some(LinkEvent::Message(close.clone()));
        assert_eq!(receive(close, 0), [reserved(0), closed]);
    }
}
