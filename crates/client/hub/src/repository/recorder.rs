//! The steps of a recording that need both the scan and the history.

use std::collections::BTreeSet;
use std::io;

use anyhow::Result;
use hub_core::{Draft, Op, Tree};
use minca_client::advanced::replica::Replica;
use terminal::progress::Progress;

use super::arguments::is_within;
use super::disk::DiskSpace;
use super::files::{describe_unread_rules, list_files, unread_ignore_files};
use super::held_files::earlier_contents;
use super::location::Login;
use super::new_rules::announce_new_rules;
use crate::space::{BatchWriter, Store, check_writable};
use crate::text::path_word;
use crate::worktree::{Change, Index, Privacy, RecordOutcome, Scan, Scope, Worktree, has_rules};

pub(super) struct Recorder<'a> {
    pub(super) login: &'a Login,
    pub(super) store: &'a Store,
    pub(super) replica: &'a mut Replica,
    /// The version that is checked out.
    pub(super) base: &'a Tree,
}

impl Recorder<'_> {
    /// Scans the working directory. The rules follow its renamed directories, and the held files
    /// that have returned with a recorded content are released.
    pub(super) fn scan<'s>(
        &mut self,
        worktree: &'s Worktree,
        index: &'s Index,
        scope: &Scope,
    ) -> Result<Scan<'s>> {
        let mut scan = self.scan_once(worktree, index, scope)?;
        let renamed = scan.renamed_directories();
        if !renamed.is_empty()
            && check_writable(self.replica).is_ok()
            && Privacy::load(worktree, index)?.copy_rules(&renamed)
        {
            scan = self.scan_once(worktree, index, scope)?;
        }

        let recorded = earlier_contents(&scan.held_paths(), self.base, self.store)?;
        if scan.release_returned(&recorded)? {
            scan = self.scan_once(worktree, index, &Scope::ALL)?;
        }
        Ok(scan)
    }

    fn scan_once<'s>(
        &mut self,
        worktree: &'s Worktree,
        index: &'s Index,
        scope: &Scope,
    ) -> Result<Scan<'s>> {
        let mut scan = worktree.scan_within(index, scope)?;
        scan.detect_moves_by_content(|blob| {
            let mut content = Vec::new();
            let read = self.store.reader(self.replica).read(&blob, &mut content);
            read.ok().map(|_| content)
        })?;
        scan.detect_lifts(self.base);
        Ok(scan)
    }

    /// Names the new ignore rules, and warns of those that do less than the user may expect. The
    /// caller is about to untrack the `untracked` paths.
    pub(super) fn warn_of_rules(
        &mut self,
        scan: &Scan<'_>,
        changes: &[Change],
        untracked: Option<&BTreeSet<String>>,
    ) {
        let notices = &self.login.notices;
        for (rule, mut paths) in scan.ineffective_rules() {
            paths.retain(|path| !untracked.is_some_and(|roots| is_within(path, roots)));
            paths.sort_unstable();
            let Some(first) = paths.first() else {
                continue;
            };
            let alternative = if has_rules(&rule.file) {
                ". The rule affects every device. To leave a directory off only this device, use `hub exclude` instead"
            } else {
                ""
            };
            notices.warn(format!(
                "the rule {:?} in {} matches tracked paths, which are still synced: {}. To stop syncing a path, \
                 run a command such as `hub rm --cached {}` in the top directory{alternative}",
                rule.line,
                scan.source(&rule),
                list_files(&paths),
                path_word(first)
            ));
        }

        if let Some(warning) = describe_unread_rules(&unread_ignore_files(changes)) {
            notices.warn(format!(
                "{warning}. `hub rm --cached PATH` stops syncing a path that is already recorded"
            ));
        }
        announce_new_rules(scan, self.base, self.store, self.replica, notices);
    }

    /// Stores the contents of the scan's changes, whose number is `count`, and drafts their ops.
    pub(super) fn draft(
        &mut self,
        scan: &Scan<'_>,
        index: &Index,
        count: usize,
    ) -> Result<(BatchWriter, Vec<Op>, RecordOutcome)> {
        let mut batch = self.store.begin(self.replica, self.base.version())?;
        batch.set_space_limit(DiskSpace::measure(&self.login.disks(), index).for_packs());
        let mut draft = Draft::new(self.base, batch.provisional_id(), batch.counter_floor());

        let progress = Progress::files("Recording");
        let mut done = 0;
        let recorded = scan.record(&mut draft, |file, size| {
            done += 1;
            progress.set(done, count as u64);
            match self.store.add_blob(self.replica, &mut batch, file, size) {
                Err(error) if error.is_disk_full() => {
                    Err(io::Error::from(io::ErrorKind::StorageFull).into())
                }
                added => Ok(added?),
            }
        })?;
        Ok((batch, draft.finish(), recorded))
    }
}
