//! What a host asks of its bucket is what a vendor bills: it is held to its bars here, and
//! printed by `cargo bench -p bucket --bench bucket_requests`.

mod figures;

use figures::{MOST_BYTES, MOST_FOR_A_FILE, MOST_PUTS, MOST_TO_DELETE};

#[tokio::test]
async fn an_active_space_costs_few_puts_a_day() {
    let day = figures::an_active_day().await;
    assert!(day.puts > 60, "{day:?}");
    assert!(day.puts <= MOST_PUTS, "{day:?}");
    // Compacting looks once at what is there.
    assert!(day.lists <= 2 && day.deletes <= 2, "{day:?}");
}

#[tokio::test]
async fn a_large_space_is_deleted_by_few_requests() {
    let requests = figures::deleting_a_large_space().await;
    assert!(requests > 10, "{requests}");
    assert!(requests <= MOST_TO_DELETE, "{requests}");
}

#[tokio::test]
async fn a_compacted_bucket_has_little_more_than_what_is_held() {
    let (before, after) = figures::bytes_kept().await;
    assert!(before > 1.3, "there was something to compact: {before}");
    assert!(after <= MOST_BYTES, "{after}");
}

#[tokio::test]
async fn a_large_file_is_put_and_read_by_few_requests() {
    let (to_write, to_read) = figures::a_large_file().await;
    assert!(to_write > 200 && to_read > 60, "{to_write}, {to_read}");
    assert!(to_write <= MOST_FOR_A_FILE.0, "{to_write}");
    assert!(to_read <= MOST_FOR_A_FILE.1, "{to_read}");
}
