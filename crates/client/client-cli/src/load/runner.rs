//! The write phase: runs all writers and reports once a second.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tokio_util::sync::CancellationToken;

use super::read_back::Receipt;
use super::report::{IntervalReport, RunReport};
use super::stats::Stats;
use super::writer::{RunState, Writer};

/// Gives every writer's task time to start before its first message is due.
const START_DELAY: Duration = Duration::from_millis(200);
const SECOND: Duration = Duration::from_secs(1);

/// Writes for `duration` or until `interrupt` completes, then waits up to `grace` for
/// acknowledgements. Returns the totals and the acknowledged versions.
///
/// # Errors
/// `report` failed, or a writer panicked.
pub async fn run(
    writers: Vec<Writer>,
    mut duration: Duration,
    grace: Duration,
    interrupt: impl Future<Output = ()>,
    mut report: impl FnMut(IntervalReport) -> anyhow::Result<()>,
) -> anyhow::Result<(RunReport, Vec<Receipt>)> {
    let start = Instant::now() + START_DELAY;
    let state = Arc::new(RunState {
        start,
        stats: Mutex::new(Stats::default()),
        drain: CancellationToken::new(),
        abort: CancellationToken::new(),
    });

    let mut tasks = JoinSet::new();
    for writer in writers {
        let script = writer.script();
        let state = Arc::clone(&state);
        state
            .stats
            .lock()
            .for_kind(script.kind)
            .plan(script.versions());
        tasks.spawn(async move { writer.run(&state).await });
    }

    let mut seconds = interval_at(start + SECOND, SECOND);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::pin!(interrupt);

    let mut receipts = Vec::new();
    loop {
        tokio::select! {
            receipt = tasks.join_next() => match receipt {
                Some(receipt) => receipts.push(receipt?),
                None => break,
            },
            _ = seconds.tick() => {
                let second = state.stats.lock().second(start.elapsed().as_secs());
                report(second)?;
            }
            () = sleep_until(start + duration + grace), if !state.abort.is_cancelled() => {
                state.abort.cancel();
            }
            () = &mut interrupt, if !state.drain.is_cancelled() => {
                duration = duration.min(start.elapsed());
                state.drain.cancel();
            }
        }
    }

    let total = state
        .stats
        .lock()
        .total(start.elapsed(), duration, state.drain.is_cancelled());
    Ok((total, receipts))
}
