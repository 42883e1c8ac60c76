//! Decides when files that could not be fetched are tried again.

use limits::Backoff;

use crate::event::Millis;

/// Initial backoff before unavailable files are requested again.
const FILE_RESCAN_INITIAL: Millis = 30_000;

/// Maximum backoff before unavailable files are requested again.
const FILE_RESCAN_MAX: Millis = 3_600_000;

/// Peers that connect within this window share one scan.
const NEW_PEER_DEBOUNCE: Millis = 1_000;

/// Maximum rescan interval while over quota, since other spaces may free some.
const QUOTA_POLL_INTERVAL: Millis = 10 * 60 * 1_000;

/// Delay before a rescan after bodies were dropped, which frequent edits do constantly.
const QUOTA_FREED_DEBOUNCE: Millis = 10 * 1_000;

/// The most significant reason for which a file was deferred since the last rescan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deferred {
    Unavailable,
    OverQuota,
}

/// The timers that restart the scan of pending files.
#[derive(Debug)]
pub(super) struct RescanTimer {
    deferred: Option<Deferred>,
    /// When all sources are asked for all pending files again.
    rescan_at: Option<Millis>,
    backoff: Backoff,
    /// New files became pending after `rescan_at` was set.
    has_new_files: bool,
    /// When newly connected peers are asked for the deferred files.
    new_peers_at: Option<Millis>,
}

impl RescanTimer {
    pub(super) fn new() -> RescanTimer {
        RescanTimer {
            deferred: None,
            rescan_at: None,
            backoff: Backoff::new(FILE_RESCAN_INITIAL, FILE_RESCAN_MAX),
            has_new_files: false,
            new_peers_at: None,
        }
    }

    /// Records that a pending file cannot be fetched now.
    pub(super) fn defer(&mut self, reason: Deferred) {
        self.deferred = self.deferred.max(Some(reason));
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    pub(super) fn on_quota_freed(&mut self, now: Millis) {
        if self.deferred == Some(Deferred::OverQuota) {
            self.rescan_by(now + QUOTA_FREED_DEBOUNCE);
        }
    }

    pub(super) fn on_new_files(&mut self) {
        self.backoff.reset();
        self.has_new_files = true;
    }

    pub(super) fn on_new_peer(&mut self, now: Millis) {
        if self.deferred.is_some() {
            self.new_peers_at.get_or_insert(now + NEW_PEER_DEBOUNCE);
        }
    }

    /// Schedules the next rescan, with backoff, if files are deferred.
    pub(super) fn schedule(&mut self, now: Millis) {
        if !std::mem::take(&mut self.has_new_files) && self.rescan_at.is_some() {
            return;
        }
        let delay = match self.deferred {
            Some(Deferred::OverQuota) => self.backoff.next_delay(QUOTA_POLL_INTERVAL),
            Some(Deferred::Unavailable) => self.backoff.next_delay(FILE_RESCAN_MAX),
            None => return,
        };
        self.rescan_by(now + delay);
    }

    fn rescan_by(&mut self, due: Millis) {
        self.rescan_at = Some(self.rescan_at.map_or(due, |at| at.min(due)));
    }

    pub(super) fn next_wake(&self) -> Option<Millis> {
        self.rescan_at.into_iter().chain(self.new_peers_at).min()
    }

    /// Whether a full rescan has just become due.
    pub(super) fn take_rescan(&mut self, now: Millis) -> bool {
        let is_due = self.rescan_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.deferred = None;
        }
        is_due
    }

    /// Whether the scan for newly connected peers has just become due.
    pub(super) fn take_new_peers(&mut self, now: Millis) -> bool {
        self.new_peers_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rescans_back_off_but_poll_the_quota_regularly() {
        let mut timer = RescanTimer::new();
        for seconds in [30, 60, 120, 240, 480, 600, 600] {
            // The scan has not found the files yet.
            timer.schedule(0);
            timer.defer(Deferred::OverQuota);
            timer.defer(Deferred::Unavailable);
            timer.schedule(0);
            assert_eq!(timer.next_wake(), Some(seconds * 1_000));
            assert!(timer.take_rescan(seconds * 1_000));
        }
    }
}
