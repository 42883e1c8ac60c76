//! The audit log of operator calls.

use store::{AUDIT_RETENTION_SECONDS, AuditEntry, AuditedCall, CallOutcome, Store};

/// Unix time in seconds.
const NOW: u64 = 1_790_000_000;

/// Test call number `number`, made at time `at`.
pub(crate) fn call(number: u64, at: u64) -> AuditedCall {
    let is_even = number.is_multiple_of(2);
    AuditedCall {
        at,
        actor: "ann".to_owned(),
        call: format!("call {number}"),
        subject: is_even.then(|| "did:key:somebody".to_owned()),
        detail: (!is_even).then(|| "a detail".to_owned()),
    }
}

/// The outcome of a successful or failed call.
pub(crate) fn outcome(at: u64, succeeded: bool) -> CallOutcome {
    CallOutcome {
        at,
        error: (!succeeded).then(|| "the space is not hosted".to_owned()),
    }
}

async fn entry_numbers(store: &Store) -> Vec<u64> {
    let calls = store.audit_entries(None, 1_000).await.unwrap();
    calls.iter().map(|entry| entry.number).collect()
}

pub(crate) async fn a_call_is_recorded_at_its_start_and_at_its_end(store: &Store) {
    assert_eq!(store.audit_entries(None, 9).await.unwrap(), []);
    let mut expected = Vec::new();
    for at in 0..5 {
        let call = call(at, NOW + at);
        let number = store.begin_audit_entry(&call).await.unwrap();
        let entry = AuditEntry {
            number,
            call,
            outcome: None,
        };
        expected.insert(0, entry);
        assert_eq!(store.audit_entries(None, 9).await.unwrap(), expected);
    }
    for (index, succeeded) in [(0, true), (3, false)] {
        let number = expected[index].number;
        let call_outcome = outcome(NOW + 10, succeeded);
        store
            .finish_audit_entry(number, &call_outcome)
            .await
            .unwrap();
        // Finishing an entry twice, or finishing an unknown one, changes nothing.
        for number in [number, 1 << 40] {
            let late = outcome(NOW + 20, !succeeded);
            store.finish_audit_entry(number, &late).await.unwrap();
        }
        expected[index].outcome = Some(call_outcome);
    }
    assert_eq!(store.audit_entries(None, 9).await.unwrap(), expected);
    let mut pages: Vec<AuditEntry> = Vec::new();
    for length in [2, 2, 1, 0] {
        let before = pages.last().map(|entry| entry.number);
        let page = store.audit_entries(before, 2).await.unwrap();
        assert_eq!(page.len(), length);
        pages.extend(page);
    }
    assert_eq!(pages, expected);

    expected.retain(|entry| entry.call.subject.is_some());
    expected.reverse();
    let about = |after| store.audit_entries_about("did:key:somebody", after, 2);
    assert_eq!(about(0).await.unwrap(), expected[..2]);
    assert_eq!(about(expected[1].number).await.unwrap(), expected[2..]);
}

pub(crate) async fn audit_entries_older_than_a_year_are_pruned_by_new_ones(store: &Store) {
    const OLD: u64 = 25;
    for number in 0..OLD {
        store.begin_audit_entry(&call(number, NOW)).await.unwrap();
    }
    let old = entry_numbers(store).await;
    let just_in_time = call(0, NOW + AUDIT_RETENTION_SECONDS);
    store.begin_audit_entry(&just_in_time).await.unwrap();
    assert_eq!(entry_numbers(store).await.len() as u64, OLD + 1);

    let late = call(0, NOW + AUDIT_RETENTION_SECONDS + 1);
    let mut latest = 0;
    for _ in 0..3 {
        let before = entry_numbers(store).await.len();
        latest = store.begin_audit_entry(&late).await.unwrap();
        assert!(entry_numbers(store).await.len() < before);
    }
    let remaining = entry_numbers(store).await;
    assert_eq!((remaining.len(), remaining[0]), (4, latest));
    // Numbers are never reused, even after all earlier entries were pruned.
    let much_later = call(0, NOW + 3 * AUDIT_RETENTION_SECONDS);
    let last = store.begin_audit_entry(&much_later).await.unwrap();
    assert_eq!(entry_numbers(store).await, [last]);
    assert!(last > latest && old.iter().all(|number| *number < last));
}
