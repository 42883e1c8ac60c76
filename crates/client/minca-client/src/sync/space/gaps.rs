//! Warns about the gaps in the writers' lines that a sync has not filled (05 §9).
//!
//! This client reconciles whole collections, which asks a host for every missing version. A
//! separate `want` would find nothing more, and a host may leave it unanswered.

use std::collections::HashSet;
use std::time::Duration;

use minca_record::content_id::ContentId;
use tokio::time::Instant;

use crate::account::Spaces;
use crate::replica::Replica;
use crate::reports::Notice;
use crate::storage::local_store::Gap;
use crate::sync::sessions::Session;

/// A writer uploads its newest versions first, so a host has gaps while an upload lasts. One batch
/// takes over two minutes at 64 kbit/s.
const GRACE_PERIOD: Duration = Duration::from_secs(300);

/// Reports each gap once. Call this after the downloads from the hosts and the mirrors have ended.
pub(crate) fn report_gaps(spaces: &Spaces, replica: &Replica) {
    report(spaces, replica, unreported(replica));
}

fn unreported(replica: &Replica) -> Vec<Gap> {
    let mut gaps = replica.store().gaps().unreported();
    gaps.retain(|gap| !replica.sync().is_pending(&gap.missing));
    gaps
}

fn report(spaces: &Spaces, replica: &Replica, gaps: Vec<Gap>) {
    if !gaps.is_empty() {
        replica.store().gaps().mark_reported(&gaps);
        spaces.notify(Notice::Gaps(replica.space().id(), gaps));
    }
}

/// Reports the lasting gaps of a space that syncs in the background.
#[derive(Default)]
pub(crate) struct GapMonitor {
    listed_revision: Option<u64>,
    /// The missing versions that await their report, and when they were listed.
    suspected: Option<(HashSet<ContentId>, Instant)>,
}

impl GapMonitor {
    /// Call this while no versions are being downloaded. The periodic hellos cause enough calls.
    pub(crate) fn check(
        &mut self,
        spaces: &Spaces,
        replica: &Replica,
        session: &Session,
        now: Instant,
    ) {
        if let Some((suspected, since)) = &self.suspected {
            if now < *since + GRACE_PERIOD || !session.has_tried_all_hosts_since(*since) {
                return;
            }
            let mut gaps = unreported(replica);
            gaps.retain(|gap| suspected.contains(&gap.missing));
            report(spaces, replica, gaps);
            self.suspected = None;
        }
        let revision = replica.store().revision();
        if self.listed_revision.replace(revision) != Some(revision) {
            let missing: HashSet<_> = unreported(replica).iter().map(|gap| gap.missing).collect();
            self.suspected = (!missing.is_empty()).then_some((missing, now));
        }
    }
}
