//! Opens a working directory, and gives access to its history, its trees and its account.

use std::collections::HashSet;
use std::io::Write;
use std::sync::Arc;

use anyhow::Result;
use client_cli::member::take_messages;
use clock::UnixTime;
use hub_core::{BlobId, Draft, Fold, Frontier, Kind, Op, OpId, Tree};
use minca_client::Client;
use minca_client::advanced::nodes_to_dial;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::replica::mirrors::MirrorStatus;
use minca_record::files::FileId;
use minca_record::version::Version;
use terminal::progress::Progress;

use super::exclusions::Exclusions;
use super::files::contents_of;
use super::location::{Location, Login};
use super::lock::Lock;
use super::members::MemberNames;
use super::mirrors::MirrorReport;
use super::notices::Notices;
use super::packs::MissingPacks;
use super::private_labels::load_private_labels;
use super::sizes::SizesSchedule;
use super::standing::Standing;
use super::summary::Summary;
use super::switch::complete_switch;
use crate::space::{BatchWriter, Ledger, Store, Warning};
use crate::worktree::{self, Index, Omissions, Target, Worktree, is_ignore_file, open_if_equal};

/// An open, locked working directory.
///
/// Syncing, merging, restoring and pruning borrow several of the `pub(crate)` fields at once. Each
/// of those fields has a type that keeps its own invariants.
pub(crate) struct Repository {
    pub(super) login: Login,
    pub(crate) store: Store,
    pub(super) index: Index,
    trees: TreeCache,
    /// The summary that this process last read from or wrote to `.hub/summary`. `None` if that file
    /// was missing or damaged, and has not been written since.
    pub(super) summary: Option<Summary>,
    pub(super) sizes: SizesSchedule,
    pub(super) refused: HashSet<FileId>,
    pub(crate) missing_packs: MissingPacks,
    pub(super) mirrors: Vec<MirrorReport>,
    /// The statuses that `mirrors` describes.
    pub(super) reported_statuses: Vec<MirrorStatus>,
    pub(crate) standing: Standing,
    /// Shows that the command is at work, whenever no step has progress of its own.
    pub(crate) activity: Option<Progress>,
    // Fields are dropped in the order of their declaration. `_lock` must stay last, so that the
    // lock is released only after `replica` and `member` are closed.
    pub(crate) replica: Replica,
    pub(crate) client: Client,
    _lock: Lock,
}

/// Computes the tree of a version incrementally, and caches the most recent tree.
#[derive(Default)]
struct TreeCache {
    fold: Fold,
    last: Option<Arc<Tree>>,
}

impl Repository {
    /// Waits for the lock and opens the working directory.
    pub(crate) async fn open(login: &Login) -> Result<Repository> {
        let mut repository = Repository::open_without_index(login).await?;
        repository.load_index()?;
        Ok(repository)
    }

    /// Waits for the lock and runs `call`, without opening the space and thus without syncing its
    /// mirrors.
    pub(crate) async fn with_client_only(
        login: &Login,
        call: impl AsyncFnOnce(&Client) -> Result<()>,
    ) -> Result<()> {
        let _lock = Lock::acquire(login).await?;
        let client = complete_switch(login)?.client()?;
        call(&client).await
    }

    pub(super) async fn open_without_index(login: &Login) -> Result<Repository> {
        let activity = Some(Progress::activity("Working"));
        let lock = Lock::acquire(login).await?;
        let login = &complete_switch(login)?;
        let client = login.client()?;
        let replica = client.manual().replica(login.space()?)?;
        login.save_config()?;
        let location = &login.location;
        let summary = Summary::load(&location.state_directory());
        let retained = retained_ops(location, summary.as_ref());
        let store = Store::open(location.state_path("snapshot"), &replica, &retained)?;
        if store.warnings().contains(&Warning::SnapshotIgnored) {
            login.notices.warn(Warning::SnapshotIgnored);
        }
        let mut repository = Repository {
            login: login.clone(),
            store,
            index: Index::default(),
            trees: TreeCache::default(),
            sizes: SizesSchedule::load(location),
            refused: summary.iter().flat_map(Summary::refused_packs).collect(),
            missing_packs: MissingPacks::load(location),
            mirrors: Vec::new(),
            reported_statuses: Vec::new(),
            standing: Standing {
                is_denied: summary.as_ref().is_some_and(|summary| summary.is_shut_out),
                has_found_successor: summary.as_ref().is_some_and(Summary::has_moved),
            },
            summary,
            activity,
            replica,
            client,
            _lock: lock,
        };
        repository.pass_on_notices();
        Ok(repository)
    }

    /// Loads the index, which lists the tracked files. An interrupted recording may have left a
    /// prepared index. That index replaces the old one if the history has its version, and is
    /// otherwise discarded.
    pub(crate) fn load_index(&mut self) -> Result<(), worktree::Error> {
        let worktree = self.login.location.worktree();
        worktree.recover_index(|base| self.store.history().has_version(base))?;
        self.index = worktree.load_index()?;
        Ok(())
    }

    /// Saves `index`, and uses it from now on.
    pub(crate) fn replace_index(&mut self, index: Index) -> Result<()> {
        self.location().worktree().save_index(&index)?;
        self.index = index;
        Ok(())
    }

    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    pub(crate) fn location(&self) -> &Location {
        &self.login.location
    }

    pub(crate) fn worktree(&self) -> &Worktree {
        self.location().worktree()
    }

    pub(crate) fn notices(&self) -> &Notices {
        self.login.notices()
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Returns the folder version that is checked out, and whether the working directory is pinned
    /// to it.
    pub(crate) fn target(&self) -> Target {
        Target {
            version: self.index.base().clone(),
            pinned: self.index.is_pinned(),
        }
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

    /// Returns the file tree of the folder's latest version.
    pub(crate) fn head_tree(&mut self) -> Result<Arc<Tree>> {
        self.tree(&self.store.head().clone())
    }

    /// Fails if the local history lacks the checked-out folder version. In that state, a checkout
    /// of any known version could remove files from the disk that the history cannot bring back.
    pub(super) fn check_base(&self) -> Result<()> {
        anyhow::ensure!(
            self.store.history().has_version(self.index.base()),
            "the version that is checked out is missing from the local history: run `hub sync` to \
             download it. If no host has it, delete .hub/index and run `hub checkout`, which loses \
             no file"
        );
        Ok(())
    }

    /// Returns the directories of `tree` that this device excludes.
    pub(crate) fn excluded(&self, tree: &Tree) -> Result<Omissions> {
        Ok(Exclusions::load(self.location())?.locate(tree))
    }

    /// Returns the paths of `tree` that a sync leaves out.
    pub(crate) fn omissions(&self, tree: &Tree) -> Result<Omissions> {
        Ok(self
            .excluded(tree)?
            .with_ignored_deletions(self.worktree(), &self.index)?)
    }

    pub(crate) fn head_contents(&mut self) -> Result<HashSet<BlobId>> {
        Ok(contents_of(&*self.head_tree()?))
    }

    /// Returns those of `blobs` that are not downloaded.
    pub(crate) fn absent_blobs(
        &mut self,
        blobs: impl IntoIterator<Item = BlobId>,
    ) -> Result<HashSet<BlobId>> {
        let missing = self.store.missing_ids(&mut self.replica, blobs)?;
        Ok(missing.into_iter().collect())
    }

    /// Returns the contents of the latest version's ignore files that are neither downloaded nor on
    /// disk.
    pub(crate) fn missing_rules(&mut self) -> Result<HashSet<BlobId>> {
        let projection = self.head_tree()?.projection();
        let root = self.location().root();
        let blobs: Vec<BlobId> = projection
            .iter()
            .filter(|(path, entry)| entry.kind == Kind::File && is_ignore_file(path))
            .filter(|(path, entry)| open_if_equal(&root.join(path), &entry.blob).is_none())
            .map(|(_, entry)| entry.blob)
            .collect();
        self.absent_blobs(blobs)
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.store.ledger(&self.replica)
    }

    pub(crate) fn read_blob(&mut self, blob: &BlobId, out: &mut dyn Write) -> Result<u64> {
        Ok(self.store.reader(&mut self.replica).read(blob, out)?)
    }

    /// Starts a batch that builds on `tree`, and a draft for its file operations.
    pub(crate) fn begin<'t>(&mut self, tree: &'t Tree) -> Result<(BatchWriter, Draft<'t>)> {
        let batch = self.store.begin(&mut self.replica, tree.version())?;
        let draft = Draft::new(tree, batch.provisional_id(), batch.counter_floor());
        Ok((batch, draft))
    }

    /// Commits the file operations that a command or a merge has drafted. Returns the resulting
    /// folder version and the Minca versions that store the operations, or `None` if `ops` is
    /// empty.
    pub(crate) fn commit(
        &mut self,
        batch: BatchWriter,
        ops: Vec<Op>,
    ) -> Result<Option<(Frontier, Vec<Version>)>> {
        let Some(counter) = ops.last().map(|op| op.id.counter) else {
            return Ok(None);
        };
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        let version = OpId::new(counter, batch.replica_id()).into();
        let records = self
            .store
            .commit(&mut self.replica, batch, UnixTime::now())?;
        Ok(Some((version, records)))
    }

    /// Returns the display name of each member, by account DID. Members choose their own names, so
    /// the names are untrusted and not unique.
    pub(crate) fn member_names(&self) -> MemberNames<'_> {
        MemberNames::new(&self.replica)
    }

    /// Runs `call` on the [`Client`], and then refreshes the store. The replica is closed during
    /// the call, because the member opens the replica itself.
    pub(crate) async fn with_client<T>(
        mut self,
        call: impl AsyncFnOnce(&Client) -> T,
    ) -> Result<(Repository, T)> {
        let space = self.login.space()?;
        drop(self.replica);
        let result = call(&self.client).await;
        self.replica = self.client.manual().replica(space)?;
        self.store.refresh(&self.replica)?;
        Ok((self, result))
    }

    /// Returns the URLs of the space's hosts.
    pub(crate) fn nodes(&self) -> Result<Vec<String>> {
        let entry = self.client.folder().space(self.replica.space().id())?;
        Ok(nodes_to_dial(&entry, &self.replica))
    }

    /// Returns the URLs of the account's hosts. These can differ from the space's hosts, because a
    /// new space has no hosts until its first sync adds those of the account.
    pub(crate) fn account_hosts(&mut self) -> Result<Vec<String>> {
        let hosts = self.client.hosts().list()?.into_iter();
        Ok(hosts.map(|host| host.url).collect())
    }

    pub(crate) fn is_removed(&self) -> bool {
        let account = self.replica.device().account().did();
        let mut history = self.replica.gatekeeper().history();
        history.is_former_member(&account) && !history.is_member(&account)
    }

    /// Returns whether the folder continues in another space, as far as this device knows.
    pub(crate) fn has_moved(&self) -> bool {
        self.standing.has_found_successor || self.replica.has_named_successor()
    }

    pub(super) fn pass_on_notices(&mut self) {
        let notices = &self.login.notices;
        for message in take_messages(&self.client) {
            notices.notify(&notices.add_disk_advice(message));
        }
    }
}

/// Returns the ids of the file operations that the state files in `.hub` refer to, such as those of
/// the checked-out version. The `Store` must keep these operations even if they are withdrawn.
fn retained_ops(location: &Location, summary: Option<&Summary>) -> Vec<OpId> {
    let worktree = location.worktree();
    let interrupted = worktree.interrupted_checkout().ok().flatten();
    let targets = [worktree.last_target(), interrupted].into_iter().flatten();
    let past = summary.into_iter().flat_map(|summary| {
        let versions = summary.past_versions.iter();
        versions.chain([&summary.target.version]).cloned()
    });
    // The commands that use checkpoints and refs report a damaged file.
    let private = load_private_labels(location).unwrap_or_default();
    let versions = targets
        .map(|target| target.version)
        .chain(past)
        .chain(private.versions().cloned());
    versions.flat_map(|version| version.to_vec()).collect()
}
