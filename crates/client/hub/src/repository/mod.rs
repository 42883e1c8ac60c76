//! A working directory together with its space. The directory `.hub` holds:
//!
//! ```text
//! config              the data folder, the account and the space
//! index, base         the version that the files show
//! ignore-rules        the ignore rules that stay in force until the user accepts their end
//! labels              private checkpoints and refs
//! snapshot, summary   caches, which are rebuilt when damaged
//! missing-packs       the packs that each host lacked when it was last asked
//! mirror-status       what each mirror lacked when it was last used
//! state/              this working directory's device key, journal, file cache and list of mirrors
//! next-space          the space that an interrupted prune was switching to
//! earlier-spaces      the spaces whose history an unfinished prune has yet to delete
//! queue, lock, watch  lock files
//! watch-problems      what a running `watch` cannot do
//! tmp/                files being staged
//! ```

mod changes;
mod completeness;
mod conflicts;
mod contents;
mod edits;
mod handover;
mod hosts;
mod labels;
mod location;
mod lock;
mod merge;
mod mirrors;
mod monitor;
mod prune;
mod restore;
mod summary;
mod sync;
mod text;
mod watch;

use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, Result};
use client_cli::member::take_messages;
use hub_core::{BlobId, Fold, Frontier, OpId, Tree};
use minca_client::Member;
use minca_client::replica::Replica;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;

pub(crate) use changes::{Change, RecordOptions, Recording};
pub(crate) use completeness::{Repair, UnsentFile, list_files};
pub(crate) use conflicts::ConflictReport;
pub(crate) use edits::Edit;
pub(crate) use handover::{Handover, hand_over_space};
pub(crate) use location::{AccountArgs, IfNoAccount, Location, Login, state_from_environment};
pub(crate) use merge::MAX_TEXT_BYTES;
pub(crate) use mirrors::MirrorReport;
pub(crate) use prune::{PrunePlan, PruneStep, Role, finish_prune};
pub(crate) use restore::RestoreSource;
pub(crate) use summary::Summary;
pub(crate) use sync::SyncOptions;
pub(crate) use text::unified_hunks;
pub(crate) use watch::{Event, watch, watch_problems};

use crate::space::{Store, Warning, folder_name, set_folder_name};
use crate::worktree::{self, Index, Target};
use completeness::MissingPacks;
use lock::Lock;
use mirrors::CheckedMirrors;

/// An open, locked working directory.
pub(crate) struct Repository {
    login: Login,
    store: Store,
    index: Index,
    trees: TreeCache,
    /// The summary that this process last read from or wrote to `.hub/summary`. `None` if that file was
    /// missing or damaged, and has not been written since.
    summary: Option<Summary>,
    /// The packs (bundles of file contents) that the host has stopped fetching from this device, usually
    /// because they exceed the quota.
    refused: HashSet<FileId>,
    missing_packs: MissingPacks,
    mirrors: CheckedMirrors,
    /// Whether the host denied this account access to the space during a sync, and no sync has succeeded
    /// since.
    is_denied: bool,
    /// The last head whose concurrent edits this process has merged, as far as it could.
    merged_head: Option<Frontier>,
    /// Whether a sync has found a space in which the founder continues the folder.
    has_found_successor: bool,
    // Fields are dropped in the order of their declaration. `_lock` must stay last, so that the lock is
    // released only after `replica` and `member` are closed.
    replica: Replica,
    member: Member,
    _lock: Lock,
}

/// Computes the tree of a version incrementally, and caches the most recent tree.
struct TreeCache {
    fold: Fold,
    last: Option<Arc<Tree>>,
}

impl Repository {
    /// Creates `.hub` for the space that `add_space` adds to the account, or completes an interrupted
    /// attempt. The configuration is written last, so its presence marks a usable working directory.
    pub(crate) async fn create(
        login: &mut Login,
        add_space: impl FnOnce(&mut Member) -> Result<ContentId>,
    ) -> Result<()> {
        let directory = login.location.state_directory();
        let created = durable_fs::create_folder_if_missing(&directory);
        created.with_context(|| format!("cannot create {directory:?}"))?;
        login.location.check_owner()?;
        let _lock = Lock::acquire(login).await?;
        login.set_space(add_space(&mut login.member()?)?);
        if login.location.known_space().is_none() {
            login.location.worktree().save_index(&Index::default())?;
        }
        login.save_config()
    }

    /// Waits for the lock and opens the working directory.
    pub(crate) async fn open(login: &Login) -> Result<Repository> {
        let mut repository = Repository::open_without_index(login).await?;
        repository.load_index()?;
        Ok(repository)
    }

    /// Like [`open`](Repository::open), but rebuilds the index if it is damaged. The user's files are not
    /// changed.
    pub(crate) async fn open_and_repair(login: &Login) -> Result<Repository> {
        let mut repository = Repository::open_without_index(login).await?;
        match repository.load_index() {
            Err(worktree::Error::DamagedIndex) => {}
            loaded => return Ok(loaded.map(|()| repository)?),
        }
        let worktree = login.location.worktree();
        let store = &repository.store;
        let last = worktree.last_target();
        let last = last.filter(|last| store.history().has_version(&last.version));
        let is_guess = last.is_none();
        let target = last.unwrap_or_else(|| Target {
            version: store.head().clone(),
            pinned: false,
        });
        let projection = repository.tree(&target.version)?.projection();
        repository.index = worktree.rebuild_index(&target, &projection)?;
        anyhow::ensure!(
            !is_guess,
            "rebuilt the index from head, but the changes in `hub status` may be outdated files. \
             Keep them with `hub checkout`, or discard them with `hub checkout --force`"
        );
        login.console.notify("Rebuilt the index.");
        Ok(repository)
    }

    async fn open_without_index(login: &Login) -> Result<Repository> {
        let lock = Lock::acquire(login).await?;
        let login = &prune::switch::complete(login)?;
        let mut member = login.member()?;
        let replica = member.replica(login.space()?)?;
        login.save_config()?;
        let location = &login.location;
        let summary = Summary::load(&login.location);
        let retained = retained_ops(location, summary.as_ref());
        let store = Store::open(location.state_path("snapshot"), &replica, &retained)?;
        if store.warnings().contains(&Warning::SnapshotIgnored) {
            login.console.warn(Warning::SnapshotIgnored);
        }
        let mut repository = Repository {
            login: login.clone(),
            store,
            index: Index::default(),
            trees: TreeCache {
                fold: Fold::new(),
                last: None,
            },
            refused: summary.iter().flat_map(Summary::refused_packs).collect(),
            missing_packs: MissingPacks::load(location),
            mirrors: CheckedMirrors::default(),
            is_denied: summary.as_ref().is_some_and(|summary| summary.is_shut_out),
            merged_head: None,
            has_found_successor: summary.as_ref().is_some_and(Summary::has_moved),
            summary,
            replica,
            member,
            _lock: lock,
        };
        repository.print_notices();
        Ok(repository)
    }

    /// Loads the index, which lists the tracked files. An interrupted recording may have left a prepared
    /// index. That index replaces the old one if the history has its version, and is otherwise discarded.
    fn load_index(&mut self) -> Result<(), worktree::Error> {
        let worktree = self.login.location.worktree();
        worktree.recover_index(|base| self.store.history().has_version(base))?;
        self.index = worktree.load_index()?;
        Ok(())
    }

    pub(crate) fn location(&self) -> &Location {
        &self.login.location
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the file tree of a version of the folder.
    pub(crate) fn tree(&mut self, version: &Frontier) -> Result<Arc<Tree>> {
        let TreeCache { fold, last } = &mut self.trees;
        if let Some(tree) = last.as_ref().filter(|tree| tree.version() == version) {
            return Ok(Arc::clone(tree));
        }
        *last = None;
        let history = self.store.history();
        if !history.has_version(fold.version()) {
            *fold = Fold::new();
        }
        fold.update(history, version)?;
        Ok(Arc::clone(last.insert(Arc::new(fold.tree(history)))))
    }

    /// Returns the file tree of the folder version that is checked out.
    pub(crate) fn base_tree(&mut self) -> Result<Arc<Tree>> {
        self.check_base()?;
        self.tree(&self.index.base().clone())
    }

    /// Fails if the local history lacks the checked-out folder version. In that state, a checkout of any
    /// known version could remove files from the disk that the history cannot bring back.
    fn check_base(&self) -> Result<()> {
        anyhow::ensure!(
            self.store.history().has_version(self.index.base()),
            "the version that is checked out is missing from the local history: run `hub sync` to \
             download it. If no host has it, delete .hub/index and run `hub checkout`, which keeps \
             all files"
        );
        Ok(())
    }

    pub(crate) fn read_blob(&mut self, blob: &BlobId, out: &mut dyn Write) -> Result<u64> {
        Ok(self.store.reader(&mut self.replica).read(blob, out)?)
    }

    /// Returns the folder's name, or `None` if it has not arrived yet. `hub init` sets the name before any
    /// change is recorded, so even an empty folder has a name once it is synced.
    pub(crate) fn name(&self) -> Option<String> {
        folder_name(&self.replica)
    }

    /// Names the folder for all members.
    pub(crate) fn set_name(&mut self, name: &str) -> Result<()> {
        Ok(set_folder_name(&mut self.replica, name)?)
    }

    /// Returns the display name of each member, by account DID. Members choose their own names, so the
    /// names are untrusted and not unique.
    pub(crate) fn member_names(&self) -> HashMap<String, String> {
        let profiles = self.replica.profiles().into_iter();
        profiles
            .map(|(account, profile)| (account.to_string(), profile.name))
            .collect()
    }

    fn print_notices(&mut self) {
        for message in take_messages(&mut self.member) {
            self.login.console.notify(&message);
        }
    }
}

/// Returns the ids of the file operations that the state files in `.hub` refer to, such as those of the
/// checked-out version. The `Store` must keep these operations even if they are withdrawn.
fn retained_ops(location: &Location, summary: Option<&Summary>) -> Vec<OpId> {
    let worktree = location.worktree();
    let interrupted = worktree.interrupted_checkout().ok().flatten();
    let targets = [worktree.last_target(), interrupted].into_iter().flatten();
    let past = summary.into_iter().flat_map(|summary| {
        let versions = summary.past_versions.iter();
        versions.chain([&summary.target.version]).cloned()
    });
    let versions = (targets.map(|target| target.version))
        .chain(past)
        .chain(labels::private_versions(location));
    versions.flat_map(|version| version.to_vec()).collect()
}
