//! The versions of a record other than the visible one: retained versions, and this device's lost
//! edits.

use std::collections::HashSet;
use std::sync::Arc;

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::files::{FileRef, file_refs};
use minca_record::version::Version;

use super::edit::elements;
use super::forks::OwnForks;
use super::{Record, Replica, Write, WriteError};
use crate::model::RELEASE;
use crate::model::space::{OpenedBody, Space};
use crate::replica::protocol::gatekeeper::author_account;
use crate::replica::protocol::lost_edits::{
    RecordVersions, is_same_write, is_withdrawn_work, outranks,
};
use crate::replica::protocol::replaced::is_erased_content;
use crate::storage::local_store::DatabaseError;

/// Why readers do not see a [lost edit](crate::LostEdit).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// This device's write lost to a concurrent one (02 §4.3).
    Conflict,
    /// An access change or a fork withdrew this account's write (03 §5.1). The change may have been
    /// meant to stop the write, so only the user should restore it.
    Withdrawn,
    /// A withdrawn edit has replaced this content, which **another account may have written**.
    /// Restoring it makes this account its author, so only the user should do that.
    Hidden,
    /// The user has [imported](crate::Client::import_lost_edits) this content from an earlier copy.
    /// **Another account may have written it.** No sync and no later edit restores or erases it.
    Imported,
    /// Another account or device has replaced this device's write, or a restore has replaced this
    /// content. Only [`replaced_edits`](crate::SpaceHandle::replaced_edits) lists it.
    Replaced,
}

/// Why a [lost edit](crate::LostEdit) should be restored only after the user has looked at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreRisk {
    /// Another device signed the withdrawn write, and that device may be stolen.
    OtherDevice,
    /// A restore erases changes that the edit has not seen. After a conflict, an edit has this risk
    /// unless it and the winner replace the same version. An imported edit has this risk unless its
    /// record is deleted and has no later lost edit.
    NewerWork,
    /// This account has neither written the imported edit nor deleted its record.
    OtherAccount,
}

impl Replica {
    /// Returns a record's superseded versions that stand and still have a body, latest first.
    pub(crate) fn earlier_versions(&self, collection: &str, key: &str) -> Vec<Record> {
        let visible = self.record(key).map(|record| record.id);
        self.store
            .whole_versions_at(key)
            .filter(|version| !version.deleted())
            .filter(|version| version.collection() == collection && Some(version.id()) != visible)
            .filter(|version| self.stands(version))
            .filter_map(|version| self.to_record(&version))
            .collect()
    }

    /// Returns the lost edits of all collections, in the order in which they were lost. Those that
    /// have lost to a twin come last.
    pub(crate) fn lost_edits(&self) -> Vec<Version> {
        self.collect_withdrawn_writes();
        let mut edits = self.store.lost_edits().all();
        edits.retain(|edit| self.is_offered(edit));
        let keys = self.store.keys_with_twins();
        let twins = keys.iter().filter_map(|key| self.lost_twin(key));
        edits.extend(twins.map(Arc::unwrap_or_clone));
        edits
    }

    /// Returns the replaced edits whose content readers do not see, oldest first.
    pub(crate) fn replaced_edits(&self) -> Vec<Version> {
        let mut edits = self.store.replaced_edits();
        edits.retain(|edit| {
            let record = RecordVersions::of(edit, self.gatekeeper(), &self.store);
            let visible = record.visible();
            self.is_rescuable(edit)
                && !visible.is_some_and(|visible| record.has_same_content(&visible, edit))
        });
        edits
    }

    /// Erases the replaced edits and kept files that have expired or do not fit, if that is due.
    /// Returns whether the mirrors must delete files.
    pub(super) fn trim_replaced(&mut self) -> bool {
        let has_freed_files = self.store.trim_replaced_if_due();
        if has_freed_files {
            self.sync.remove_freed_files(&mut self.store);
        }
        has_freed_files
    }

    /// An access change can make an edit obsolete before the next rescue erases it.
    pub(super) fn is_offered(&self, edit: &Version) -> bool {
        self.store.lost_edits().is_imported(edit)
            || (self.is_rescuable(edit)
                && !RecordVersions::of(edit, self.gatekeeper(), &self.store).is_obsolete(edit))
    }

    pub(crate) fn loss_cause(&self, edit: &Version) -> LossCause {
        if self.store.lost_edits().is_imported(edit) {
            return LossCause::Imported;
        }
        let record = RecordVersions::of(edit, self.gatekeeper(), &self.store);
        let is_source = record
            .source()
            .is_some_and(|source| is_same_write(&source, edit) && record.is_hidden(&source));
        if is_source {
            LossCause::Hidden
        } else if record.stands(edit) {
            LossCause::Conflict
        } else {
            LossCause::Withdrawn
        }
    }

    pub(crate) fn restore_risk(&self, edit: &Version) -> Option<RestoreRisk> {
        let record = RecordVersions::of(edit, self.gatekeeper(), &self.store);
        if !record.stands(edit) && !self.is_signed_here(edit) {
            return Some(RestoreRisk::OtherDevice);
        }
        if self.store.lost_edits().is_imported(edit) {
            return self.import_risk(&record, edit);
        }
        // Two first versions replace the same thing: nothing.
        let loss = self.loss_to_twin(edit.key());
        let has_edited_twin = loss.is_some_and(|loss| loss.winner.seq() > 0);
        (has_edited_twin || record.has_newer_work(edit)).then_some(RestoreRisk::NewerWork)
    }

    fn import_risk(&self, record: &RecordVersions<'_>, edit: &Version) -> Option<RestoreRisk> {
        let Some(delete) = record.visible().filter(|visible| visible.deleted()) else {
            return Some(RestoreRisk::NewerWork);
        };

        let mut others = self.store.lost_edits().all_at(edit.key()).into_iter();
        if others.any(|other| outranks(&other, edit) && !other.deleted() && self.is_offered(&other))
        {
            return Some(RestoreRisk::NewerWork);
        }

        let account = Some(self.device.account().did());
        let is_own = author_account(edit) == account || author_account(&delete) == account;
        (!is_own).then_some(RestoreRisk::OtherAccount)
    }

    /// Returns the files of a version that this device lacks.
    pub(crate) fn missing_files(&self, version: &Version) -> Vec<FileRef> {
        let mut files = file_refs(version);
        files.retain(|file| !self.sync.files().is_complete(&file.id));
        files
    }

    /// Adds the account's withdrawn writes to the lost edits: for each record, the latest of each
    /// device.
    ///
    /// A reduction displaces no body, so this can wait until somebody needs the lost edits.
    pub(crate) fn collect_withdrawn_writes(&self) {
        let Some(reductions) = self.gatekeeper().reductions_digest() else {
            return;
        };

        let account = self.device.account().did();
        let conditions = ContentId::of(format!("{RELEASE} {account} {reductions}").as_bytes());
        let watermark = self
            .store
            .watermark("withdrawn writes", conditions.to_string());

        let forks = OwnForks::new(self);
        let is_own = |version: &Version| {
            self.store.is_own(&version.id())
                || (forks.reaches(version) && author_account(version) == Some(account))
        };
        let is_wanted = |name: &str| !self.is_rescued_by_app(name);

        let lines = self.store.lines();
        let ids = lines.signed_for(&account, watermark.get(), is_wanted);

        let mut collected = HashSet::new();
        for write in ids.iter().filter_map(|id| self.store.get(id)) {
            if !self.is_rescuable(&write)
                || self.gatekeeper().verdict(&write, &self.store) != Verdict::Withdrawn
            {
                continue;
            }

            let is_latest = if is_own(&write) {
                let latest = self
                    .store
                    .versions_at(write.key())
                    .find(|version| is_own(version));
                latest.is_some_and(|latest| latest.id() == write.id())
            } else {
                is_withdrawn_work(&self.store, self.gatekeeper(), &write)
                    && collected.insert((write.key().to_owned(), signing_key(&write)))
            };
            if is_latest && !self.store.lost_edits().was_reported(write.id()) {
                self.store.lost_edits().keep(&write);
            }
        }

        watermark.set(self.store.revision());
        self.store.save_caches();
    }

    /// Writes a lost or replaced edit again as the record's next version, which also erases that
    /// edit. The content that it replaces becomes the record's replaced edit.
    pub(crate) fn restore_lost_edit(
        &mut self,
        key: &str,
        id: ContentId,
        now: UnixTime,
    ) -> Result<(), WriteError> {
        let mut edits = self.store.lost_edits().all_at(key).into_iter();
        let replaced = self.store.replaced_edit(key).filter(|edit| edit.id() == id);
        let is_replaced = replaced.is_some();
        let lost = edits
            .find(|edit| edit.id() == id && self.is_offered(edit))
            .or(replaced)
            .or_else(|| self.lost_twin(key).map(Arc::unwrap_or_clone))
            .filter(|edit| edit.id() == id)
            .ok_or(WriteError::NoRecord)?;
        let mut write = repetition(self.space(), &lost)?;
        write.key = Some(self.live_key(lost.collection(), key));
        let version = self.drafter().prepare(write, now)?;
        let is_at_twin = version.key() != key;

        let winner = RecordVersions::of(&version, self.gatekeeper(), &self.store).visible();
        let winner =
            winner.filter(|winner| is_erased_content(&self.store, self.gatekeeper(), winner));

        // Storing the version erases any other kind of lost edit.
        if is_at_twin || self.store.lost_edits().is_imported(&lost) {
            self.store.erase_lost_edit(&id);
        }
        if is_at_twin {
            self.store.lost_edits().mark_reported(id);
        }
        self.stage_own(version);
        // This follows the write, because a restored delete erases the record's replaced edit.
        if is_replaced && (is_at_twin || winner.is_none()) {
            self.store.erase_replaced(key);
        }
        if let Some(winner) = winner {
            self.store.keep_replaced(&winner);
        }
        Ok(self.commit_own()?)
    }

    /// Erases a lost or replaced edit, and the files that nothing else references.
    pub(crate) fn dismiss_lost_edit(&mut self, id: ContentId) -> Result<(), DatabaseError> {
        self.store.lost_edits().mark_reported(id);
        self.store.erase_lost_edit(&id);
        let stored = self.store.get(&id);
        let replaced = stored.and_then(|version| self.store.replaced_edit(version.key()));
        if let Some(edit) = replaced.filter(|edit| edit.id() == id) {
            self.store.erase_replaced(edit.key());
        }
        self.store.commit()?;
        self.sync.remove_freed_files(&mut self.store);
        // No version has changed, but the mirrors must delete the files.
        self.request_push();
        Ok(())
    }
}

/// Returns the DID of the device key that signed a version.
pub(crate) fn signing_key(version: &Version) -> String {
    version.author().as_str().unwrap_or_default().to_owned()
}

/// Returns the write that has the content of `source`, or fails if its body cannot be decrypted.
pub(super) fn repetition(space: &Space, source: &Version) -> Result<Write, WriteError> {
    let (opened, links) = space.open_with_links(source);
    let body = match opened {
        OpenedBody::Body(body) => Some(body),
        OpenedBody::Deleted => None,
        OpenedBody::Stub | OpenedBody::Unreadable => return Err(WriteError::ContentUnavailable),
    };
    Ok(Write {
        links: elements(links.as_ref()).to_vec(),
        files: elements(source.member("files")).to_vec(),
        tags: elements(source.member("tags")).to_vec(),
        retain: source.retain(),
        ..Write::new(source.collection(), Some(source.key().to_owned()), body)
    })
}
