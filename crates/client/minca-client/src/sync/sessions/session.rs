//! [`Session`], which keeps one replica connected to one of its hosts (04 §8).

use std::fmt;
use std::ops::Range;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use minca_record::version::Version;
use tokio::time::Instant;

use super::refusals::explain_refusal;
use super::wake::WakeCheck;
use crate::folder::entry::is_same_node;
use crate::model::alarm::Alarm;
use crate::network::connection::reconnect::{DisconnectReason, ReconnectBackoff};
use crate::network::connection::{Connection, ConnectionError, Handshake, Options, Redial};
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::reports::{ClientError, Result, parse_node_url};

/// How long a host may take to start hosting a space. A new pass normally reaches all of the host's
/// processes within seconds.
pub(crate) const HOSTING_TIMEOUT: Duration = Duration::from_secs(15);

/// The first delay while a host is about to start hosting a space. The time waited then doubles
/// with each attempt.
const FIRST_ADMISSION_RETRY: Duration = Duration::from_millis(250);

/// The longest interval between hellos (05 §6.2).
const HELLO_INTERVAL: Duration = Duration::from_secs(30);

/// While the records differ, a hello is sent after this long without a message. The delay then
/// doubles.
const FIRST_HELLO_RETRY: Duration = Duration::from_secs(2);

/// The shortest interval between visits to a host.
const VISIT_INTERVAL: Duration = Duration::from_secs(20);

/// A host is visited after this long even if nothing has changed here, because it may have other
/// devices' writes. Each space adds up to `MAX_PULL_OFFSET`, which spreads the connections of an
/// account's spaces.
const PULL_INTERVAL: Duration = Duration::from_secs(180);
const MAX_PULL_OFFSET: Duration = Duration::from_secs(120);

/// The longest delay before a host is tried again.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// A connection attempt. It does not borrow the replica.
type Dial = BoxFuture<'static, Result<Handshake>>;

/// Keeps a replica connected to one of its hosts: it sends hellos, notices a dead connection, and
/// reconnects with backoff and jitter, to the host that can be tried soonest. It also reconnects
/// within 20 s after the machine has slept, or has lost the socket's address.
///
/// Most apps want [`Client::start_syncing`](crate::Client::start_syncing), which runs a session for
/// each space. Use a session directly to keep the [`Replica`] in your own loop. Pass the same
/// replica to every call.
pub struct Session {
    hosts: Vec<Host>,
    /// The index of the host that is connected, or is tried next.
    current: usize,
    /// The index of the host that [`move_to_next_host`](Session::move_to_next_host) last dialed.
    last_move: usize,
    state: State,
    /// In this period, a host that does not serve the space is asked again early, and is not
    /// reported.
    admission: Option<Range<Instant>>,
    connection_count: u64,
    pub(super) wake: WakeCheck,
    alarm: Alarm,
}

struct Host {
    url: String,
    backoff: ReconnectBackoff,
    redial: Redial,
    retry_at: Instant,
    /// The store's revision when this host last had all that it accepts.
    visited_revision: Option<u64>,
    visit_at: Instant,
    /// When this host was last in sync, or last failed.
    tried_at: Instant,
}

enum State {
    Waiting,
    Dialing(Dial),
    Connected(Box<Link>),
}

struct Link {
    connection: Connection,
    hellos: HelloSchedule,
    /// An attempt to connect to the host with this index. If it succeeds, it replaces `connection`.
    successor: Option<(usize, Dial)>,
}

/// What [`Session::next`] has done.
#[derive(Debug)]
#[non_exhaustive]
pub enum SessionEvent {
    /// A connection was opened.
    Connected,
    /// A message was handled, so the replica or its sync status may have changed.
    Progress,
    /// A connection or an attempt to connect failed.
    Disconnected(Disconnection),
}

/// A failed connection or attempt to connect.
#[derive(Debug)]
#[non_exhaustive]
pub struct Disconnection {
    /// The host's node URL.
    pub url: String,
    /// The cause.
    pub error: ClientError,
    /// The time until the next attempt, which may be to another host.
    pub retry_in: Duration,
    /// Whether a call continues over the next connection, by the rule of [`Redial`].
    pub(crate) should_redial: bool,
}

impl Session {
    /// Creates a session for the hosts with these node URLs, in order of preference. See
    /// [`nodes_to_dial`](crate::advanced::nodes_to_dial).
    pub fn new(urls: Vec<String>) -> Session {
        Session {
            hosts: urls.into_iter().map(Host::new).collect(),
            current: 0,
            last_move: 0,
            state: State::Waiting,
            admission: None,
            connection_count: 0,
            wake: WakeCheck::new(),
            alarm: Alarm::default(),
        }
    }

    /// Returns the node URL of the host that is connected, or is tried next. `None` means no hosts.
    pub fn url(&self) -> Option<&str> {
        self.hosts.get(self.current).map(|host| host.url.as_str())
    }

    /// Returns the number of hosts.
    pub fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Returns the sync status with the connected host, or `None` while there is no connection.
    pub fn status(&self, replica: &Replica) -> Option<SyncStatus> {
        match &self.state {
            State::Connected(link) => Some(replica.sync().status(&link.connection.node())),
            State::Waiting | State::Dialing(_) => None,
        }
    }

    /// Returns the open connection, for example to transfer a file. Pass an error that ends the
    /// connection to [`fail`](Session::fail).
    pub fn connection(&mut self) -> Option<&mut Connection> {
        match &mut self.state {
            State::Connected(link) => Some(&mut link.connection),
            State::Waiting | State::Dialing(_) => None,
        }
    }

    /// Replaces the hosts. The session stays with its current host if that is among them.
    pub fn set_hosts(&mut self, replica: &mut Replica, urls: Vec<String>) {
        if self.hosts.iter().map(|host| &host.url).eq(&urls) {
            return;
        }
        let is_current = |url: &String| self.url().is_some_and(|known| is_same_node(known, url));
        let current = urls.iter().position(is_current);
        match &mut self.state {
            State::Connected(link) if current.is_some() => link.successor = None,
            _ => self.abort(replica),
        }
        self.current = current.unwrap_or(0);
        self.hosts = urls.into_iter().map(Host::new).collect();
    }

    /// Queues versions that this device has written. Without a connection, the next one finds them
    /// itself.
    pub fn send(&mut self, replica: &mut Replica, versions: &[Version]) {
        if let Some(connection) = self.connection() {
            connection.queue_versions(replica, versions);
        }
    }

    /// Queues a hello, so that the host finds versions that came from elsewhere, such as a mirror.
    /// The status is not [`SyncStatus::Level`] again until the host has answered.
    pub fn announce(&mut self, replica: &mut Replica) {
        if let Some(connection) = self.connection() {
            connection.announce(replica);
        }
    }

    fn reset_backoff(&mut self) {
        if let Some(host) = self.hosts.get_mut(self.current) {
            host.backoff.reset();
        }
    }

    /// Drops the connection after `source` has ended it, and schedules the next attempt. The
    /// backoff starts over if the connection [has made progress](Redial).
    ///
    /// # Errors
    /// [`ClientError::Database`] if `source` is a local failure.
    pub fn fail(
        &mut self,
        replica: &mut Replica,
        source: ConnectionError,
    ) -> Result<Disconnection> {
        self.abort(replica);
        if let ConnectionError::Database(error) = source {
            return Err(error.into());
        }
        tracing::debug!(error = %source, "a connection failed");
        let reason = source.disconnect_reason();
        let host = self.hosts.get_mut(self.current);
        let should_redial = host.is_some_and(|host| host.redial.note_failure(replica, &source));
        if should_redial {
            self.reset_backoff();
        }

        let error = ClientError::Sync {
            unacknowledged: 0,
            source,
        };
        Ok(Disconnection {
            should_redial,
            ..self.schedule_retry(error, reason)
        })
    }

    /// Drops the connection to a host that this device does not accept, and schedules the next
    /// attempt.
    pub(crate) fn refuse(&mut self, replica: &mut Replica, error: ClientError) -> Disconnection {
        self.abort(replica);
        self.schedule_retry(error, DisconnectReason::UntrustedNode)
    }

    /// Closes the connection. [`next`](Session::next) then connects again at once.
    pub async fn close(&mut self, replica: &mut Replica) {
        if let Some(connection) = self.take_connection() {
            Box::pin(connection.close(replica)).await;
        }
        self.detach();
    }

    /// Drops the connection of a replica that was closed, so that the session can continue with a
    /// reopened one. The backoff is kept.
    pub fn detach(&mut self) {
        self.state = State::Waiting;
    }

    /// Queues the versions that the replica has written, or has read from a mirror, since the last
    /// call.
    pub(crate) fn send_changes(&mut self, replica: &mut Replica) -> Result<()> {
        let unsent = replica.take_unsent()?;
        self.send(replica, &unsent);
        if replica.take_unannounced() {
            self.announce(replica);
        }
        Ok(())
    }

    /// Returns whether the download of the connected host's versions has ended.
    pub(crate) fn has_all_versions(&self, replica: &Replica) -> bool {
        self.status(replica)
            .is_some_and(SyncStatus::has_all_versions)
    }

    /// Like [`status`](Session::status), for what a restoring host has loaded so far.
    pub(crate) fn status_so_far(&self, replica: &Replica) -> Option<SyncStatus> {
        match &self.state {
            State::Connected(link) => Some(replica.sync().status_so_far(&link.connection.node())),
            State::Waiting | State::Dialing(_) => None,
        }
    }

    /// Returns the number of connections so far, which identifies the current one.
    pub(crate) fn connection_count(&self) -> u64 {
        self.connection_count
    }

    /// Like [`next`](Session::next), without the steps that need the client.
    pub(crate) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        replica: &mut Replica,
    ) -> Poll<Result<SessionEvent>> {
        if !self.hosts.is_empty() && self.wake.poll(context) {
            tracing::debug!("reconnecting, because the clock or the network has changed");
            self.abort(replica);
            self.retry_now();
            return Poll::Ready(Ok(SessionEvent::Progress));
        }

        loop {
            match &mut self.state {
                State::Waiting => {
                    let Some(host) = self.hosts.get(self.current) else {
                        return Poll::Pending;
                    };
                    ready!(self.alarm.poll_until(context, host.retry_at));
                    self.state = State::Dialing(dial(&host.url, replica));
                }
                State::Dialing(attempt) => match ready!(attempt.poll_unpin(context)) {
                    Ok(handshake) => {
                        self.start(handshake, replica);
                        return Poll::Ready(Ok(SessionEvent::Connected));
                    }
                    Err(error) => {
                        self.state = State::Waiting;
                        let reason = error.disconnect_reason().unwrap_or(DisconnectReason::Lost);
                        let lost = self.schedule_retry(error, reason);
                        if !self.is_expected(&lost.error) {
                            return Poll::Ready(Ok(SessionEvent::Disconnected(lost)));
                        }
                    }
                },
                State::Connected(link) if link.connection.is_key_replaced(replica) => {
                    self.abort(replica)
                }
                State::Connected(link) => {
                    if let Poll::Ready((index, result)) = link.poll_successor(context) {
                        self.finish_move(index, result, replica);
                        return Poll::Ready(Ok(SessionEvent::Progress));
                    }

                    if let Err(error) = ready!(link.poll_step(context, replica, &mut self.alarm)) {
                        let lost = self.fail(replica, error)?;
                        if self.is_expected(&lost.error) {
                            return Poll::Ready(Ok(SessionEvent::Progress));
                        }
                        return Poll::Ready(Ok(SessionEvent::Disconnected(lost)));
                    }

                    if self.status(replica) == Some(SyncStatus::Level) {
                        self.reset_backoff();
                    }
                    return Poll::Ready(Ok(SessionEvent::Progress));
                }
            }
        }
    }

    /// Declares that the hosts have just received the space's pass, and will admit this device
    /// within `patience`.
    pub(crate) fn expect_admission(&mut self, patience: Duration) {
        let now = Instant::now();
        self.admission = Some(now..now + patience);
        self.retry_now();
    }

    /// Replaces the delay before the next attempt.
    pub(super) fn retry_in(&mut self, delay: Duration) {
        if let Some(host) = self.hosts.get_mut(self.current) {
            host.retry_at = Instant::now() + delay;
        }
    }

    /// Ends the backoff of every host.
    pub(crate) fn retry_now(&mut self) {
        let now = Instant::now();
        for host in &mut self.hosts {
            host.backoff.reset();
            host.retry_at = now;
        }
    }

    /// Returns whether the session is connecting to another host, to which it will move.
    pub(crate) fn is_moving(&self) -> bool {
        matches!(&self.state, State::Connected(link) if link.successor.is_some())
    }

    /// Starts a move to another host that is not backing off. Repeated calls try each host in turn.
    pub(crate) fn move_to_next_host(&mut self, replica: &mut Replica) {
        let State::Connected(link) = &mut self.state else {
            return;
        };
        if link.successor.is_some() {
            return;
        }
        let now = Instant::now();
        let count = self.hosts.len();
        let next = (1..=count)
            .map(|offset| (self.last_move + offset) % count)
            .find(|index| *index != self.current && self.hosts[*index].retry_at <= now);
        if let Some(index) = next {
            self.last_move = index;
            link.successor = Some((index, dial(&self.hosts[index].url, replica)));
        }
    }

    /// Starts a move to the host with this node URL. If that host is backing off, returns when to
    /// call this again.
    pub(crate) fn move_to(&mut self, url: &str, replica: &mut Replica) -> Option<Instant> {
        let index = self
            .hosts
            .iter()
            .position(|host| is_same_node(&host.url, url))?;
        let host = &self.hosts[index];
        if host.retry_at > Instant::now() {
            return Some(host.retry_at);
        }
        if let State::Connected(link) = &mut self.state {
            link.successor
                .get_or_insert_with(|| (index, dial(&host.url, replica)));
        }
        None
    }

    /// Cancels a move that has not completed, so that the session stays with the connected host.
    pub(crate) fn cancel_move(&mut self) {
        if let State::Connected(link) = &mut self.state {
            link.successor = None;
        }
    }

    /// Returns how often the hosts that a session is not connected to should be read, for other
    /// devices' writes. That is 3 to 5 minutes, depending on the space.
    pub fn pull_interval(replica: &Replica) -> Duration {
        PULL_INTERVAL + MAX_PULL_OFFSET * u32::from(replica.space().id().digest()[0]) / 256
    }

    /// Starts a move to a later host that lacks changes or is due for a pull, or else back to an
    /// earlier one. Every host thus gets every change, and devices meet again after a failover.
    /// Call this once the connected host has all that it accepts. Returns when to call it again.
    pub(crate) fn visit_other_hosts(&mut self, replica: &mut Replica) -> Option<Instant> {
        let State::Connected(link) = &mut self.state else {
            return None;
        };

        let revision = Some(replica.store().revision());
        let now = Instant::now();
        let connected = self.hosts.get_mut(self.current)?;
        connected.visited_revision = revision;
        connected.tried_at = now;

        if link.successor.is_some() {
            return None;
        }

        let pull_interval = Session::pull_interval(replica);
        let next_visit = |index: usize| {
            let host = &self.hosts[index];
            if index > self.current && host.visited_revision == revision {
                host.next_visit().max(host.tried_at + pull_interval)
            } else {
                host.next_visit()
            }
        };
        let (index, due_at) = (self.current + 1..self.hosts.len())
            .chain(0..self.current)
            .map(|index| (index, next_visit(index).max(now)))
            .min_by_key(|(_, due_at)| *due_at)?;

        if due_at > now {
            return Some(due_at);
        }
        link.successor = Some((index, dial(&self.hosts[index].url, replica)));
        None
    }

    /// Makes a visit to each host due, although no version is new.
    pub(crate) fn request_visits(&mut self) {
        for host in &mut self.hosts {
            host.visited_revision = None;
        }
    }

    /// Returns whether each host has been in sync, or has failed, since `time`.
    pub(crate) fn has_tried_all_hosts_since(&self, time: Instant) -> bool {
        self.hosts.iter().all(|host| host.tried_at >= time)
    }

    /// Drops the connection or the attempt, without a close frame.
    pub(crate) fn abort(&mut self, replica: &mut Replica) {
        if let Some(connection) = self.take_connection() {
            connection.abort(replica);
        }
        self.detach();
    }

    /// Takes the connection. An attempt to connect continues.
    pub(crate) fn take_connection(&mut self) -> Option<Connection> {
        match std::mem::replace(&mut self.state, State::Waiting) {
            State::Connected(link) => Some(link.connection),
            other => {
                self.state = other;
                None
            }
        }
    }

    fn start(&mut self, handshake: Handshake, replica: &mut Replica) {
        // A connection that was detached has left its state in the replica.
        replica.sync_mut().disconnect_all();
        replica.set_refused(self.url().unwrap_or_default(), false);
        self.connection_count += 1;
        let connection = Connection::start(handshake, replica, None);
        self.wake.note_connected(connection.local_address());
        self.state = State::Connected(Box::new(Link {
            connection,
            hellos: HelloSchedule::new(Instant::now()),
            successor: None,
        }));
    }

    fn finish_move(&mut self, index: usize, result: Result<Handshake>, replica: &mut Replica) {
        let next_visit = Instant::now() + VISIT_INTERVAL;
        match result {
            Ok(handshake) => {
                // The return to an earlier host is not delayed, because it is not a visit.
                if index < self.current {
                    for host in &mut self.hosts[index + 1..=self.current] {
                        host.visit_at = next_visit;
                    }
                }
                self.abort(replica);
                self.current = index;
                self.start(handshake, replica);
            }
            Err(error) => {
                let reason = error.disconnect_reason().unwrap_or(DisconnectReason::Lost);
                self.hosts[index].back_off(reason);
            }
        }
    }

    /// Returns whether a host has only yet to apply the space's pass.
    fn is_expected(&self, error: &ClientError) -> bool {
        error.is_not_served()
            && self
                .admission
                .as_ref()
                .is_some_and(|period| Instant::now() < period.end)
    }

    /// Backs off from the current host, and selects the host that can be tried soonest.
    fn schedule_retry(&mut self, error: ClientError, reason: DisconnectReason) -> Disconnection {
        let url = self.url().unwrap_or_default().to_owned();
        let admission = self.admission.clone().filter(|_| self.is_expected(&error));
        match (self.hosts.get_mut(self.current), admission) {
            (Some(host), Some(period)) => {
                let delay = period.start.elapsed().max(FIRST_ADMISSION_RETRY);
                host.retry_at = period.end.min(Instant::now() + delay);
            }
            (Some(host), None) => host.back_off(reason),
            (None, _) => {}
        }

        let mut retry_in = Duration::ZERO;
        let hosts = self.hosts.iter().enumerate();
        if let Some((index, host)) = hosts.min_by_key(|(_, host)| host.retry_at) {
            self.current = index;
            retry_in = host.retry_at.saturating_duration_since(Instant::now());
        }

        tracing::debug!(?reason, ?retry_in, "scheduled a reconnection");
        Disconnection {
            url,
            error,
            retry_in,
            should_redial: false,
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("hosts", &self.hosts.len())
            .finish_non_exhaustive()
    }
}

impl Host {
    fn new(url: String) -> Host {
        let now = Instant::now();
        Host {
            url,
            backoff: ReconnectBackoff::default(),
            redial: Redial::default(),
            retry_at: now,
            visited_revision: None,
            visit_at: now,
            tried_at: now,
        }
    }

    fn back_off(&mut self, reason: DisconnectReason) {
        // The host chooses `Retry-After`, which must not overflow the clock.
        let delay = self.backoff.next_delay(reason).min(MAX_RETRY_DELAY);
        self.retry_at = Instant::now() + delay;
        self.tried_at = Instant::now();
    }

    fn next_visit(&self) -> Instant {
        self.visit_at.max(self.retry_at)
    }
}

impl Link {
    fn poll_successor(&mut self, context: &mut Context<'_>) -> Poll<(usize, Result<Handshake>)> {
        let Some((index, attempt)) = &mut self.successor else {
            return Poll::Pending;
        };
        let index = *index;
        let result = ready!(attempt.poll_unpin(context));
        self.successor = None;
        Poll::Ready((index, result))
    }

    /// Sends a hello if one is due, and handles the next message.
    fn poll_step(
        &mut self,
        context: &mut Context<'_>,
        replica: &mut Replica,
        alarm: &mut Alarm,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.check_holds(replica)?;
        let status = replica.sync().status(&self.connection.node());
        self.hellos.observe(status, Instant::now());

        while alarm.poll_until(context, self.hellos.due_at()).is_ready() {
            self.connection.repeat_hello(replica);
            if status != SyncStatus::Level {
                self.connection.ping();
            }
            self.hellos.note_sent(Instant::now());
        }

        let progress_at = self.connection.progress_at();
        let result = ready!(self.connection.poll_step(context, replica));
        // A host that limits the rate accepts a part after each hello, so progress ends the
        // backoff.
        if self.connection.progress_at() > progress_at {
            self.hellos.retry = None;
        }
        self.hellos.note_message(Instant::now());
        Poll::Ready(result)
    }
}

/// Decides when a hello is due.
struct HelloSchedule {
    last_sent_at: Instant,
    /// While the records differ: the time of the last message or hello, and the delay after it.
    retry: Option<(Instant, Duration)>,
}

impl HelloSchedule {
    fn new(now: Instant) -> HelloSchedule {
        HelloSchedule {
            last_sent_at: now,
            retry: None,
        }
    }

    fn observe(&mut self, status: SyncStatus, now: Instant) {
        if status == SyncStatus::Level {
            self.retry = None;
        } else if self.retry.is_none() {
            self.retry = Some((now, FIRST_HELLO_RETRY));
        }
    }

    fn note_message(&mut self, now: Instant) {
        self.retry = self.retry.map(|(_, delay)| (now, delay));
    }

    fn note_sent(&mut self, now: Instant) {
        self.last_sent_at = now;
        self.retry = self
            .retry
            .map(|(_, delay)| (now, (2 * delay).min(HELLO_INTERVAL)));
    }

    fn due_at(&self) -> Instant {
        let periodic = self.last_sent_at + HELLO_INTERVAL;
        self.retry
            .map_or(periodic, |(since, delay)| periodic.min(since + delay))
    }
}

/// Starts an attempt with the replica's current keys and a fresh note.
fn dial(node: &str, replica: &mut Replica) -> Dial {
    let space = replica.space().id();
    let attempt = parse_node_url(node).and_then(|url| {
        Connection::dial(url, replica, Options::default()).map_err(ClientError::from)
    });
    let node = node.to_owned();
    Box::pin(async move {
        match attempt?.await {
            Ok(handshake) => Ok(handshake),
            Err(error) => Err(explain_refusal(&node, space, error).await),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hellos_back_off_while_the_host_refuses_and_are_periodic_when_level() {
        let mut now = Instant::now();
        let mut hellos = HelloSchedule::new(now);
        let mut next_delay = |status| {
            hellos.observe(status, now);
            let delay = hellos.due_at() - now;
            now += delay;
            hellos.note_sent(now);
            delay.as_secs()
        };
        assert_eq!(next_delay(SyncStatus::Level), 30);
        let delays = [SyncStatus::Unacknowledged(1); 6].map(&mut next_delay);
        assert_eq!(delays, [2, 4, 8, 16, 30, 30]);
        assert_eq!(next_delay(SyncStatus::Level), 30);
        assert_eq!(next_delay(SyncStatus::InProgress), 2);
    }

    #[test]
    fn asking_for_the_connection_does_not_cancel_an_attempt() {
        let mut session = Session::new(vec!["first".to_owned()]);
        session.state = State::Dialing(Box::pin(std::future::pending()));
        assert!(session.take_connection().is_none());
        assert!(matches!(session.state, State::Dialing(_)));
    }

    #[test]
    fn each_host_keeps_its_own_backoff() {
        let mut session = Session::new(vec!["first".to_owned(), "second".to_owned()]);
        let denied = DisconnectReason::Closed(4003);
        let lost = session.schedule_retry(ClientError::NoHost, denied);
        assert_eq!(lost.url, "first");
        assert_eq!(lost.retry_in, Duration::ZERO);
        // A host that has denied admission is not tried again as early as one that is unreachable.
        let lost = session.schedule_retry(ClientError::NoHost, DisconnectReason::Lost);
        assert_eq!(lost.url, "second");
        assert_eq!(session.url(), Some("second"));
    }
}
