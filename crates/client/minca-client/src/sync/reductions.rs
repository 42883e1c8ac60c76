//! Decides whether certain removals, unassignments or revocations withdraw a version (03 §5.1).
//!
//! A verdict cannot answer that, because it names only one of the reductions that apply.

use minca_access::history::Verdict;
use minca_access::{Event, Kind};
use minca_record::content_id::ContentId;
use minca_record::did::DidCache;
use minca_record::json::Text;
use minca_record::version::{VerifiedVersion, Version};

use super::gatekeeper::{Gatekeeper, author_account};
use crate::storage::local_store::LocalStore;

/// Some of the applied reductions, other than fork proofs. Any access change outdates them.
pub(crate) struct ReductionSet<'a> {
    gatekeeper: &'a Gatekeeper,
    reductions: Vec<Event>,
    /// The access changes that they strike, such as an assignment by a removed member.
    struck: Vec<ContentId>,
}

impl<'a> ReductionSet<'a> {
    /// The reductions that this device wrote.
    pub(crate) fn own(gatekeeper: &'a Gatekeeper, store: &LocalStore) -> ReductionSet<'a> {
        ReductionSet::select(gatekeeper, store, |reduction| store.is_own(&reduction.id))
    }

    /// The removals by which accounts left. The devices that wrote them have deleted the space.
    pub(crate) fn departures(gatekeeper: &'a Gatekeeper, store: &LocalStore) -> ReductionSet<'a> {
        let is_departure = |reduction: &Event| matches!(&reduction.kind, Kind::Remove { did } if *did == *reduction.root.to_string());
        ReductionSet::select(gatekeeper, store, is_departure)
    }

    /// The reductions of every device.
    pub(crate) fn all(gatekeeper: &'a Gatekeeper, store: &LocalStore) -> ReductionSet<'a> {
        ReductionSet::select(gatekeeper, store, |_| true)
    }

    fn select(
        gatekeeper: &'a Gatekeeper,
        store: &LocalStore,
        filter: impl Fn(&Event) -> bool,
    ) -> ReductionSet<'a> {
        let ids = gatekeeper.history().reductions();
        let mut dids = DidCache::default();
        let reductions: Vec<Event> = ids
            .iter()
            .filter_map(|id| store.get(id))
            .filter(|change| change.collection() != "sys.fork")
            .filter_map(|change| VerifiedVersion::from_stored((*change).clone(), &mut dids))
            .filter_map(|change| gatekeeper.parse_event(&change)?.ok())
            .filter(filter)
            .collect();
        let struck = reductions
            .iter()
            .flat_map(|reduction| gatekeeper.history().strikes(&reduction.id))
            .filter(|strike| strike.takes_effect)
            .map(|strike| strike.event)
            .collect();
        ReductionSet {
            gatekeeper,
            reductions,
            struck,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reductions.is_empty()
    }

    /// Returns whether one of the reductions withdraws a version outside the access collections.
    pub(crate) fn withdraws(&self, version: &Version, store: &LocalStore) -> bool {
        let mut reductions = self.reductions.iter();
        if reductions.any(|reduction| self.cuts_off(reduction, version)) {
            return true;
        }
        if !self.struck.iter().any(|id| self.has_seen(version, id)) {
            return false;
        }
        // A version whose permission was struck is withdrawn without a named reduction.
        let judgement = author_account(version)
            .and_then(|root| self.gatekeeper.judge_record(version, &root, store).ok());
        judgement.is_some_and(|judgement| {
            judgement.verdict == Verdict::Withdrawn && judgement.withdrawn_by.is_none()
        })
    }

    fn cuts_off(&self, reduction: &Event, version: &Version) -> bool {
        let key = version.author();
        let applies = match &reduction.kind {
            Kind::Revoke { target } => {
                target == key && account_text(version) == Some(&reduction.root.to_string().into())
            }
            Kind::Remove { did } | Kind::Assign { did, .. } | Kind::StepDown { did } => {
                account_text(version) == Some(did) && !self.has_seen(version, &reduction.id)
            }
            _ => false,
        };
        let cutoff = &reduction.cutoff;
        applies && !cutoff.covers(key, &version.collection().into(), version.log().n)
    }

    fn has_seen(&self, version: &Version, change: &ContentId) -> bool {
        let mut history = self.gatekeeper.history();
        let mut heads = version.seen().iter();
        heads.any(|head| head == change || history.saw(head, change))
    }
}

/// Like [`author_account`], but cheap enough for a scan of all records, because it parses no key.
fn account_text(version: &Version) -> Option<&Text> {
    let Some(note) = version.proof() else {
        return Some(version.author());
    };
    let payload = note.as_object()?.get("payload")?.as_object()?;
    payload.get("iss")?.as_text()
}
