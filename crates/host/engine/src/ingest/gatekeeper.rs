//! Decides what happens to a validated version (02 §9 steps 7 and 8).
//!
//! A version is judged against the rows read for it, with the overlay on top, so it sees the
//! versions that were accepted just before it.

use minca_record::rules::FirstVersion;
use minca_record::version::{Version, check_chain_links};

use super::candidates::Candidate;
use super::overlay::View;
use super::round::Round;
use crate::access::{Decision, Judge, JudgeInput};
use crate::event::Verdict;
use rows::VersionMeta;

pub(super) fn decide(
    candidate: &Candidate,
    view: &View<'_>,
    round: &Round,
    judge: &mut Judge,
) -> Decision {
    let decision = decide_as_new(candidate, view, round, judge);
    if !candidate.is_embargoed() {
        return decision;
    }
    match decision {
        Decision::AwaitReplay | Decision::NeedsFirstBody => decision,
        Decision::Store(Some(Verdict::Stands | Verdict::Unsettled)) => Decision::Released,
        _ => Decision::Embargoed,
    }
}

/// Decides as for a new arrival. An embargoed version is treated as new while it is stored whole.
fn decide_as_new(
    candidate: &Candidate,
    view: &View<'_>,
    round: &Round,
    judge: &mut Judge,
) -> Decision {
    let checked = &candidate.validated.checked;
    let version = candidate.version();
    let is_duplicate = |stored: &VersionMeta| {
        if candidate.is_embargoed() {
            !stored.whole
        } else {
            !would_complete(version, stored, view)
        }
    };
    if view.version(&version.id()).is_some_and(is_duplicate) {
        return Decision::Duplicate;
    }

    let position = |id| view.version(&id).map(VersionMeta::chain_position);
    let prev = version.prev().and_then(position);
    let genesis = version.genesis().and_then(position);
    let chain = match check_chain_links(version, prev.as_ref(), genesis.as_ref()) {
        Ok(chain) => chain,
        Err(error) => return Decision::Refused(error.reason()),
    };
    if let Some(reason) = chain.reason() {
        if !candidate.is_access_change() && judge.was_not_a_member(checked) {
            return Decision::Refused("not-allowed");
        }
        let links = [version.prev(), version.genesis()].into_iter().flatten();
        let missing = links.filter(|id| view.version(id).is_none()).collect();
        return Decision::Later(missing, reason);
    }

    let first = version.genesis().and_then(|id| view.version(&id));
    let creator = first.map_or(checked.root, |first| first.root);
    let first = first.map(|first| FirstVersion {
        retain: first.retain,
        body: match view.placed_first(&first.id) {
            Some(placed) => placed.body(),
            None => round.first_body(&first.id),
        },
    });

    judge.judge(&JudgeInput {
        validated: &candidate.validated,
        creator: &creator,
        first: candidate.has_first.then(|| first.unwrap_or_default()),
    })
}

/// Whether this copy supplies a body to keep: a stub is stored, and it is current or retained
/// (05 §10.1).
fn would_complete(version: &Version, stored: &VersionMeta, view: &View<'_>) -> bool {
    let is_current = || {
        view.record(version.key())
            .is_some_and(|row| row.current == stored.id)
    };
    !stored.whole && !version.is_stub() && (stored.retain || is_current())
}
