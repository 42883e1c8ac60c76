//! Source selection: which peer to ask for which part of a file (05 §16.6).

use minca_sync::message::PartSelection;

use super::fetch::Fetch;
use super::fetcher::Fetcher;
use super::source::FileKey;
use crate::event::{Millis, PeerId};

impl Fetcher {
    /// Picks a peer with fewer than `max` requests.
    ///
    /// Peers that delivered part of the file or sent the version naming it are preferred, even if
    /// that means waiting for them. `needs_budget` is whether upload budget must be reserved first.
    pub(super) fn select_source(
        &self,
        fetch: &Fetch,
        max: usize,
        needs_budget: bool,
    ) -> Option<PeerId> {
        let file = &fetch.key();
        let senders = self.senders.iter().rev();
        let senders = senders.filter(|(id, _)| *id == fetch.named.id);
        let preferred = fetch.sources().chain(senders.map(|(_, peer)| *peer));
        let mut has_preferred = false;
        for peer in preferred {
            let Some(source) = self.sources.get(&peer).filter(|it| it.may_have(file)) else {
                continue;
            };
            has_preferred = true;
            if source.has_free_slot(max, needs_budget) {
                return Some(peer);
            }
        }
        let mut sources = self.sources.iter().filter(|_| !has_preferred);
        let idle = sources
            .find(|(_, source)| source.has_free_slot(max, needs_budget) && source.may_have(file));
        idle.map(|(peer, _)| *peer)
    }

    /// Picks a peer to probe with a request for the chunk list, so that a multi-part file can be
    /// fetched from several sources.
    pub(super) fn select_probe(&self, index: usize) -> Option<PeerId> {
        let fetch = self.files.get(index).filter(|fetch| fetch.can_probe())?;
        let file = &fetch.key();
        let is_sender = |peer: &PeerId| self.senders.contains(&(fetch.named.id, *peer));
        let mut sources = self.sources.iter();
        let idle = sources.find(|(peer, source)| {
            source.has_free_slot(1, true)
                && source.may_have(file)
                && !is_sender(peer)
                && !fetch.involves(**peer)
        });
        idle.map(|(peer, _)| *peer)
    }

    /// Picks an idle source for a hedged request, so that a slow peer cannot stall a part. Sets a
    /// timer if it is too early.
    pub(super) fn select_hedge(
        &mut self,
        index: usize,
        now: Millis,
    ) -> Option<(PeerId, PartSelection)> {
        let fetch = self.files.get(index)?;
        let file = fetch.key();
        let overdue = fetch.overdue_chunks(now)?;
        let idle = fetch.sources().find(|peer| {
            let source = self.sources.get(peer);
            source.is_some_and(|source| source.has_free_slot(1, true) && source.may_have(&file))
        })?;
        match overdue {
            Ok(chunks) => Some((idle, chunks)),
            Err(due) => {
                self.hedge_at = Some(self.hedge_at.map_or(due, |overdue| overdue.min(due)));
                None
            }
        }
    }

    /// Whether any peer, busy or not, may have the file.
    pub(super) fn has_possible_source(&self, file: &FileKey) -> bool {
        self.sources.values().any(|source| source.may_have(file))
    }
}
