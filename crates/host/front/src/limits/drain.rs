//! Closes a stopping front-end's sockets in batches, so that their devices do not all redial at
//! once.

use crate::inbox::{CloseCommand, Inbox};
use minca_sync::close::Close;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The time between two batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The smallest batch. It makes the duration of a small drain proportional to the number of
/// sockets.
const MIN_BATCH_SIZE: usize = 10;

/// Closes `sockets` with `1001` after their queued output, at an even rate and within `period`.
///
/// The first batch closes immediately. A socket that has closed for another reason takes no place
/// in a batch. The references are weak, so that such a socket's queued output is freed.
pub(super) async fn close_in_batches(mut sockets: Vec<Weak<Inbox>>, period: Duration) {
    let batch_size = batch_size(sockets.len(), period);
    let mut next_batch = Instant::now();
    loop {
        close_batch(&mut sockets, batch_size);
        if sockets.is_empty() {
            return;
        }
        // The schedule is absolute, so a busy process catches up instead of overrunning the period.
        next_batch += BATCH_INTERVAL;
        sleep_until(next_batch).await;
    }
}

fn batch_size(sockets: usize, period: Duration) -> usize {
    let batches = period.as_millis() / BATCH_INTERVAL.as_millis();
    let batches = usize::try_from(batches).unwrap_or(usize::MAX).max(1);
    sockets.div_ceil(batches).max(MIN_BATCH_SIZE)
}

/// Removes sockets from the end of `sockets` until it has closed `batch_size` of them.
fn close_batch(sockets: &mut Vec<Weak<Inbox>>, batch_size: usize) {
    let batch = std::iter::from_fn(|| sockets.pop())
        .filter_map(|socket| socket.upgrade())
        .filter(|inbox| inbox.close_command().is_none())
        .take(batch_size);
    for inbox in batch {
        inbox.close(CloseCommand::AfterOutput(Close::ShuttingDown.code()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    const PERIOD: Duration = Duration::from_secs(20);

    fn start_drain(count: usize, period: Duration) -> (Vec<Arc<Inbox>>, JoinHandle<()>) {
        let sockets: Vec<Arc<Inbox>> = (0..count).map(|_| Arc::default()).collect();
        let references = sockets.iter().map(Arc::downgrade).collect();
        (sockets, tokio::spawn(close_in_batches(references, period)))
    }

    fn count_closed(sockets: &[Arc<Inbox>]) -> usize {
        let command = Some(CloseCommand::AfterOutput(1001));
        sockets
            .iter()
            .filter(|inbox| inbox.close_command() == command)
            .count()
    }

    #[tokio::test(start_paused = true)]
    async fn many_sockets_close_at_an_even_rate_over_the_period() {
        let (sockets, drain) = start_drain(10_000, PERIOD);
        // Count between two batches.
        sleep(Duration::from_millis(950)).await;
        for second in 1..=20 {
            assert_eq!(count_closed(&sockets), 500 * second);
            assert_eq!(drain.is_finished(), second == 20);
            sleep(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_duration_grows_with_the_number_of_sockets_and_never_exceeds_the_period() {
        let cases = [
            (0, PERIOD, 0),
            (10, PERIOD, 0),
            (100, PERIOD, 900),
            (1_000, PERIOD, 9_900),
            (20_001, PERIOD, 19_800),
            (1_000, Duration::ZERO, 0),
        ];
        for (count, period, expected_millis) in cases {
            let started = Instant::now();
            let (sockets, drain) = start_drain(count, period);
            drain.await.unwrap();
            assert_eq!(started.elapsed().as_millis(), expected_millis, "{count}");
            assert_eq!(count_closed(&sockets), count);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_drain_does_not_wait_for_sockets_that_have_closed_for_another_reason() {
        let started = Instant::now();
        let (mut sockets, drain) = start_drain(1_000, PERIOD);
        sleep(BATCH_INTERVAL / 2).await;
        sockets.truncate(500);
        for inbox in &sockets[5..] {
            inbox.close(CloseCommand::Drop);
        }
        drain.await.unwrap();
        assert_eq!(started.elapsed(), BATCH_INTERVAL);
        assert_eq!(count_closed(&sockets), 5);
    }
}
