//! Tests of `src/metadata/mod.rs`.

use std::time::Duration;

use backup::internals::read_ahead;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn the_next_page_of_a_listing_overlaps_the_work_on_the_previous_page() {
    let pages = stream::iter(0..5).then(async |page| {
        sleep(Duration::from_secs(5)).await;
        stream::iter(page * 10..(page + 1) * 10)
    });
    let mut listed = read_ahead(pages.flatten().boxed(), 20);

    let start = Instant::now();
    for number in 0..50 {
        assert_eq!(listed.next().await, Some(number));
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(listed.next().await, None);
    assert_eq!(start.elapsed().as_secs(), 5 + 50);
}
