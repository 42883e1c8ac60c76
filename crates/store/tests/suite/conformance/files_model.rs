//! The dumb model of a space's files: which version names which, and what was put in the
//! bucket. Everything else is worked out anew.

use std::collections::{BTreeMap, BTreeSet};

use engine::rows::{Batch, VersionFiles};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use store::{DroppedFile, FileUpload, KeptFile, Store};

/// A file by a number, of one chunk or a few.
pub(crate) fn file(number: u8) -> NamedFile {
    NamedFile {
        id: FileId::from_bytes([number; 32]),
        size: 1 + u64::from(number) * 200_000,
    }
}

/// The same id with a size that it hasn't.
pub(crate) fn other_size(file: NamedFile) -> NamedFile {
    NamedFile {
        size: file.size + 1,
        ..file
    }
}

/// Files that a version names.
pub(crate) fn names(version: ContentId, files: &[NamedFile]) -> VersionFiles {
    VersionFiles {
        version,
        files: files.to_vec(),
    }
}

/// What was put of a file.
#[derive(Clone)]
struct Put {
    is_whole: bool,
    upload: FileUpload,
}

/// See the module's documentation.
#[derive(Clone, Default)]
pub(crate) struct FilesModel {
    names: BTreeMap<ContentId, Vec<NamedFile>>,
    withheld: BTreeSet<ContentId>,
    put: BTreeMap<NamedFile, Put>,
    /// Those being deleted, and whether they were put again since.
    deleting: BTreeMap<NamedFile, bool>,
    /// Those of whose id another size was kept while they were named.
    wrong: BTreeSet<NamedFile>,
}

impl FilesModel {
    fn named(&self) -> BTreeSet<NamedFile> {
        self.names.values().flatten().copied().collect()
    }

    fn is_whole(&self, file: &NamedFile) -> bool {
        self.put.get(file).is_some_and(|put| put.is_whole)
    }

    pub(crate) fn kept(&self) -> Vec<KeptFile> {
        let named = self.named().into_iter();
        let kept = named.filter(|it| self.is_whole(it) && !self.deleting.contains_key(it));
        let kept = kept.map(|named| KeptFile {
            named,
            writer: self.put[&named].upload.writer,
        });
        kept.collect()
    }

    pub(crate) fn to_fetch(&self) -> BTreeSet<NamedFile> {
        let mut wanted = self.named();
        wanted.retain(|it| {
            !self.is_whole(it) && !self.deleting.contains_key(it) && !self.wrong.contains(it)
        });
        wanted
    }

    pub(crate) fn dropped(&self) -> Vec<DroppedFile> {
        let named = self.named();
        let put = self.put.iter();
        let dropped = put.filter(|(it, _)| !named.contains(it) || self.deleting.contains_key(it));
        let dropped = dropped.map(|(named, put)| DroppedFile {
            named: *named,
            writer: put.upload.writer,
            upload: put.upload.upload.clone(),
        });
        dropped.collect()
    }

    /// What a batch that fits does.
    pub(crate) fn apply(&mut self, batch: &Batch) {
        let (before, kept) = (self.named(), self.kept());
        let is_new = |file: &NamedFile| !before.contains(file) && !self.put.contains_key(file);
        let withheld = &mut self.withheld;
        let released = batch.released.iter();
        let released = released.filter(|named| withheld.remove(&named.version));
        let naming: Vec<&VersionFiles> = batch.files.iter().chain(released).collect();
        for file in naming.iter().flat_map(|named| &named.files) {
            let is_other = |kept: &KeptFile| kept.named.id == file.id && kept.named != *file;
            if is_new(file) && kept.iter().any(is_other) {
                self.wrong.insert(*file);
            }
        }
        self.withheld.extend(&batch.withheld);
        for named in naming {
            self.names.insert(named.version, named.files.clone());
        }
        for version in &batch.drop_bodies {
            self.names.remove(version);
            self.withheld.remove(version);
        }
        let named = self.named();
        self.wrong.retain(|file| named.contains(file));
    }

    pub(crate) fn begin(&mut self, file: NamedFile, upload: FileUpload) -> bool {
        let is_wanted = self.to_fetch().contains(&file);
        if is_wanted {
            let is_whole = false;
            self.put.insert(file, Put { is_whole, upload });
        }
        is_wanted
    }

    pub(crate) fn note_part(
        &mut self,
        file: NamedFile,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> bool {
        let is_wanted = self.to_fetch().contains(&file);
        let put = self.put.get_mut(&file).map(|put| &mut put.upload);
        let put = put.filter(|put| is_wanted && put.upload.as_deref() == Some(upload));
        put.map(|put| put.parts.insert(index, tag.to_owned()))
            .is_some()
    }

    pub(crate) fn keep(&mut self, file: NamedFile, writer: [u8; 16]) -> bool {
        if self.kept().iter().any(|kept| kept.named == file) {
            return true;
        }
        let upload = FileUpload {
            writer,
            upload: None,
            parts: BTreeMap::new(),
        };
        let is_whole = true;
        self.put.insert(file, Put { is_whole, upload });
        if let Some(again) = self.deleting.get_mut(&file) {
            *again = true;
            return false;
        }
        let is_named = self.named().contains(&file);
        if is_named {
            let others = self.to_fetch().into_iter();
            self.wrong.extend(others.filter(|it| it.id == file.id));
        }
        is_named
    }

    pub(crate) fn lose(&mut self, id: FileId) {
        let lost = self.kept().into_iter().find(|kept| kept.named.id == id);
        self.deleting.extend(lost.map(|kept| (kept.named, false)));
    }

    pub(crate) fn begin_deleting(&mut self, files: &[DroppedFile]) {
        let begun = files.iter().map(|file| (file.named, false));
        self.deleting.extend(begun);
    }

    pub(crate) fn end_deleting(&mut self, files: &[NamedFile]) {
        for file in files {
            if self.deleting.get(file) == Some(&false) {
                self.deleting.remove(file);
                self.put.remove(file);
            }
        }
    }

    /// Checks all that the store says of a space's files against this.
    pub(crate) async fn check(&self, store: &dyn Store, space: ContentId) {
        self.check_wanted(store, space).await;
        self.check_kept(store, space).await;
        self.check_withheld(store, space).await;
        let shard = store.shard_of(&space);
        let dropped = store
            .spaces_with_dropped_files(shard, u64::MAX, usize::MAX)
            .await;
        let is_among = dropped.unwrap().contains(&space);
        assert_eq!(is_among, !self.dropped().is_empty());
    }

    async fn check_wanted(&self, store: &dyn Store, space: ContentId) {
        let wanted = self.to_fetch();
        let opened = store.open(&space).await.unwrap().unwrap();
        let wants_files = !wanted.is_empty() || !self.withheld.is_empty();
        assert_eq!(opened.wants_files, wants_files);
        let mut found = Vec::new();
        loop {
            let page = store.files_to_fetch(&space, found.last(), 3).await.unwrap();
            assert_eq!(page.kept_bytes, self.bytes());
            if page.files.is_empty() {
                break;
            }
            found.extend(page.files);
        }
        let order = |it: &engine::rows::FileToFetch| (it.since, it.named);
        assert!(
            found
                .windows(2)
                .all(|pair| order(&pair[0]) > order(&pair[1]))
        );
        let named: BTreeSet<NamedFile> = found.iter().map(|it| it.named).collect();
        assert_eq!(named, wanted);
        for file in &found {
            let put = self.put.get(&file.named);
            let upload = store.file_upload(&space, &file.named).await.unwrap();
            assert_eq!(upload.as_ref(), put.map(|put| &put.upload));
            let parts = upload.map(|upload| upload.parts).unwrap_or_default();
            assert!(parts.keys().eq(&file.parts));
        }
    }

    async fn check_kept(&self, store: &dyn Store, space: ContentId) {
        let carried = store.carried(None, usize::MAX).await.unwrap();
        let row = carried.iter().find(|row| row.space == space).unwrap();
        assert_eq!(row.file_bytes, self.bytes());
        let mut found: Vec<KeptFile> = Vec::new();
        loop {
            let after = found.last().map(|kept| kept.named.id);
            let page = store.kept_files(&space, after, 3).await.unwrap();
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        let kept = self.kept();
        assert_eq!(found, kept);
        for file in self.put.keys().copied().chain(self.named()) {
            let found = store.kept_file(&space, &file.id).await.unwrap();
            let expected = kept.iter().find(|kept| kept.named.id == file.id);
            assert_eq!(found.as_ref(), expected);
            if !self.to_fetch().contains(&file) {
                assert_eq!(store.file_upload(&space, &file).await.unwrap(), None);
            }
        }
    }

    async fn check_withheld(&self, store: &dyn Store, space: ContentId) {
        let mut found: Vec<ContentId> = Vec::new();
        loop {
            let page = store.withheld(&space, found.last(), 3).await.unwrap();
            if page.is_empty() {
                break;
            }
            found.extend(page);
        }
        let count = found.len();
        let found: BTreeSet<ContentId> = found.into_iter().collect();
        assert_eq!((&found, count), (&self.withheld, self.withheld.len()));
    }

    fn bytes(&self) -> u64 {
        let kept = self.kept().into_iter().map(|kept| kept.named.size);
        let kept = kept.map(|size| size + 32 * size.div_ceil(262_144));
        let of_parts = |file: NamedFile| {
            let parts = self.put.get(&file).map(|put| put.upload.parts.keys());
            let starts = parts.into_iter().flatten();
            let starts = starts.map(|part| u64::from(*part) * 5_242_880);
            let sizes = starts.map(|start| file.size.saturating_sub(start).min(5_242_880));
            sizes.sum::<u64>()
        };
        kept.chain(self.to_fetch().into_iter().map(of_parts)).sum()
    }
}
