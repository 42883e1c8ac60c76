//! Cooperative yielding in proportion to the bytes processed.

use tokio::task::coop::consume_budget;

/// Bytes per unit of tokio's task budget. Tokio charges one unit per read regardless of its size,
/// so a bulk transfer would otherwise hold a thread for milliseconds.
const BYTES_PER_UNIT: usize = 2 << 10;

/// Units in a task's budget.
const TASK_BUDGET: usize = 128;

/// Charges the current task for processing `bytes`, and yields if its budget is spent. Cancel safe.
pub async fn consume_budget_for(bytes: usize) {
    for _ in 0..(bytes / BYTES_PER_UNIT).min(TASK_BUDGET) {
        consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Counts the calls that one task makes before another task runs.
    async fn calls_before_yield(bytes: usize) -> usize {
        // Resets the budget.
        tokio::task::yield_now().await;
        let calls = Cell::new(0);
        let is_other_done = Cell::new(false);
        let working = async {
            while !is_other_done.get() {
                calls.set(calls.get() + 1);
                consume_budget_for(bytes).await;
            }
        };
        let other = async {
            // Runs once the first task has yielded.
            is_other_done.set(true);
        };
        tokio::join!(biased; working, other);
        calls.get()
    }

    #[tokio::test]
    async fn larger_inputs_yield_sooner() {
        assert_eq!(
            calls_before_yield(BYTES_PER_UNIT * TASK_BUDGET / 4).await,
            5
        );
        assert_eq!(calls_before_yield(BYTES_PER_UNIT).await, TASK_BUDGET + 1);
        // One call yields at most once.
        assert_eq!(
            calls_before_yield(100 * BYTES_PER_UNIT * TASK_BUDGET).await,
            2
        );
    }
}
