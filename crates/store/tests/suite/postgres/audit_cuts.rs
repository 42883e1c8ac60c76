//! As `cuts`, for the operator's calls.

use super::cuts::Cuts;
use crate::conformance::audit::{call, end};

#[tokio::test]
async fn a_call_cut_at_any_statement_is_noted_or_not_and_so_is_its_end() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |_| {},
        async |store, ()| store.begin_call(&call(1, 0)).await.map(drop),
        async |store, ()| {
            // Once more where the answer to the first was lost.
            let noted = store.audited_calls(None, 9).await.unwrap();
            assert!((1..=2).contains(&noted.len()));
            assert!(noted.iter().all(|entry| entry.call == call(1, 0)));
        },
    )
    .await;

    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| store.begin_call(&call(1, 0)).await.unwrap(),
        async |store, &number| store.end_call(number, &end(5, false)).await,
        async |store, _| {
            let noted = store.audited_calls(None, 9).await.unwrap();
            assert_eq!(noted[0].end, Some(end(5, false)));
        },
    )
    .await;
}
