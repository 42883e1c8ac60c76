//! Notices that the machine has slept or changed its network, without sending a packet. A wrong
//! signal costs one reconnection.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::task::Context;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use crate::model::alarm::Alarm;

/// The longest time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The monotonic clock stops during a suspend, and the wall clock does not. Clock corrections are
/// normally smaller than this.
const MIN_CLOCK_JUMP: Duration = Duration::from_secs(5);

/// The periodic check of one session.
pub(super) struct WakeCheck {
    checked_at: Instant,
    /// Both system clocks at the last check. Tokio's clock can be paused, so it is not compared.
    clocks: (std::time::Instant, SystemTime),
    /// This device's end of the session's socket.
    address: Option<SocketAddr>,
    alarm: Alarm,
}

impl WakeCheck {
    pub(super) fn new() -> WakeCheck {
        WakeCheck {
            checked_at: Instant::now(),
            clocks: (std::time::Instant::now(), SystemTime::now()),
            address: None,
            alarm: Alarm::default(),
        }
    }

    /// Starts over for a new socket. Ignores an address that already seems to be gone, as in a
    /// sandbox that translates addresses.
    pub(super) fn note_connected(&mut self, address: Option<SocketAddr>) {
        *self = WakeCheck::new();
        self.address = address.filter(|address| !is_gone(*address));
    }

    /// Returns whether the clock has jumped or the socket's address has gone since the last check.
    /// Wakes the task for the next check.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        // An early check lets the sessions of one task share a wake-up.
        let has_changed = self.checked_at.elapsed() >= CHECK_INTERVAL / 2 && self.check();
        let due_at = self.checked_at + CHECK_INTERVAL;
        if self.alarm.poll_until(context, due_at).is_ready() {
            context.waker().wake_by_ref();
        }
        has_changed
    }

    fn check(&mut self) -> bool {
        let (monotonic, wall) = self.clocks;
        self.checked_at = Instant::now();
        self.clocks = (std::time::Instant::now(), SystemTime::now());

        let expected = wall + (self.clocks.0 - monotonic);
        let jump = self.clocks.1.duration_since(expected);
        let has_jumped = jump.unwrap_or_else(|earlier| earlier.duration()) >= MIN_CLOCK_JUMP;
        let gone = self.address.take_if(|address| is_gone(*address));
        has_jumped || gone.is_some()
    }
}

/// Returns whether no interface has the IP address.
fn is_gone(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;
    use crate::replica::Replica;
    use crate::sync::sessions::session::{Session, SessionEvent};
    use crate::{Client, Visibility};

    /// Runs the session for `seconds`, and returns the number of new connections.
    async fn run(session: &mut Session, replica: &mut Replica, seconds: u64) -> usize {
        let mut connections = 0;
        let events = async {
            loop {
                match poll_fn(|context| session.poll_event(context, replica))
                    .await
                    .unwrap()
                {
                    SessionEvent::Connected => connections += 1,
                    SessionEvent::Progress => {}
                    SessionEvent::Disconnected(lost) => break lost,
                }
            }
        };
        timeout(Duration::from_secs(seconds), events)
            .await
            .unwrap_err();
        connections
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_reconnects_once_after_a_clock_jump_or_the_loss_of_its_address() {
        let client = Client::in_memory().unwrap();
        let space = client.found("Notes", Visibility::Public).unwrap();
        client.sync().await.unwrap();
        let entry = client.folder().space(space.id()).unwrap();
        let mut replica = Replica::in_memory(&entry.space, client.account()).unwrap();
        let mut session = Session::new(entry.nodes);
        assert_eq!(run(&mut session, &mut replica, 1).await, 1);

        session.wake.note_connected("127.0.0.1:1".parse().ok());
        assert_eq!(run(&mut session, &mut replica, 120).await, 0);

        session.wake.clocks.1 -= Duration::from_secs(3600);
        assert_eq!(run(&mut session, &mut replica, 20).await, 1);

        let unassigned = "192.0.2.77:1".parse().ok();
        session.wake.address = unassigned;
        assert_eq!(run(&mut session, &mut replica, 20).await, 1);

        session.wake.note_connected(unassigned);
        assert_eq!(run(&mut session, &mut replica, 120).await, 0);
    }
}
