//! [`Visit`], which runs a session with one host until a condition holds or the host fails.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use minca_record::did::Did;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::close::Close;
use tokio::time::Instant;

use super::refusals::RestoreWait;
use super::session::{Disconnection, HOSTING_TIMEOUT, Session, SessionEvent};
use super::transfers::Transfers;
use super::warnings::offline_error;
use crate::account::Claim;
use crate::model::alarm::Alarm;
use crate::network::connection::reconnect::DisconnectReason;
use crate::network::connection::{
    ConnectError, Connection, ConnectionError, DialError, working_addresses,
};
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::reports::{ClientError, Notice, Result};

/// Whether a host is expected to know a space already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PassAge {
    /// A host that does not serve the space is not asked again.
    Established,
    /// The space's pass is new, so a host that does not serve the space is asked again for a while.
    New,
}

/// What a call does while a host is restoring the space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuringRestore {
    /// It waits within its timeout, because it needs all versions.
    Wait,
    /// It ends once it has exchanged what the host has so far.
    Proceed,
}

/// The decision of a step in [`Visit::run`].
pub(crate) enum Step<T> {
    Done(T),
    /// The step runs again after the session's next event, or at this time.
    Wait(Option<Instant>),
}

/// One call's exchange with one host. Its connection is new, because an existing one counts as
/// level while a write is unread, as after a suspend (decision 0052).
pub(crate) struct Visit<'a> {
    transfers: &'a Transfers,
    replica: &'a Claim,
    session: Session,
    alarm: Alarm,
    /// The node of the first connection. The URL may have no pin.
    node: Option<Did>,
    /// `None` if the call fails at once while the host admits nobody.
    restore_wait: Option<RestoreWait>,
    pass_age: PassAge,
    /// When a host that is expected back ended the connection.
    interrupted_at: Option<Instant>,
}

impl<'a> Visit<'a> {
    pub(crate) fn new(
        transfers: &'a Transfers,
        replica: &'a Claim,
        url: &str,
        pass_age: PassAge,
    ) -> Visit<'a> {
        let mut session = Session::new(vec![url.to_owned()]);
        if pass_age == PassAge::New {
            session.expect_admission(HOSTING_TIMEOUT.min(transfers.timeout()));
        }
        Visit {
            transfers,
            replica,
            session,
            alarm: Alarm::default(),
            node: None,
            restore_wait: Some(RestoreWait::start(transfers.timeout())),
            pass_age,
            interrupted_at: None,
        }
    }

    /// Calls `step` before each of the session's events, until it is done. An error of `step` keeps
    /// the connection.
    ///
    /// A lost connection is an error, unless it has made progress or the host is restarting. `step`
    /// then continues on a new connection, and must not rely on what it has sent or learned on the
    /// old one.
    pub(crate) async fn run<T>(
        &mut self,
        mut step: impl FnMut(&mut Session, &mut Replica) -> Result<Step<T>>,
    ) -> Result<T> {
        loop {
            let replica = self.replica;
            let polled = poll_fn(|context| {
                match replica.write(|replica| self.poll(context, replica, &mut step)) {
                    Ok(polled) => polled.map(Ok),
                    Err(error) => Poll::Ready(Err(error)),
                }
            });
            let lost = match polled.await? {
                Ok(value) => return Ok(value),
                Err(lost) => lost,
            };
            let wait = self.restore_wait.as_ref();
            if let Some(delay) = wait.and_then(|wait| wait.next_delay(&lost.error)) {
                self.session.retry_in(delay);
            } else if !self.outlasts(&lost) {
                return Err(Box::pin(self.explain(lost)).await);
            }
        }
    }

    /// Returns whether to dial again. After an interruption, the host gets the timeout to return.
    fn outlasts(&mut self, lost: &Disconnection) -> bool {
        let now = Instant::now();
        let reason = lost.error.disconnect_reason();
        let is_restart = reason == Some(DisconnectReason::Closed(Close::ShuttingDown.code()));
        let is_down = matches!(lost.error, ClientError::Connect(_))
            && matches!(
                reason,
                Some(
                    DisconnectReason::Lost
                        | DisconnectReason::UpgradeRejected {
                            status: 502..=504,
                            ..
                        }
                )
            );
        if lost.should_redial {
            self.interrupted_at = Some(now);
        } else if is_restart {
            self.interrupted_at.get_or_insert(now);
        } else if !is_down {
            return false;
        }
        self.interrupted_at
            .is_some_and(|at| now - at + lost.retry_in <= self.transfers.timeout())
    }

    /// Runs the session until its status satisfies `is_done`, and fails if that makes no progress
    /// for the timeout.
    pub(crate) async fn until(&mut self, is_done: fn(SyncStatus) -> bool) -> Result<()> {
        self.until_replica(|session, replica| session.status(replica).is_some_and(is_done))
            .await
    }

    /// Runs the session until both sides have all versions.
    pub(crate) async fn until_level(&mut self) -> Result<()> {
        self.until(|status| status == SyncStatus::Level).await
    }

    /// Like [`until_level`](Visit::until_level), for the versions that a restoring host has loaded
    /// so far. Unless the space's pass is new, this does not wait for admission either.
    pub(crate) async fn until_level_so_far(&mut self) -> Result<()> {
        if self.pass_age == PassAge::Established {
            self.restore_wait = None;
        }
        self.until_replica(|session, replica| {
            session.status_so_far(replica) == Some(SyncStatus::Level)
        })
        .await
    }

    /// Like [`until`](Visit::until), for any condition.
    pub(crate) async fn until_replica(
        &mut self,
        mut is_done: impl FnMut(&mut Session, &mut Replica) -> bool,
    ) -> Result<()> {
        let timeout = self.transfers.timeout();
        let started_at = Instant::now();
        self.run(|session, replica| {
            session.send_changes(replica)?;
            if is_done(session, replica) {
                return Ok(Step::Done(()));
            }
            let progress_at = session
                .connection()
                .map(|connection| connection.progress_at().max(started_at));
            match progress_at.and_then(|time| time.checked_add(timeout)) {
                Some(deadline) if deadline <= Instant::now() => {
                    Err(timed_out(session, replica, timeout))
                }
                deadline => Ok(Step::Wait(deadline)),
            }
        })
        .await
    }

    /// Connects unless that is done, and hands the connection to the caller.
    pub(crate) async fn into_connection(mut self) -> Result<Connection> {
        self.run(|session, _| {
            Ok(session
                .take_connection()
                .map_or(Step::Wait(None), Step::Done))
        })
        .await
    }

    /// Closes the connection, if there is one, and returns `result`.
    pub(crate) async fn close<T>(mut self, result: Result<T>) -> Result<T> {
        if let Some(connection) = self.session.take_connection() {
            if let Some(file) = self.transfers.spaces().folder().address_cache() {
                working_addresses::save(&file);
            }
            let node = connection.node();
            if result.as_ref().is_err_and(has_stalled)
                && let Ok(true) = self
                    .replica
                    .read(|replica| lacks_access_changes(replica, &node))
            {
                let cause = Notice::Failed(ClientError::AccessChangesRefused);
                self.transfers.spaces().notify(cause);
            }
            self.replica.disconnect();
            Box::pin(connection.close_socket()).await;
        }
        result
    }

    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        replica: &mut Replica,
        step: &mut impl FnMut(&mut Session, &mut Replica) -> Result<Step<T>>,
    ) -> Result<Poll<Result<T, Disconnection>>> {
        self.transfers.spaces().replace_reused_key(replica)?;
        self.check_node()?;
        let wake_at = match step(&mut self.session, replica)? {
            Step::Done(value) => return Ok(Poll::Ready(Ok(value))),
            Step::Wait(time) => time,
        };
        let is_due = wake_at.is_some_and(|time| self.alarm.poll_until(context, time).is_ready());
        match self
            .transfers
            .poll_session(context, &mut self.session, replica)?
        {
            Poll::Ready(SessionEvent::Disconnected(lost)) => return Ok(Poll::Ready(Err(lost))),
            Poll::Pending if !is_due => {}
            // The app's calls get the replica between two events.
            _ => context.waker().wake_by_ref(),
        }
        Ok(Poll::Pending)
    }

    /// Fails if a redial has reached another node, whose answers say nothing about the first.
    fn check_node(&mut self) -> Result<()> {
        let Some(found) = self
            .session
            .connection()
            .map(|connection| connection.node())
        else {
            return Ok(());
        };
        let pin = *self.node.get_or_insert(found);
        if found == pin {
            return Ok(());
        }

        let mismatch = DialError::PinMismatch {
            pin: Box::new(pin),
            found: Box::new(found),
        };
        Err(ConnectError::from(mismatch).into())
    }

    /// A host that retains a space's records without serving them states their deletion date.
    async fn explain(&mut self, lost: Disconnection) -> ClientError {
        let space = self.replica.id();
        if matches!(lost.error, ClientError::Sync { .. })
            && lost.error.is_not_served()
            && let Some(stated) = offline_error(&lost.url, space).await
        {
            return self
                .transfers
                .warnings()
                .explain_denial(&lost.url, space, stated);
        }
        lost.error
    }
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        if self.session.connection().is_some() {
            self.replica.disconnect();
        }
    }
}

/// Returns whether a host has greeted this device, and then taken nothing more. The reconciliation
/// of a collection in which it discards versions may never end.
fn has_stalled(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Sync {
            source: ConnectionError::TimedOut {
                status: SyncStatus::InProgress | SyncStatus::Unacknowledged(_),
                ..
            },
            ..
        }
    )
}

/// Returns whether `node` has yet to confirm a standing access change of this device.
fn lacks_access_changes(replica: &Replica, node: &Did) -> bool {
    let store = replica.store();
    ACCESS_COLLECTIONS
        .iter()
        .flat_map(|name| store.confirmations().versions_not_at(node, name))
        .filter_map(|id| store.get(&id))
        .any(|change| replica.stands(&change))
}

/// Returns the error for a session that has made no progress for `elapsed`.
pub(crate) fn timed_out(
    session: &mut Session,
    replica: &Replica,
    elapsed: Duration,
) -> ClientError {
    let status = session.status(replica).unwrap_or(SyncStatus::NoHello);
    let node = session.connection().map(|connection| connection.node());
    ClientError::Sync {
        unacknowledged: node.map_or(0, |node| replica.sync().unacknowledged_count(&node)),
        source: ConnectionError::TimedOut { elapsed, status },
    }
}
