//! Taking turns with the other tasks of a thread.

use tokio::task::coop::consume_budget;

/// Bytes handled that count as one step. A task has 128 steps before it gives way to others
/// (`tokio::task::coop`), and without this a socket's reads would count as one each, of up to
/// 32 KiB: one peer that says all it may would hold a thread for milliseconds, and as many at once
/// for as many times as long.
const A_STEP: usize = 2 << 10;

/// Steps that are all of a task's turn.
const A_TURN: usize = 128;

/// Counts work on so many bytes towards this task's turn, and lets others run once it is over.
/// Nothing is lost if the future is dropped.
pub async fn consume_budget_for(bytes: usize) {
    for _ in 0..(bytes / A_STEP).min(A_TURN) {
        consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// How often one task works on so many bytes before another one runs.
    async fn in_a_row(bytes: usize) -> usize {
        // Begins a new turn.
        tokio::task::yield_now().await;
        let (done, is_other_done) = (Cell::new(0), Cell::new(false));
        let working = async {
            while !is_other_done.get() {
                done.set(done.get() + 1);
                consume_budget_for(bytes).await;
            }
        };
        let other = async {
            // Runs when the first has given way.
            is_other_done.set(true);
        };
        tokio::join!(biased; working, other);
        done.get()
    }

    #[tokio::test]
    async fn whoever_handles_much_gives_way_sooner() {
        assert_eq!(in_a_row(A_STEP * A_TURN / 4).await, 5);
        assert_eq!(in_a_row(A_STEP).await, A_TURN + 1);
        // Nobody gives way more than once for one thing.
        assert_eq!(in_a_row(100 * A_STEP * A_TURN).await, 2);
    }
}
