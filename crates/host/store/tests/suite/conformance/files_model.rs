//! A naive reference model of a space's files. It records references and uploads, and recomputes
//! everything else on demand.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use rows::{Batch, VersionFiles};
use store::{DroppedFile, FileUpload, Store, StoredFile};

/// Test file number `number`, one or a few chunks long.
pub(crate) fn file(number: u8) -> FileRef {
    FileRef {
        id: FileId::from_bytes([number; 32]),
        size: 1 + u64::from(number) * 200_000,
    }
}

/// The same file id with a wrong size.
pub(crate) fn with_wrong_size(file: FileRef) -> FileRef {
    FileRef {
        size: file.size + 1,
        ..file
    }
}

/// The files that a version references.
pub(crate) fn version_files(version: ContentId, files: &[FileRef]) -> VersionFiles {
    VersionFiles {
        version,
        files: files.to_vec(),
    }
}

/// A complete or partial upload of a file.
#[derive(Clone)]
struct UploadState {
    is_complete: bool,
    upload: FileUpload,
}

/// The expected file state of one space.
#[derive(Clone, Default)]
pub(crate) struct FilesModel {
    references: BTreeMap<ContentId, Vec<FileRef>>,
    embargoed: BTreeSet<ContentId>,
    uploads: BTreeMap<FileRef, UploadState>,
    /// Files being deleted, and whether each was uploaded again since its deletion started.
    deleting: BTreeMap<FileRef, bool>,
    /// Files that were referenced while the same id was stored with another size.
    wrong_size: BTreeSet<FileRef>,
    /// Files that were stored and then failed a check.
    lost: BTreeSet<FileRef>,
}

impl FilesModel {
    fn referenced(&self) -> BTreeSet<FileRef> {
        self.references.values().flatten().copied().collect()
    }

    fn is_complete(&self, file: &FileRef) -> bool {
        self.uploads
            .get(file)
            .is_some_and(|state| state.is_complete && !self.lost.contains(file))
    }

    pub(crate) fn stored(&self) -> Vec<StoredFile> {
        let referenced = self.referenced().into_iter();
        let stored =
            referenced.filter(|file| self.is_complete(file) && !self.deleting.contains_key(file));
        let stored = stored.map(|file_ref| StoredFile {
            file_ref,
            writer: self.uploads[&file_ref].upload.writer,
        });
        stored.collect()
    }

    pub(crate) fn to_fetch(&self) -> BTreeSet<FileRef> {
        let mut wanted = self.referenced();
        wanted.retain(|file| {
            !self.is_complete(file)
                && !self.deleting.contains_key(file)
                && !self.wrong_size.contains(file)
        });
        wanted
    }

    pub(crate) fn dropped(&self) -> Vec<DroppedFile> {
        let referenced = self.referenced();
        let uploads = self.uploads.iter();
        let dropped = uploads
            .filter(|(file, _)| !referenced.contains(file) || self.deleting.contains_key(file));
        let dropped = dropped.map(|(file_ref, state)| DroppedFile {
            file_ref: *file_ref,
            writer: state.upload.writer,
            upload: state.upload.upload.clone(),
        });
        dropped.collect()
    }

    /// Applies a valid batch.
    pub(crate) fn apply(&mut self, batch: &Batch) {
        let before = self.referenced();
        let stored = self.stored();
        let is_new = |file: &FileRef| !before.contains(file) && !self.uploads.contains_key(file);
        let embargoed = &mut self.embargoed;
        let released = batch.released.iter();
        let released = released.filter(|entry| embargoed.remove(&entry.version));
        let added: Vec<&VersionFiles> = batch.files.iter().chain(released).collect();
        for file in added.iter().flat_map(|entry| &entry.files) {
            let is_other =
                |stored: &StoredFile| stored.file_ref.id == file.id && stored.file_ref != *file;
            if is_new(file) && stored.iter().any(is_other) {
                self.wrong_size.insert(*file);
            }
        }
        self.embargoed.extend(&batch.embargoed);
        for entry in added {
            self.references.insert(entry.version, entry.files.clone());
        }
        for version in &batch.drop_bodies {
            self.references.remove(version);
            self.embargoed.remove(version);
        }
        let referenced = self.referenced();
        self.wrong_size.retain(|file| referenced.contains(file));
        // A lost file that is referenced again counts as stored until its next check.
        for file in referenced.difference(&before) {
            if self
                .uploads
                .get(file)
                .is_some_and(|file| file.upload.parts.is_empty())
            {
                self.lost.remove(file);
            }
        }
    }

    pub(crate) fn begin_upload(&mut self, file: FileRef, upload: FileUpload) -> bool {
        let is_wanted = self.to_fetch().contains(&file);
        if is_wanted {
            let is_complete = self.lost.contains(&file);
            self.uploads.insert(
                file,
                UploadState {
                    is_complete,
                    upload,
                },
            );
        }
        is_wanted
    }

    pub(crate) fn record_part(
        &mut self,
        file: FileRef,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> bool {
        let is_wanted = self.to_fetch().contains(&file);
        let state = self.uploads.get_mut(&file).map(|state| &mut state.upload);
        let state = state.filter(|state| is_wanted && state.upload.as_deref() == Some(upload));
        state
            .map(|state| state.parts.insert(index, tag.to_owned()))
            .is_some()
    }

    pub(crate) fn finish_upload(&mut self, file: FileRef, writer: [u8; 16]) -> bool {
        if self.stored().iter().any(|stored| stored.file_ref == file) {
            return true;
        }
        let upload = FileUpload {
            writer,
            upload: None,
            parts: BTreeMap::new(),
        };
        let is_complete = true;
        self.lost.remove(&file);
        self.uploads.insert(
            file,
            UploadState {
                is_complete,
                upload,
            },
        );
        if let Some(uploaded_again) = self.deleting.get_mut(&file) {
            *uploaded_again = true;
            return false;
        }
        let is_referenced = self.referenced().contains(&file);
        if is_referenced {
            let others = self.to_fetch().into_iter();
            self.wrong_size
                .extend(others.filter(|other| other.id == file.id));
        }
        is_referenced
    }

    pub(crate) fn mark_lost(&mut self, id: FileId) {
        let lost = self
            .stored()
            .into_iter()
            .find(|stored| stored.file_ref.id == id);
        self.lost.extend(lost.map(|stored| stored.file_ref));
    }

    pub(crate) fn begin_deleting(&mut self, files: &[DroppedFile]) {
        let started = files.iter().map(|file| (file.file_ref, false));
        self.deleting.extend(started);
    }

    pub(crate) fn finish_deleting(&mut self, files: &[FileRef]) {
        for file in files {
            if self.deleting.get(file) == Some(&false) {
                self.deleting.remove(file);
                self.uploads.remove(file);
                self.lost.remove(file);
            }
        }
    }

    /// Asserts that the store's file state for `space` matches the model.
    pub(crate) async fn check(&self, store: &Store, space: ContentId) {
        self.check_wanted(store, space).await;
        self.check_stored(store, space).await;
        self.check_embargoed(store, space).await;
        let shard = store.shard_of(&space);
        let dropped = store
            .spaces_with_dropped_files(shard, u64::MAX, usize::MAX)
            .await;
        let is_listed = dropped.unwrap().contains(&space);
        assert_eq!(is_listed, !self.dropped().is_empty());
    }

    async fn check_wanted(&self, store: &Store, space: ContentId) {
        let wanted = self.to_fetch();
        let opened = store.open_space(&space).await.unwrap().unwrap();
        let wants_files = !wanted.is_empty() || !self.embargoed.is_empty();
        assert_eq!(opened.has_pending_files, wants_files);
        let mut found = Vec::new();
        loop {
            let page = store.files_to_fetch(&space, found.last(), 3).await.unwrap();
            assert_eq!(page.stored_bytes, self.bytes());
            if page.files.is_empty() {
                break;
            }
            found.extend(page.files);
        }
        let order = |file: &rows::PendingFile| (file.wanted_since, file.file_ref);
        assert!(
            found
                .windows(2)
                .all(|pair| order(&pair[0]) > order(&pair[1]))
        );
        let listed: BTreeSet<FileRef> = found.iter().map(|file| file.file_ref).collect();
        assert_eq!(listed, wanted);
        for file in &found {
            let state = self.uploads.get(&file.file_ref);
            let upload = store.file_upload(&space, &file.file_ref).await.unwrap();
            assert_eq!(upload.as_ref(), state.map(|state| &state.upload));
            let parts = upload.map(|upload| upload.parts).unwrap_or_default();
            assert!(parts.keys().eq(&file.stored_parts));
        }
    }

    async fn check_stored(&self, store: &Store, space: ContentId) {
        let hosted = store.hosted_spaces(None, usize::MAX).await.unwrap();
        let row = hosted.iter().find(|row| row.space == space).unwrap();
        assert_eq!(row.file_bytes, self.bytes());
        let mut found: Vec<StoredFile> = Vec::new();
        loop {
            let after = found.last().map(|stored| stored.file_ref.id);
            let page = store.stored_files(&space, after, 3).await.unwrap();
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        let stored = self.stored();
        assert_eq!(found, stored);
        for file in self.uploads.keys().copied().chain(self.referenced()) {
            let found = store.stored_file(&space, &file.id).await.unwrap();
            let expected = stored.iter().find(|stored| stored.file_ref.id == file.id);
            assert_eq!(found.as_ref(), expected);
            if !self.to_fetch().contains(&file) {
                assert_eq!(store.file_upload(&space, &file).await.unwrap(), None);
            }
        }
    }

    async fn check_embargoed(&self, store: &Store, space: ContentId) {
        let mut found: Vec<ContentId> = Vec::new();
        loop {
            let page = store
                .embargoed_versions(&space, found.last(), 3)
                .await
                .unwrap();
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        let count = found.len();
        let found: BTreeSet<ContentId> = found.into_iter().collect();
        assert_eq!((&found, count), (&self.embargoed, self.embargoed.len()));
    }

    fn bytes(&self) -> u64 {
        let stored = self.stored().into_iter().map(|stored| stored.file_ref.size);
        let stored = stored.map(|size| size + 32 * size.div_ceil(262_144));
        let part_bytes = |file: FileRef| {
            let parts = self
                .uploads
                .get(&file)
                .map(|state| state.upload.parts.keys());
            let starts = parts.into_iter().flatten();
            let starts = starts.map(|part| u64::from(*part) * 5_242_880);
            let sizes = starts.map(|start| file.size.saturating_sub(start).min(5_242_880));
            sizes.sum::<u64>()
        };
        stored
            .chain(self.to_fetch().into_iter().map(part_bytes))
            .sum()
    }
}
