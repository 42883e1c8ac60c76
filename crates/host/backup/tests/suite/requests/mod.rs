//! Enforces budgets on bucket requests, which providers bill for. `cargo bench -p backup --bench
//! bucket_requests` prints the counts.

mod workloads;

use workloads::{
    MAX_DELETE_REQUESTS, MAX_FILE_REQUESTS, MAX_PUTS_PER_DAY, MAX_SPACE_AMPLIFICATION,
};

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn active_space_stays_within_its_daily_put_budget() {
    let day = workloads::active_day_requests().await;
    assert!(day.puts > 60, "{day:?}");
    assert!(day.puts <= MAX_PUTS_PER_DAY, "{day:?}");
    // Compaction lists the bucket only once.
    assert!(day.lists <= 2 && day.deletes <= 2, "{day:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn large_space_deletion_stays_within_its_request_budget() {
    let requests = workloads::space_deletion_requests().await;
    assert!(requests > 10, "{requests}");
    assert!(requests <= MAX_DELETE_REQUESTS, "{requests}");
}

#[tokio::test]
#[ignore = "slow"]
async fn compaction_bounds_space_amplification() {
    let (before, after) = workloads::space_amplification().await;
    assert!(before > 1.3, "the workload must need compaction: {before}");
    assert!(after <= MAX_SPACE_AMPLIFICATION, "{after}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn large_file_stays_within_its_request_budget() {
    let (to_write, to_read) = workloads::large_file_requests().await;
    assert!(to_write > 200 && to_read > 60, "{to_write}, {to_read}");
    assert!(to_write <= MAX_FILE_REQUESTS.0, "{to_write}");
    assert!(to_read <= MAX_FILE_REQUESTS.1, "{to_read}");
}
