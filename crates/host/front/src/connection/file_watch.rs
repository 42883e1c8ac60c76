//! Finds a device that has probably given up on its files, and chooses the moment to make it
//! redial. Only a welcome makes the reference client ask again within ten minutes (05 §16.6).

use limits::Cache;
use link::{FileFailure, FilePosition};
use minca_record::did::Did;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The client waits 5 s for a frame, and a delay may begin up to one interval before a ping.
const LATE_PONG: Duration = Duration::from_secs(4);

/// A ping is quiet if its pong is faster than this, and the socket has moved fewer bytes.
const QUIET_PONG: Duration = Duration::from_secs(2);
const QUIET_BYTES: u64 = 8 << 10;

/// Once a redial has been due for this long, any pong that is not late is quiet. A busy or distant
/// socket would otherwise never redial.
const MAX_WAIT_FOR_QUIET: Duration = Duration::from_secs(60);

/// The consecutive quiet pings after which a marked socket closes.
const QUIET_PINGS: u8 = 3;

/// The time after which the client asks again by itself.
const CLIENT_RETRY: Duration = Duration::from_secs(600);

/// The wait before the second redial for a request that the host could not serve. It then doubles.
const FIRST_BACKOFF: Duration = Duration::from_secs(15);

const MAX_REMEMBERED_FAILURES: usize = 4_096;

/// When each request first marked a socket recently, and how often it has.
pub(crate) struct Failures(Mutex<Cache<(Did, FilePosition), (Instant, u32)>>);

impl Default for Failures {
    fn default() -> Self {
        Self(Mutex::new(Cache::new(MAX_REMEMBERED_FAILURES)))
    }
}

impl Failures {
    /// Records a failure, and returns the earliest time for a redial. A request that is delayed
    /// again gets none, or a link that is too slow for the file would redial for ever.
    fn record(&self, device: Did, failure: FileFailure, now: Instant) -> Option<Instant> {
        let (FileFailure::Delayed(position) | FileFailure::Unserved(position)) = failure;
        let key = (device, position);
        let mut failures = self.0.lock();
        let earlier = failures
            .get(&key)
            .filter(|(since, _)| now < *since + CLIENT_RETRY);
        match (earlier, failure) {
            (None, _) => {
                failures.insert(key, (now, 1), 1);
                Some(now)
            }
            (Some(_), FileFailure::Delayed(_)) => None,
            (Some((since, count)), FileFailure::Unserved(_)) => {
                failures.insert(key, (since, count.saturating_add(1)), 1);
                let backoff = FIRST_BACKOFF * 2u32.saturating_pow(count - 1);
                (backoff < CLIENT_RETRY).then(|| now + backoff)
            }
        }
    }
}

/// The state of a socket at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    /// The latest request, if the device has made one within 30 s.
    pub(super) latest_request: Option<FilePosition>,
    /// A request that the relay has just seen fail.
    pub(super) failed_request: Option<FileFailure>,
    /// Whether the socket has a worker, and no open request.
    pub(super) is_idle: bool,
    pub(super) is_ping_answered: bool,
    /// All bytes that the socket has read and written.
    pub(super) moved_bytes: u64,
}

/// What the socket must do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Wait,
    Ping,
    Close,
    /// The watch is no longer needed.
    End,
}

#[derive(Clone, Copy, Debug)]
enum Ping {
    Due(Instant),
    Sent(Instant),
    Late,
}

/// Times the pongs of a socket that has recently asked for a file.
#[derive(Debug)]
pub(super) struct FileWatch {
    device: Did,
    latest_request: FilePosition,
    ping: Ping,
    /// [`Observation::moved_bytes`] at the previous pong.
    moved_bytes: u64,
    /// The time from which the socket must redial.
    marked_at: Option<Instant>,
    quiet_pings: u8,
}

impl FileWatch {
    pub(super) fn new(device: Did, request: FilePosition, now: Instant) -> Self {
        Self {
            device,
            latest_request: request,
            ping: Ping::Due(now + PING_INTERVAL),
            moved_bytes: 0,
            marked_at: None,
            quiet_pings: 0,
        }
    }

    /// When to call [`FileWatch::poll`] if nothing happens.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        match self.ping {
            Ping::Due(at) => Some(at),
            Ping::Sent(at) => Some(at + LATE_PONG),
            Ping::Late => None,
        }
    }

    pub(super) fn poll(
        &mut self,
        socket: Observation,
        failures: &Failures,
        now: Instant,
    ) -> Action {
        self.latest_request = socket.latest_request.unwrap_or(self.latest_request);
        if let Some(failure) = socket.failed_request {
            self.mark(failure, failures, now);
        }
        if matches!(self.ping, Ping::Sent(at) if at + LATE_PONG <= now) {
            self.ping = Ping::Late;
            self.mark(FileFailure::Delayed(self.latest_request), failures, now);
        }

        match self.ping {
            Ping::Sent(at) if socket.is_ping_answered => {
                let moved = socket.moved_bytes - self.moved_bytes;
                let is_quiet = now < at + QUIET_PONG && moved < QUIET_BYTES;
                let is_overdue = self
                    .marked_at
                    .is_some_and(|at| at + MAX_WAIT_FOR_QUIET <= now);
                self.on_pong(is_quiet || is_overdue, socket);
                self.ping = Ping::Due(at + PING_INTERVAL);
            }
            Ping::Late if socket.is_ping_answered => {
                self.on_pong(false, socket);
                self.ping = Ping::Due(now);
            }
            _ => {}
        }

        self.marked_at.take_if(|at| *at + CLIENT_RETRY <= now);
        let is_marked = self.marked_at.is_some();
        let is_due = self.marked_at.is_some_and(|at| at <= now);
        match self.ping {
            _ if is_due && self.quiet_pings >= QUIET_PINGS => Action::Close,
            Ping::Due(_) if !is_marked && socket.latest_request.is_none() => Action::End,
            Ping::Due(at) if at <= now => {
                self.ping = Ping::Sent(now);
                Action::Ping
            }
            _ => Action::Wait,
        }
    }

    fn mark(&mut self, failure: FileFailure, failures: &Failures, now: Instant) {
        self.quiet_pings = 0;
        if let Some(at) = failures.record(self.device, failure, now) {
            // A mark that is due stays due.
            self.marked_at = Some(
                self.marked_at
                    .map_or(at, |earlier| at.min(earlier.max(now))),
            );
        }
    }

    fn on_pong(&mut self, is_quiet: bool, socket: Observation) {
        self.moved_bytes = socket.moved_bytes;
        self.quiet_pings = if is_quiet && socket.is_idle {
            self.quiet_pings.saturating_add(1)
        } else {
            0
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::files::FileId;
    use minca_record::signing::SigningKey;
    use minca_sync::message::Part;
    use std::ops::Range;

    /// A socket that asks for one chunk at its start. Times are in seconds.
    #[derive(Clone, Default)]
    struct Script {
        chunk: u32,
        /// No pong arrives in this time.
        stall: Range<u64>,
        /// The socket moves data until then.
        busy_until: u64,
        /// A request is open until then.
        open_until: u64,
        fails_at: Option<u64>,
    }

    /// Returns the number of pings, the last action, and its time.
    fn run(script: &Script, failures: &Failures, start: Instant) -> (usize, Action, u64) {
        let device = SigningKey::from_scalar(&[1; 32]).unwrap().did();
        let request = (FileId::from_bytes([1; 32]), Part::Chunk(script.chunk));
        let mut watch = FileWatch::new(device, request, start);
        let mut pings = 0;
        for tenth in 0..10_000 {
            let second = tenth / 10;
            let socket = Observation {
                latest_request: (second < 30).then_some(request),
                failed_request: (script.fails_at.map(|at| at * 10) == Some(tenth))
                    .then_some(FileFailure::Unserved(request)),
                is_idle: second >= script.open_until,
                is_ping_answered: !script.stall.contains(&second),
                moved_bytes: tenth.min(script.busy_until * 10) * QUIET_BYTES,
            };
            match watch.poll(socket, failures, start + Duration::from_millis(tenth * 100)) {
                Action::Wait => {}
                Action::Ping => pings += 1,
                last => return (pings, last, second),
            }
        }
        panic!("the watch never ends");
    }

    fn outcome(script: Script) -> (Action, u64) {
        let (_, action, second) = run(&script, &Failures::default(), Instant::now());
        (action, second)
    }

    fn stalled() -> Script {
        Script {
            stall: 2..22,
            ..Script::default()
        }
    }

    #[test]
    fn a_healthy_socket_is_pinged_for_thirty_seconds_and_stays_open() {
        let script = Script {
            stall: 2..5,
            ..Script::default()
        };
        let result = run(&script, &Failures::default(), Instant::now());
        assert_eq!(result, (27, Action::End, 30));
    }

    #[test]
    fn a_late_pong_closes_the_socket_after_three_quiet_pings() {
        assert_eq!(outcome(stalled()), (Action::Close, 24));
    }

    #[test]
    fn a_marked_socket_stays_open_during_a_transfer_and_without_a_worker() {
        let busy = Script {
            busy_until: 50,
            ..stalled()
        };
        assert_eq!(outcome(busy), (Action::Close, 53));

        let outage = Script {
            fails_at: Some(15),
            open_until: 60,
            ..Script::default()
        };
        assert_eq!(outcome(outage), (Action::Close, 62));
    }

    #[test]
    fn a_socket_that_is_never_quiet_closes_a_minute_after_its_mark() {
        let busy = Script {
            busy_until: 900,
            ..stalled()
        };
        assert_eq!(outcome(busy), (Action::Close, 68));
    }

    #[test]
    fn a_mark_ends_when_the_client_would_ask_again_by_itself() {
        let outage = Script {
            open_until: 900,
            ..stalled()
        };
        assert_eq!(outcome(outage), (Action::End, 606));
    }

    #[test]
    fn a_request_that_stays_unserved_redials_ever_later() {
        let failures = Failures::default();
        let script = Script {
            fails_at: Some(20),
            ..Script::default()
        };
        let start = Instant::now();
        let mut elapsed = 0;
        let closes = [(); 4].map(|()| {
            let (_, action, second) = run(&script, &failures, start + Duration::from_secs(elapsed));
            assert_eq!(action, Action::Close);
            elapsed += second;
            second
        });
        assert_eq!(closes, [22, 35, 50, 80]);
    }

    #[test]
    fn a_device_that_makes_no_progress_redials_once_in_ten_minutes() {
        let failures = Failures::default();
        let start = Instant::now();
        let attempt = |chunk, minute: u64| {
            let script = Script { chunk, ..stalled() };
            run(&script, &failures, start + Duration::from_secs(60 * minute)).1
        };
        assert_eq!(attempt(0, 0), Action::Close);
        assert_eq!(attempt(0, 1), Action::End);
        assert_eq!(attempt(1, 2), Action::Close);
        assert_eq!(attempt(0, 9), Action::End);
        assert_eq!(attempt(0, 10), Action::Close);
    }
}
