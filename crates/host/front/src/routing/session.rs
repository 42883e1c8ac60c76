//! One link session and the sockets routed over it. Dispatching never waits for a socket.

use super::queue::AdmissionQueue;
use crate::inbox::{CloseCommand, Inbox};
use crate::metrics::FrontMetrics;
use link::{ConnectionId, LinkSender, Signal, ToFront, ToWorker, TrySendError};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) struct Session {
    link: LinkSender<ToWorker>,
    table: Mutex<RouteTable>,
    queue: AdmissionQueue,
}

#[derive(Default)]
struct RouteTable {
    last_id: u64,
    is_closed: bool,
    /// Requests awaiting a reply. Removing one makes its caller retry.
    pending: HashMap<ConnectionId, PendingRequest>,
    admitted: HashMap<ConnectionId, (ContentId, Arc<Inbox>)>,
}

impl RouteTable {
    fn stop_delivery(&mut self, id: ConnectionId) {
        if let Some((_, inbox)) = self.admitted.remove(&id) {
            inbox.set_arriving_bytes(0);
        }
    }
}

struct PendingRequest {
    space: ContentId,
    /// `None` for a lookup.
    inbox: Option<Arc<Inbox>>,
    reply: oneshot::Sender<ToFront>,
}

/// An entry in a session's route table, removed on drop. Every attempt has its own id, so a late
/// reply to an abandoned attempt cannot reach the socket.
pub(crate) struct Route {
    session: Arc<Session>,
    id: ConnectionId,
    /// Every `Admit` and `Watch` must be followed by one `Closed`.
    needs_close: bool,
}

impl Session {
    pub(super) fn new(link: LinkSender<ToWorker>, metrics: &FrontMetrics) -> Self {
        Self {
            link,
            table: Mutex::default(),
            queue: AdmissionQueue::new(metrics),
        }
    }

    pub(super) fn queue(&self) -> &AdmissionQueue {
        &self.queue
    }

    /// Adds a pending request, unless the session has ended.
    pub(super) fn register(
        self: &Arc<Self>,
        space: ContentId,
        inbox: Option<Arc<Inbox>>,
    ) -> Option<(Route, oneshot::Receiver<ToFront>)> {
        let mut table = self.table.lock();
        if table.is_closed {
            return None;
        }
        table.last_id += 1;
        let id = ConnectionId(table.last_id);
        let (reply, receiver) = oneshot::channel();
        let request = PendingRequest {
            space,
            inbox,
            reply,
        };
        table.pending.insert(id, request);
        drop(table);
        let route = Route {
            session: Arc::clone(self),
            id,
            needs_close: false,
        };
        Some((route, receiver))
    }

    pub(super) fn dispatch(&self, mut message: ToFront) {
        let id = ConnectionId(*message.id_mut());
        let mut table = self.table.lock();
        if let Some((_, inbox)) = table.admitted.get(&id) {
            deliver(inbox, message);
        } else if let ToFront::Payer { payer, .. } = message {
            if let Some(inbox) = table
                .pending
                .get(&id)
                .and_then(|pending| pending.inbox.as_ref())
            {
                inbox.set_payer(payer);
            }
        } else if let Some(request) = table.pending.remove(&id) {
            if let (ToFront::Admitted { .. }, Some(inbox)) = (&message, request.inbox) {
                table.admitted.insert(id, (request.space, inbox));
            }
            let _ = request.reply.send(message);
        }
    }

    /// Charges the memory that the link holds for a connection to its socket.
    pub(super) fn set_arriving_bytes(&self, id: ConnectionId, bytes: usize) {
        if let Some((_, inbox)) = self.table.lock().admitted.get(&id) {
            inbox.set_arriving_bytes(bytes);
        }
    }

    /// For each space that now has another owner, drops its pending requests so that their callers
    /// retry. Tells its sockets that this worker has until `deadline` to finish.
    pub(super) fn report_moves(&self, has_moved: impl Fn(&ContentId) -> bool, deadline: Instant) {
        let mut table = self.table.lock();
        table
            .pending
            .retain(|_, request| !has_moved(&request.space));
        for (space, inbox) in table.admitted.values() {
            if has_moved(space) {
                inbox.signal(Signal::Moved(deadline.into_std()));
            }
        }
    }

    /// Drops all pending requests so that their callers retry, and tells all sockets that their
    /// worker is lost.
    pub(super) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        table.pending.clear();
        for (_, inbox) in table.admitted.values() {
            inbox.signal(Signal::Lost);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.table.lock().admitted.is_empty()
    }
}

fn deliver(inbox: &Inbox, message: ToFront) {
    let has_priority = matches!(message, ToFront::SendPriority { .. });
    match message {
        ToFront::Send { bytes, .. } | ToFront::SendPriority { bytes, .. } => {
            if !inbox.send(bytes, has_priority) {
                tracing::error!("a worker exceeded a connection's flow-control window");
                inbox.close(CloseCommand::Immediate(Close::InternalError.code()));
            }
        }
        ToFront::Throttled { is_throttled, .. } => inbox.set_throttled(is_throttled),
        ToFront::Payer { payer, .. } => inbox.set_payer(payer),
        ToFront::Close { code, .. } => {
            // The command comes first, so that an open socket obeys it instead of seeking another
            // worker. The signal is for the writes that outlive the socket.
            inbox.close(CloseCommand::AfterOutput(code));
            inbox.signal(Signal::Lost);
        }
        message => {
            if let Some(signal) = Signal::from_message(message) {
                inbox.signal(signal);
            }
        }
    }
}

impl Route {
    /// The socket's id on this session.
    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    pub(crate) fn link(&self) -> &LinkSender<ToWorker> {
        &self.session.link
    }

    /// Drops the worker's further messages. The worker keeps the connection until the route is
    /// dropped.
    pub(crate) fn stop_delivery(&self) {
        self.session.table.lock().stop_delivery(self.id);
    }

    /// Sends `message` and awaits the reply. `None` if the session ends or the shard moves first.
    pub(super) async fn request(
        &mut self,
        message: ToWorker,
        mut reply: oneshot::Receiver<ToFront>,
    ) -> Option<ToFront> {
        let slot = tokio::select! {
            slot = self.session.link.reserve() => slot.ok()?,
            _ = &mut reply => return None,
        };
        self.needs_close = matches!(message, ToWorker::Admit { .. } | ToWorker::Watch { .. });
        slot.send(message);
        reply.await.ok()
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        let connection = self.id;
        let mut table = self.session.table.lock();
        table.pending.remove(&connection);
        table.stop_delivery(connection);
        drop(table);
        if self.needs_close
            && let Err(TrySendError::Full(closed)) =
                self.link().try_send(ToWorker::Closed { connection })
        {
            // The number of these tasks is bounded, because new admissions queue behind them.
            let link = self.link().clone();
            tokio::spawn(async move { link.send(closed).await });
        }
    }
}
