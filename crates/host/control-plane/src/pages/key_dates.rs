//! The dates with which a page begins.

use billing::standing::Standing;
use minca_hosting::retention::Cause;

use crate::wording::FormatNumber;

const KEPT: &str = "Data kept until";

/// A label and its date.
pub(super) type KeyDate = (&'static str, String);

/// Returns the dates of the notice that deletes data first. A space that the account has left or
/// lost needs no action, so its notice does not count.
pub(super) fn of_notices(standing: &Standing, now: u64) -> Vec<KeyDate> {
    let notices = standing.notices.iter().map(|stated| stated.notice);
    let first = notices
        .filter(|notice| !matches!(notice.cause, Cause::Removed | Cause::PassDeleted))
        .filter(|notice| !standing.kept_by_others.contains(notice))
        .min_by_key(|notice| notice.delete_at);
    let Some(notice) = first else {
        return Vec::new();
    };

    let kept = (KEPT, notice.delete_at.long_date());
    match notice.cause {
        // An idle account stays online until its deletion.
        Cause::Idle => vec![kept],
        cause if cause.affects_all_spaces() => vec![offline(notice.ends_at, now), kept],
        _ => vec![
            ("Some data offline from", notice.ends_at.long_date()),
            ("That data kept until", kept.1),
        ],
    }
}

/// Like [`of_notices`], with labels that do not reveal a cause.
pub(super) fn for_stranger(standing: &Standing, now: u64) -> Vec<KeyDate> {
    let offline = standing.offline_at().map(|at| offline(at, now));
    let kept = standing.delete_at().map(|at| (KEPT, at.long_date()));
    offline.into_iter().chain(kept).collect()
}

/// Labels the time `at`, when everything goes or went offline.
pub(super) fn offline(at: u64, now: u64) -> KeyDate {
    let label = if at <= now {
        "Offline since"
    } else {
        "Offline from"
    };
    (label, at.long_date())
}
