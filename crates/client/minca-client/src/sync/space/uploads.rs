//! [`Uploads`], the files for whose [`Delivery`] to a certain host the app waits.

use std::time::Duration;

use minca_record::did::Did;
use minca_record::files::FileRef;
use tokio::time::Instant;

use super::delivery::Delivery;
use super::requests::Reply;
use crate::folder::entry::is_same_node;
use crate::network::connection::ConnectionError;
use crate::replica::Replica;
use crate::replica::protocol::{SyncStatus, TransferError};
use crate::reports::{ClientError, Result};
use crate::sync::sessions::Session;

/// The awaited uploads of one space.
#[derive(Default)]
pub(super) struct Uploads {
    requests: Vec<Request>,
}

struct Request {
    file: FileRef,
    host: String,
    reply: Reply,
    timeout: Duration,
    progress_at: Instant,
}

impl Uploads {
    /// Adds a request, which fails after `timeout` without progress.
    pub(super) fn push(&mut self, file: FileRef, host: String, timeout: Duration, reply: Reply) {
        self.requests.push(Request {
            file,
            host,
            reply,
            timeout,
            progress_at: Instant::now(),
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn restart_timeout(&mut self) {
        for request in &mut self.requests {
            request.progress_at = Instant::now();
        }
    }

    /// Answers the requests that have ended, and moves the session to a host that a request names.
    /// While the session `must_stay`, the requests for other hosts wait. Returns when the next poll
    /// is due.
    pub(super) fn poll(
        &mut self,
        session: &mut Session,
        mut delivery: Option<&mut Delivery>,
        replica: &mut Replica,
        must_stay: bool,
        now: Instant,
    ) -> Option<Instant> {
        // The files compete for one connection, so the transfer of any file counts as progress.
        // A new connection that has sent no file counts only for the requests that name its host.
        let url = session.url().map(str::to_owned);
        if let (Some(url), Some(connection)) = (url, session.connection()) {
            let has_served = replica.sync().counts(&connection.node()).served_bytes > 0;
            for request in &mut self.requests {
                if has_served || is_same_node(&url, &request.host) {
                    request.progress_at = request.progress_at.max(connection.transfer_at());
                }
            }
        }

        let mut may_move = !must_stay;
        for mut request in std::mem::take(&mut self.requests) {
            let is_at_host = session
                .url()
                .is_some_and(|url| is_same_node(url, &request.host));
            let mut status = SyncStatus::NoHello;
            let mut result = None;
            if let (true, Some(connection), Some(delivery)) =
                (is_at_host, session.connection(), &mut delivery)
            {
                status = replica.sync().status(&connection.node());
                if status.has_all_versions() {
                    result = request.check(connection.node(), delivery, replica, now);
                } else {
                    request.progress_at = request.progress_at.max(connection.progress_at());
                }
            } else if must_stay {
                request.progress_at = now;
            }
            match result {
                Some(result) => request.reply.finish(result),
                None if request.deadline().is_some_and(|time| time <= now) => {
                    let elapsed = request.timeout;
                    let source = ConnectionError::TimedOut { elapsed, status };
                    let unacknowledged = match status {
                        SyncStatus::Unacknowledged(count) => count,
                        _ => 0,
                    };
                    request.reply.finish(Err(ClientError::Sync {
                        unacknowledged,
                        source,
                    }));
                }
                None if request.reply.is_cancelled() => {}
                None => {
                    may_move &= !is_at_host;
                    self.requests.push(request);
                }
            }
        }
        let moves = self.requests.iter().filter(|_| may_move);
        let retries = moves.filter_map(|request| session.move_to(&request.host, replica));
        retries
            .chain(self.requests.iter().filter_map(Request::deadline))
            .min()
    }
}

impl Request {
    fn deadline(&self) -> Option<Instant> {
        self.progress_at.checked_add(self.timeout)
    }

    /// Returns the result, if the upload to the connected `node` has ended.
    fn check(
        &self,
        node: Did,
        delivery: &mut Delivery,
        replica: &Replica,
        now: Instant,
    ) -> Option<Result<()>> {
        let id = self.file.id;
        self.reply.report(replica.sync().chunks_served(&node, &id));
        if delivery.awaits(self.file) {
            None
        } else if replica.sync().files().is_damaged(&id) {
            Some(Err(ClientError::DamagedFile))
        } else if replica.files().standing_among(vec![id], true) != [self.file] {
            // An access change may have withdrawn the record, and the host then never fetches its
            // file.
            Some(Err(TransferError::Unreferenced.into()))
        } else if replica.sync().peer_has_file(&node, &id) {
            Some(Ok(()))
        } else {
            delivery.await_file(self.file, now);
            None
        }
    }
}
