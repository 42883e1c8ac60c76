//! One simulated device: it sends its script on schedule, and redials. It resends unacknowledged
//! messages after a redial and after a hello from the host, when a real client would reconcile.
//!
//! It never reconciles, so it cannot hide a lost version by uploading it again.

use std::collections::HashMap;
use std::time::Duration;

use minca_client::advanced::connection::push_only::{Feedback, Pusher, ResponseReader};
use minca_client::advanced::connection::{ConnectError, ConnectionError};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::dialer::{Dialer, redial_delay};
use super::read_back::Receipt;
use super::signing::Script;
use super::stats::Stats;

/// Retries of the first connection: about 15 seconds.
const CONNECT_RETRIES: u32 = 4;

/// State shared by the writers of a run.
pub(super) struct RunState {
    pub(super) start: Instant,
    pub(super) stats: Mutex<Stats>,
    /// Stops new messages. Writers still wait for outstanding acknowledgements.
    pub(super) drain: CancellationToken,
    pub(super) abort: CancellationToken,
}

/// A connected device and its script.
pub struct Writer {
    dialer: Dialer,
    socket: (Pusher, ResponseReader),
    script: Script,
}

#[derive(Default)]
struct Progress {
    /// Number of messages sent at least once.
    sent: usize,
    /// Scheduled times of the versions in flight.
    unacknowledged: HashMap<ContentId, Duration>,
}

impl Writer {
    /// Opens the first connection.
    ///
    /// # Errors
    /// The last error, once retries are exhausted.
    pub async fn connect(mut dialer: Dialer, script: Script) -> Result<Writer, ConnectError> {
        let mut failures = 0;
        loop {
            match dialer.dial().await {
                Ok(socket) => {
                    return Ok(Writer {
                        dialer,
                        socket,
                        script,
                    });
                }
                Err(error) if failures == CONNECT_RETRIES => return Err(error),
                Err(_) => sleep(redial_delay(failures)).await,
            }
            failures += 1;
        }
    }

    /// The messages to send.
    pub fn script(&self) -> &Script {
        &self.script
    }

    /// Runs until everything sent is acknowledged and nothing is left to send, or until aborted.
    pub(super) async fn run(self, run: &RunState) -> Receipt {
        let Writer {
            mut dialer,
            mut socket,
            script,
        } = self;
        let progress = watch::Sender::new(Progress::default());

        let writing = async {
            loop {
                let (pusher, responses) = socket;
                let announced = Notify::new();
                let error = tokio::select! {
                    error = send(pusher, &script, &progress, &announced, run) => error,
                    error = receive(responses, &script, &progress, &announced, run) => error,
                };
                run.stats.lock().record_disconnect(&error);
                socket = redial(&mut dialer, run).await;
            }
        };

        let finished = async {
            let mut progress = progress.subscribe();
            let all_sent = progress.wait_for(|state| state.sent == script.messages.len());
            run.drain.run_until_cancelled(all_sent).await;
            let _ = progress
                .wait_for(|state| state.unacknowledged.is_empty())
                .await;
        };

        tokio::select! {
            () = writing => {}
            () = finished => {}
            () = run.abort.cancelled() => {}
        }

        let progress = progress.borrow();
        let sent = &script.messages[..progress.sent];
        let ids = sent.iter().flat_map(|signed| signed.ids.iter().copied());
        let acknowledged = ids.filter(|id| !progress.unacknowledged.contains_key(id));
        let version_bytes = sent
            .first()
            .map_or(1, |signed| signed.message.len() / signed.ids.len());
        Receipt::new(dialer, acknowledged.collect(), version_bytes)
    }
}

async fn redial(dialer: &mut Dialer, run: &RunState) -> (Pusher, ResponseReader) {
    let mut failures = 0;
    loop {
        sleep(redial_delay(failures)).await;
        let dialed = dialer.dial().await;
        run.stats.lock().record_redial(dialed.as_ref().err());
        match dialed {
            Ok(socket) => return socket,
            Err(_) => failures += 1,
        }
    }
}

/// Sends the script, and starts again after each announcement. Returns only if the socket fails.
async fn send(
    mut pusher: Pusher,
    script: &Script,
    progress: &watch::Sender<Progress>,
    announced: &Notify,
    run: &RunState,
) -> ConnectionError {
    loop {
        let sent = send_until_announced(&mut pusher, script, progress, announced, run).await;
        if let Err(error) = sent {
            return error;
        }
    }
}

/// Resends unacknowledged messages, then follows the schedule until the host's next announcement.
async fn send_until_announced(
    pusher: &mut Pusher,
    script: &Script,
    progress: &watch::Sender<Progress>,
    announced: &Notify,
    run: &RunState,
) -> Result<(), ConnectionError> {
    let already_sent = progress.borrow().sent;
    let is_in_flight = |id: &ContentId| progress.borrow().unacknowledged.contains_key(id);

    for (index, signed) in script.messages.iter().enumerate() {
        if index >= already_sent {
            let due = run.start + signed.due;
            tokio::select! {
                // A writer that is behind its schedule catches up before it resends anything.
                biased;
                () = sleep_until(due) => {}
                () = announced.notified() => return Ok(()),
            }
            if run.drain.is_cancelled() {
                break;
            }

            // Recorded first, because the acknowledgement may arrive before `send` returns.
            let versions = signed.ids.len() as u64;
            let bytes = signed.message.len() as u64;
            run.stats
                .lock()
                .for_kind(script.kind)
                .sent(versions, bytes, signed.due, due.elapsed());
            progress.send_modify(|state| {
                state.sent += 1;
                state
                    .unacknowledged
                    .extend(signed.ids.iter().map(|id| (*id, signed.due)));
            });
        }

        if signed.ids.iter().any(is_in_flight) {
            pusher.send(signed.message.clone()).await?;
        }
    }

    announced.notified().await;
    Ok(())
}

/// Records acknowledgements and signals announcements until the socket fails.
async fn receive(
    mut responses: ResponseReader,
    script: &Script,
    progress: &watch::Sender<Progress>,
    announced: &Notify,
    run: &RunState,
) -> ConnectionError {
    loop {
        let ids = match responses.next_feedback().await {
            Ok(Feedback::Stored(ids)) => ids,
            Ok(Feedback::Announcement) => {
                announced.notify_one();
                continue;
            }
            Err(error) => return error,
        };

        let at = run.start.elapsed();
        let mut stats = run.stats.lock();
        progress.send_modify(|state| {
            for due in ids.iter().filter_map(|id| state.unacknowledged.remove(id)) {
                stats.for_kind(script.kind).stored(due, at);
            }
        });
    }
}
