//! Tests on real directories, with an in-memory history and blob store.

mod checkout;
mod ignore_rules;
mod links;
mod properties;
mod replaced;
mod scan;
mod scope;
mod times;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use hub_core::{BlobId, Draft, Frontier, History, Kind, NodeId, Op, Projection, ROOT, ReplicaId};

use super::names::Folding;
use super::*;
use crate::file_time::FileTime;

/// Contents by path. A directory has `None`.
type Files = BTreeMap<String, Option<String>>;

/// Parses `path=content` and `directory/` words, and adds their ancestors.
fn files(words: &str) -> Files {
    let mut files = Files::new();
    for word in words.split_whitespace() {
        let (path, content) = word
            .split_once('=')
            .map_or((word.trim_end_matches('/'), None), |(path, text)| {
                (path, Some(text))
            });
        files.extend(ancestors(path).map(|path| (path.to_owned(), None)));
        files.insert(path.to_owned(), content.map(str::to_owned));
    }
    files
}

#[derive(Default)]
struct Blobs(HashMap<BlobId, String>);

impl Blobs {
    fn add(&mut self, content: &str) -> BlobId {
        let blob = BlobId::of(content.as_bytes());
        self.0.insert(blob, content.to_owned());
        blob
    }
}

impl Authorship for Blobs {}

impl BlobSource for Blobs {
    fn read_target(&mut self, blob: BlobId) -> Result<Vec<u8>, Reason> {
        Ok(self
            .0
            .get(&blob)
            .ok_or(Reason::NotDownloaded)?
            .clone()
            .into_bytes())
    }

    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), Reason> {
        Ok(file.write_all(self.0.get(&blob).ok_or(Reason::NotDownloaded)?.as_bytes())?)
    }
}

struct Fixture {
    _directory: tempfile::TempDir,
    worktree: Worktree,
    history: History,
    blobs: Blobs,
    folds_case: bool,
    drafts: u8,
}

impl Fixture {
    /// A tree with the [`files`] of `words` recorded.
    fn new(words: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(STATE_DIRECTORY)).unwrap();
        let worktree = Worktree::new(directory.path());
        worktree.save_index(&Index::default()).unwrap();
        let mut fixture = Self {
            _directory: directory,
            worktree,
            history: History::new(),
            blobs: Blobs::default(),
            folds_case: false,
            drafts: 0,
        };
        fixture.write(words);
        fixture.record();
        fixture
    }

    fn path(&self, path: &str) -> PathBuf {
        self.worktree.root().join(path)
    }

    fn write(&self, words: &str) {
        for (path, content) in files(words) {
            match content {
                Some(content) => fs::write(self.path(&path), content).unwrap(),
                None => fs::create_dir_all(self.path(&path)).unwrap(),
            }
        }
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    fn remove(&self, path: &str) {
        fs::remove_file(self.path(path))
            .or_else(|_| fs::remove_dir_all(self.path(path)))
            .unwrap();
    }

    /// The regular files and directories on disk.
    fn disk(&self) -> Files {
        let mut files = Files::new();
        let mut pending = vec![String::new()];
        while let Some(directory) = pending.pop() {
            for child in fs::read_dir(self.path(&directory))
                .unwrap()
                .map(Result::unwrap)
            {
                let path = join(&directory, child.file_name().to_str().unwrap());
                if child.file_type().unwrap().is_file() {
                    files.insert(path, Some(fs::read_to_string(child.path()).unwrap()));
                } else if child.file_type().unwrap().is_dir() && path != STATE_DIRECTORY {
                    files.insert(path.clone(), None);
                    pending.push(path);
                }
            }
        }
        files
    }

    fn index(&self) -> Index {
        self.worktree.load_index().unwrap()
    }

    fn node(&self, path: &str) -> NodeId {
        self.index().node_at(path).unwrap()
    }

    fn projection(&self, version: &Frontier) -> Projection {
        self.history.tree(version).unwrap().projection()
    }

    /// The contents of the base version.
    fn recorded(&self) -> Files {
        let content = |blob| self.blobs.0.get(&blob).cloned().unwrap_or_default();
        let projection = self.projection(self.index().base());
        projection
            .iter()
            .map(|(path, entry)| {
                (
                    path.to_owned(),
                    (entry.kind == Kind::File).then(|| content(entry.blob)),
                )
            })
            .collect()
    }

    /// The changes as words: `+added`, `-deleted`, `*modified`, `from>to` and `from>to*`.
    fn status(&self) -> String {
        let word = |Change { path, kind, .. }| match kind {
            ChangeKind::Added => format!("+{path}"),
            ChangeKind::Deleted => format!("-{path}"),
            ChangeKind::Modified => format!("*{path}"),
            ChangeKind::Renamed { from, modified } => {
                format!("{from}>{path}{}", if modified { "*" } else { "" })
            }
        };
        let changes = self.worktree.scan(&self.index()).unwrap().changes();
        changes.into_iter().map(word).collect::<Vec<_>>().join(" ")
    }

    fn unmaterialized(&self) -> Vec<(String, Reason)> {
        self.index().unmaterialized
    }

    /// Adds ops on `base` to the history.
    fn author<T>(
        &mut self,
        base: &Frontier,
        edit: impl FnOnce(&mut Draft<'_>, &mut Blobs) -> T,
    ) -> (Vec<Op>, T) {
        self.drafts += 1;
        let tree = self.history.tree(base).unwrap();
        let mut draft = Draft::new(
            &tree,
            ReplicaId::from_bytes([self.drafts; 16]),
            self.history.max_counter(),
        );
        let result = edit(&mut draft, &mut self.blobs);
        let ops = draft.finish();
        for op in &ops {
            self.history.insert(op.clone()).unwrap();
        }
        (ops, result)
    }

    /// Records, calling `after_read` with each content that is stored.
    fn record_with(
        &mut self,
        mut after_read: impl FnMut(&str),
    ) -> Result<(Vec<Op>, Vec<SkippedPath>), Error> {
        let worktree = self.worktree.clone();
        let index = self.index();
        let (ops, recorded) = self.author(index.base(), |draft, blobs| {
            worktree.scan(&index)?.record(draft, |file, _| {
                let mut content = String::new();
                file.read_to_string(&mut content)?;
                after_read(&content);
                Ok(blobs.add(&content))
            })
        });
        let recorded = recorded?;
        worktree.save_index(&recorded.index)?;
        Ok((ops, recorded.skipped))
    }

    fn record(&mut self) -> Vec<Op> {
        self.record_with(|_| ()).unwrap().0
    }

    /// A version with exactly these files, unrelated to the others.
    fn version_of(&mut self, files: &Files) -> Frontier {
        let (ops, ()) = self.author(&Frontier::default(), |draft, blobs| {
            let mut nodes = HashMap::from([("", ROOT)]);
            for (path, content) in files {
                let (parent, name) = split(path);
                let kind = if content.is_some() {
                    Kind::File
                } else {
                    Kind::Directory
                };
                let node = draft.create(nodes[parent], name, kind).unwrap();
                if let Some(content) = content {
                    draft.set_content(node, blobs.add(content)).unwrap();
                }
                nodes.insert(path, node);
            }
        });
        ops.last().map(|op| op.id.into()).unwrap_or_default()
    }

    fn version(&mut self, words: &str) -> Frontier {
        self.version_of(&files(words))
    }

    fn update(
        &mut self,
        version: &Frontier,
        local_changes: LocalChanges,
        between_steps: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Checkout, Error> {
        let target = Target {
            version: version.clone(),
            pinned: false,
        };
        let index = self.index();
        let projection = self.projection(version);
        let wanted = super::checkout::wanted_index(
            self.worktree.root(),
            &target,
            &projection,
            Folding {
                case: self.folds_case,
                unicode_form: false,
            },
        );
        self.worktree.update(
            &index,
            &wanted,
            &projection,
            local_changes,
            &mut self.blobs,
            between_steps,
        )
    }

    /// Checks out `version`, but stops at interruption point number `point`. Returns whether it was
    /// reached.
    fn interrupt(&mut self, version: &Frontier, local_changes: LocalChanges, point: usize) -> bool {
        let mut points = 0..;
        let mut crash = || {
            if points.next() == Some(point) {
                Err(Error::CheckoutInterrupted)
            } else {
                Ok(())
            }
        };
        match self.update(version, local_changes, &mut crash) {
            Err(Error::CheckoutInterrupted) => true,
            result => result.map(|_| false).unwrap(),
        }
    }

    fn checkout(&mut self, version: &Frontier) -> Result<Checkout, Error> {
        self.update(version, LocalChanges::Refuse, &mut || Ok(()))
    }

    /// Checks out a version as `sync` does.
    fn receive(&mut self, version: &Frontier) -> Checkout {
        self.update(version, LocalChanges::Keep, &mut || Ok(()))
            .unwrap()
    }

    /// A version that another device has written on top of the base.
    fn remote(&mut self, edit: impl FnOnce(&mut Draft<'_>, &mut Blobs)) -> Frontier {
        let (ops, ()) = self.author(self.index().base(), edit);
        ops.last().unwrap().id.into()
    }

    fn switch(&mut self, words: &str) -> Result<Checkout, Error> {
        let version = self.version(words);
        self.checkout(&version)
    }
}
