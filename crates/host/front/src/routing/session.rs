//! One link session and the sockets routed over it. Dispatching never waits for a socket.

use crate::inbox::{CloseCommand, Inbox};
use link::{ConnectionId, LinkSender, ToFront, ToWorker, TrySendError};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(super) struct Session {
    link: LinkSender<ToWorker>,
    table: Mutex<RouteTable>,
}

#[derive(Default)]
struct RouteTable {
    last_id: u64,
    is_closed: bool,
    /// Requests awaiting a reply. Removing one makes its handshake retry.
    pending: HashMap<ConnectionId, PendingRequest>,
    admitted: HashMap<ConnectionId, (ContentId, Arc<Inbox>)>,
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
    /// Every `Admit` must be followed by one `Closed`.
    has_sent_admit: bool,
}

impl Session {
    pub(super) fn new(link: LinkSender<ToWorker>) -> Self {
        Self {
            link,
            table: Mutex::default(),
        }
    }

    /// Adds a pending request, unless the session has ended.
    pub(super) fn register(
        self: Arc<Self>,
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
            session: self,
            id,
            has_sent_admit: false,
        };
        Some((route, receiver))
    }

    pub(super) fn dispatch(&self, message: ToFront) {
        let id = match &message {
            ToFront::ReadPolicy { request, .. } => ConnectionId(*request),
            ToFront::Admitted { connection }
            | ToFront::Refused { connection, .. }
            | ToFront::Limited { connection }
            | ToFront::NotOwner { connection }
            | ToFront::Send { connection, .. }
            | ToFront::SendPriority { connection, .. }
            | ToFront::Credit { connection, .. }
            | ToFront::Throttled { connection, .. }
            | ToFront::Payer { connection, .. }
            | ToFront::Close { connection, .. } => *connection,
        };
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

    /// For each space that now has another owner, drops its pending requests so that their
    /// handshakes retry, and detaches its sockets.
    pub(super) fn detach(&self, has_moved: impl Fn(&ContentId) -> bool) {
        let mut table = self.table.lock();
        table
            .pending
            .retain(|_, request| !has_moved(&request.space));
        for (space, inbox) in table.admitted.values() {
            if has_moved(space) {
                inbox.detach();
            }
        }
    }

    /// Drops all pending requests so that their handshakes retry, and closes all sockets after
    /// their queued output.
    pub(super) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        table.pending.clear();
        for (_, inbox) in table.admitted.values() {
            inbox.close(CloseCommand::AfterOutput(Close::InternalError.code()));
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
        ToFront::Credit { bytes, .. } => inbox.add_credit(bytes as usize),
        ToFront::Throttled { is_throttled, .. } => inbox.set_throttled(is_throttled),
        ToFront::Payer { payer, .. } => inbox.set_payer(payer),
        ToFront::Close { code, .. } => inbox.close(CloseCommand::AfterOutput(code)),
        ToFront::ReadPolicy { .. }
        | ToFront::Admitted { .. }
        | ToFront::Refused { .. }
        | ToFront::Limited { .. }
        | ToFront::NotOwner { .. } => {}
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
        self.has_sent_admit = matches!(message, ToWorker::Admit { .. });
        slot.send(message);
        reply.await.ok()
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        let connection = self.id;
        let mut table = self.session.table.lock();
        table.pending.remove(&connection);
        table.admitted.remove(&connection);
        drop(table);
        if self.has_sent_admit
            && let Err(TrySendError::Full(closed)) =
                self.link().try_send(ToWorker::Closed { connection })
        {
            // The number of these tasks is bounded, because new admissions queue behind them.
            let link = self.link().clone();
            tokio::spawn(async move { link.send(closed).await });
        }
    }
}
