//! The operator's calls.

use store::{AUDIT_SECONDS, AuditEntry, AuditTrail, AuditedCall, CallEnd};

/// In seconds since 1970.
const NOW: u64 = 1_790_000_000;

/// A call by a number, made at `at`.
pub(crate) fn call(number: u64, at: u64) -> AuditedCall {
    let is_even = number.is_multiple_of(2);
    AuditedCall {
        at,
        call: format!("call {number}"),
        about: is_even.then(|| "did:key:somebody".to_owned()),
        detail: (!is_even).then(|| "a detail".to_owned()),
    }
}

/// How a call ended that was or wasn't done.
pub(crate) fn end(at: u64, is_done: bool) -> CallEnd {
    CallEnd {
        at,
        error: (!is_done).then(|| "it is not held".to_owned()),
    }
}

async fn numbers(store: &dyn AuditTrail) -> Vec<u64> {
    let calls = store.audited_calls(None, 1_000).await.unwrap();
    calls.iter().map(|entry| entry.number).collect()
}

pub(crate) async fn a_call_is_noted_before_it_is_made_and_once_it_ended(store: &dyn AuditTrail) {
    assert_eq!(store.audited_calls(None, 9).await.unwrap(), []);
    let mut expected = Vec::new();
    for at in 0..5 {
        let call = call(at, NOW + at);
        let number = store.begin_call(&call).await.unwrap();
        let entry = AuditEntry {
            number,
            call,
            end: None,
        };
        expected.insert(0, entry);
        assert_eq!(store.audited_calls(None, 9).await.unwrap(), expected);
    }
    for (place, is_done) in [(0, true), (3, false)] {
        let number = expected[place].number;
        let ended = end(NOW + 10, is_done);
        store.end_call(number, &ended).await.unwrap();
        // Whoever ends it again, or one there is not, changes nothing.
        for number in [number, 1 << 40] {
            let late = end(NOW + 20, !is_done);
            store.end_call(number, &late).await.unwrap();
        }
        expected[place].end = Some(ended);
    }
    assert_eq!(store.audited_calls(None, 9).await.unwrap(), expected);
    let mut pages: Vec<AuditEntry> = Vec::new();
    for length in [2, 2, 1, 0] {
        let before = pages.last().map(|entry| entry.number);
        let page = store.audited_calls(before, 2).await.unwrap();
        assert_eq!(page.len(), length);
        pages.extend(page);
    }
    assert_eq!(pages, expected);
}

pub(crate) async fn a_call_is_kept_for_a_year_and_forgotten_as_others_come(store: &dyn AuditTrail) {
    const OLD: u64 = 25;
    for number in 0..OLD {
        store.begin_call(&call(number, NOW)).await.unwrap();
    }
    let old = numbers(store).await;
    let just_in_time = call(0, NOW + AUDIT_SECONDS);
    store.begin_call(&just_in_time).await.unwrap();
    assert_eq!(numbers(store).await.len() as u64, OLD + 1);

    let late = call(0, NOW + AUDIT_SECONDS + 1);
    let mut latest = 0;
    for _ in 0..3 {
        let before = numbers(store).await.len();
        latest = store.begin_call(&late).await.unwrap();
        assert!(numbers(store).await.len() < before);
    }
    let left = numbers(store).await;
    assert_eq!((left.len(), left[0]), (4, latest));
    // No number comes again, even where all before it are gone.
    let much_later = call(0, NOW + 3 * AUDIT_SECONDS);
    let last = store.begin_call(&much_later).await.unwrap();
    assert_eq!(numbers(store).await, [last]);
    assert!(last > latest && old.iter().all(|number| *number < last));
}
