//! Transfers a working directory's changes into the folder's new space, and builds the index for
//! that space.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clock::UnixTime;
use hub_core::{BlobId, Draft, Frontier, NodeId, Op, OpId, Tree};
use minca_client::advanced::replica::Replica;

use super::contents::{NewContents, OldContents};
use super::correspondence::Correspondence;
use super::transfer::{Transfer, Trees, losing_edits};
use crate::merge::MAX_TEXT_BYTES;
use crate::repository::{DiskSpace, Exclusions, Repository};
use crate::space::{
    Batch, BatchWriter, Ledger, LedgerEntry, ShortId, Store, check_writable, folder_name,
    set_folder_name,
};
use crate::sync::Hosts;
use crate::worktree::{Index, Target};

/// The space in which a folder continues.
pub(super) struct Destination {
    pub(super) store: Store,
    pub(super) replica: Replica,
}

impl Destination {
    pub(super) fn open(replica: Replica) -> Result<Destination> {
        Ok(Destination {
            store: Store::without_snapshot(&replica)?,
            replica,
        })
    }

    pub(super) fn ledger(&self) -> Ledger {
        self.store.ledger(&self.replica)
    }

    pub(super) fn head_tree(&self) -> Result<Tree> {
        Ok(self.store.history().tree(self.store.head())?)
    }
}

/// Two versions of the old space.
struct Versions {
    /// The changes that the new space includes.
    base: Frontier,
    /// The changes that it should include.
    ours: Frontier,
    /// The batches that `ours` adds to `base`.
    batches: HashSet<ShortId>,
    /// The contents that those batches write.
    blobs: HashSet<BlobId>,
}

/// Gives the new space the changes of this space that it lacks, in one batch. A repeated call
/// writes nothing. The founder may leave only the `announced` contents to other devices.
pub(super) async fn transfer_changes(
    repository: &mut Repository,
    new: &mut Destination,
    role: Role,
    announced: &HashSet<BlobId>,
) -> Result<()> {
    let ledger = new.ledger();
    let versions = versions_to_transfer(&repository.store, &new.replica, &ledger, role)?;
    if let Err(error) = check_writable(&mut new.replica) {
        ensure!(
            !has_own_changes(repository, &versions),
            "this device has changes that it may not write to the new space ({error}). Get a new \
             invite, run `hub clone INVITE DIR` with another directory, and repeat `hub prune` here"
        );
        return Ok(());
    }
    new.replica
        .inheritance()
        .inherit_revocations(&repository.replica, UnixTime::now())?;
    transfer_names(repository, new)?;
    let working_files = scan_working_files(repository)?;
    let theirs = new.head_tree()?;
    let old_ledger = repository.ledger();
    let correspondence = Correspondence::new(&old_ledger, &ledger);
    let ours = repository.tree(&versions.ours)?;
    if !versions.blobs.is_empty() {
        let blobs = merge_bases(&versions, &ours, &theirs, &correspondence);
        download_for_merges(repository, new, &theirs, blobs, &working_files).await?;
    }

    let deleted = correspondence.deleted_files(&ours, &theirs);
    let deleted_unedited = files_that_had(repository, &versions, &deleted)?;
    let base = repository.store.history().tree(&versions.base)?;
    let paths = ours.projection();
    let fallbacks = repository.index().files();
    let fallbacks = fallbacks.filter(|(_, blob)| versions.blobs.contains(blob));
    let fallbacks: HashMap<NodeId, BlobId> = fallbacks.collect();
    let trees = Trees {
        base: &base,
        ours: &ours,
        paths: &paths,
        theirs: &theirs,
        correspondence: &correspondence,
        fallbacks: &fallbacks,
        deleted_unedited: &deleted_unedited,
    };
    let mut batch = new.store.begin(&mut new.replica, theirs.version())?;
    batch.set_space_limit(
        DiskSpace::measure(&repository.login().disks(), repository.index()).for_packs(),
    );
    let mut draft = Draft::new(&theirs, batch.provisional_id(), batch.counter_floor());
    let old_contents = OldContents {
        repository,
        working_files: &working_files,
    };
    let new_contents = NewContents {
        store: &new.store,
        replica: &mut new.replica,
        batch: &mut batch,
    };
    let drafted = Transfer::run(&trees, &mut draft, old_contents, new_contents)?;
    let written = drafted.written;
    let files = written.iter().map(|(old, (_, blob))| (*old, *blob));
    let times = repository
        .store
        .file_times(&repository.replica, files)
        .into_iter();
    batch.set_times(times.filter_map(|(old, time)| Some((written.get(&old)?.0, time))));
    let mut entries = drafted.entries;
    if role == Role::Founder {
        let is_unexpected = |entry: &LedgerEntry| matches!(entry, LedgerEntry::Omitted { blob, .. } if !announced.contains(blob));
        ensure!(
            !entries.iter().any(is_unexpected),
            "a current file has changed, or its stored content is damaged: run `hub sync`, and \
             repeat the command"
        );
    }
    entries.extend(history_entries(repository, &trees, &versions, &old_ledger)?);
    entries.retain(|entry| !ledger.contains(entry));

    let ops = draft.finish();
    if ops.is_empty() && entries.is_empty() && ledger.is_founded() {
        return Ok(());
    }
    commit_transfer(new, batch, ops, entries)
}

fn has_own_changes(repository: &Repository, versions: &Versions) -> bool {
    repository.store.batches().any(|batch| {
        batch.author() == repository.login().account()
            && versions
                .batches
                .contains(&ShortId::of_batch(batch.replica()))
    })
}

/// Returns what the new space has in place of the files whose contents are transferred. Such a file
/// may be deleted or excluded there.
fn merge_bases(
    versions: &Versions,
    ours: &Tree,
    theirs: &Tree,
    correspondence: &Correspondence,
) -> Vec<BlobId> {
    let edited = ours
        .nodes()
        .filter(|file| versions.blobs.contains(&file.blob));
    let targets = edited.filter_map(|file| {
        let origins = correspondence.origins(ours, file.id);
        correspondence.target(theirs, &file, &origins)
    });
    targets.map(|target| target.blob).collect()
}

/// Downloads `blobs` and the current files of the new space, as far as a merge can use them and
/// they are not among the `working_files`.
async fn download_for_merges(
    repository: &mut Repository,
    new: &mut Destination,
    theirs: &Tree,
    mut blobs: Vec<BlobId>,
    working_files: &HashMap<BlobId, PathBuf>,
) -> Result<()> {
    let excluded = exclusions_for(repository, new)?
        .locate(theirs)
        .contents(&theirs.projection());
    let live = theirs
        .nodes()
        .filter(|node| node.live && !excluded.contains(&node.blob));
    blobs.extend(live.map(|node| node.blob));
    blobs.retain(|blob| !working_files.contains_key(blob));
    // Only a small content can be merged with this device's edits.
    blobs.retain(|blob| new.store.blob_size(blob) <= Some(MAX_TEXT_BYTES));
    let mut hosts = Hosts::new(&repository.client, &mut new.replica, &mut new.store);
    hosts.download(blobs).await?;
    Ok(())
}

/// Returns the files of the old space that have ever had their given `contents`.
fn files_that_had(
    repository: &Repository,
    versions: &Versions,
    contents: &HashMap<NodeId, BlobId>,
) -> Result<HashSet<NodeId>> {
    let ops = repository.store.history().closure(&versions.ours)?;
    let matches = |op: &&Op| {
        op.content()
            .is_some_and(|blob| contents.get(&op.node()) == Some(&blob))
    };
    Ok(ops.into_iter().filter(matches).map(Op::node).collect())
}

/// Returns the ledger's entries that describe the old space, as opposed to the transferred files.
fn history_entries(
    repository: &mut Repository,
    trees: &Trees<'_>,
    versions: &Versions,
    old_ledger: &Ledger,
) -> Result<Vec<LedgerEntry>> {
    let ours = trees.ours;
    let mut entries = Vec::new();
    // An edit that lost a conflict could not be merged without its content. Its author's move
    // repeats the conflict.
    for (node, blob) in losing_edits(ours) {
        if !repository.absent_blobs([blob])?.is_empty() {
            let base = Some(BlobId::EMPTY);
            let origins = trees.correspondence.origins(ours, node).into_iter();
            entries.extend(origins.map(|origin| LedgerEntry::Omitted { origin, blob, base }));
        }
    }

    // A member who has missed several prunes compares its history with the newest ledger, so that
    // ledger also gets the entries of this space. Only the nodes of this space have no meaning
    // there.
    let inherited = old_ledger.entries().into_iter();
    entries.extend(inherited.filter(|entry| !matches!(entry, LedgerEntry::Node { .. })));
    entries.extend(versions.batches.iter().copied().map(LedgerEntry::Batch));
    let untracked = ours
        .nodes()
        .filter(|node| trees.paths.is_untracked(node.id));
    let untracked = untracked.flat_map(|node| trees.correspondence.origins(ours, node.id));
    entries.extend(untracked.map(|origin| LedgerEntry::Untracked { origin }));
    Ok(entries)
}

/// Commits `ops` to the new space, together with the ledger's `entries`.
fn commit_transfer(
    new: &mut Destination,
    batch: BatchWriter,
    ops: Vec<Op>,
    mut entries: Vec<LedgerEntry>,
) -> Result<()> {
    let provisional = batch.provisional_id();
    let mut sealed = None;
    if !ops.is_empty() {
        let batch = new.store.seal(&mut new.replica, batch, ops)?;
        for entry in &mut entries {
            if let LedgerEntry::Node { node, .. } = entry
                && node.replica == provisional
            {
                node.replica = batch.replica_id();
            }
        }
        sealed = Some(batch);
    }
    entries.sort_unstable();
    let now = UnixTime::now();
    Ok(new
        .store
        .commit_transfer(&mut new.replica, sealed, &entries, now)?)
}

/// Returns the index that describes the files on disk in terms of the new space.
pub(super) fn index_for(repository: &mut Repository, new: &Destination) -> Result<Index> {
    let ledger = new.ledger();
    ensure!(
        ledger.is_founded(),
        "cannot write to the new space: run `hub sync`, and repeat the command"
    );

    let correspondence = Correspondence::new(&repository.ledger(), &ledger);
    let old = repository.base_tree()?;
    let theirs = new.head_tree()?;
    let target = Target {
        version: theirs.version().clone(),
        pinned: false,
    };

    let untracked = correspondence.untracked(&old, &theirs);
    let translate = |id: NodeId| {
        let origins = correspondence.origins(&old, id);
        let node = old.node(id);
        let successor = node.and_then(|node| correspondence.target(&theirs, &node, &origins));
        let path = || old.last_path(id).unwrap_or_default();
        // The next checkout removes the file of a node that the new space has deleted or does not
        // know, unless that file has changed. An untracked file must stay.
        let is_tracked = successor.is_some_and(|successor| successor.live)
            || !untracked.stays_untracked(Some(id), &path());
        is_tracked.then(|| successor.map_or(id, |successor| successor.id))
    };

    Ok(repository
        .index()
        .translate(target, &theirs.projection(), translate))
}

/// Returns this device's exclusions, with their directories in both spaces.
pub(super) fn exclusions_for(repository: &mut Repository, new: &Destination) -> Result<Exclusions> {
    let correspondence = Correspondence::new(&repository.ledger(), &new.ledger());
    let old = repository.head_tree()?;
    let theirs = new.head_tree()?;
    let mut exclusions = Exclusions::load(repository.location())?;
    exclusions.continue_as(|id| {
        let origins = correspondence.origins(&old, id);
        Some(correspondence.target(&theirs, &old.node(id)?, &origins)?.id)
    });
    Ok(exclusions)
}

/// Returns the contents of the changes that a follower's [transfer](transfer_changes) would add to
/// the new space.
pub(super) fn untransferred_contents(
    repository: &Repository,
    new: &Destination,
) -> Result<HashSet<BlobId>> {
    Ok(versions_to_transfer(
        &repository.store,
        &new.replica,
        &new.ledger(),
        Role::Follower,
    )?
    .blobs)
}

/// Returns the paths of the changes in the space `old` that the repository's space, which succeeds
/// it, lacks.
pub(super) fn untransferred_paths(repository: &Repository, old: &Replica) -> Result<Vec<String>> {
    let old = Store::without_snapshot(old)?;
    let versions = versions_to_transfer(
        &old,
        &repository.replica,
        &repository.ledger(),
        Role::Follower,
    )?;
    let tree = old.history().tree(&versions.ours)?;
    let ops = old.history().difference(&versions.ours, &versions.base)?;
    let paths: BTreeSet<String> = ops
        .iter()
        .filter_map(|op| tree.last_path(op.node()))
        .collect();
    Ok(paths.into_iter().collect())
}

fn versions_to_transfer(
    old: &Store,
    new: &Replica,
    ledger: &Ledger,
    role: Role,
) -> Result<Versions> {
    let history = old.history();
    let account = new.device().account().did().to_string();
    let members = new.keys().readers();
    let members: HashSet<String> = members.iter().map(ToString::to_string).collect();

    let is_included =
        |batch: &Batch| ledger.contains(&LedgerEntry::Batch(ShortId::of_batch(batch.replica())));
    // This device may have missed the removal of a member. The removal withdraws that member's
    // changes that the founder had not seen, unless someone has built on them.
    let is_wanted = |batch: &Batch| {
        batch.is_in_head()
            && (role == Role::Founder
                || batch.author() == account
                || members.contains(batch.author()))
    };

    let mut included: Vec<OpId> = Vec::new();
    let mut wanted: Vec<OpId> = Vec::new();
    for batch in old.batches() {
        if is_included(batch) {
            included.extend(batch.frontier().iter());
        } else if is_wanted(batch) {
            wanted.extend(batch.frontier().iter());
        }
    }

    let base = history.canonical(&included)?;
    let ours = history.merge(&base, &Frontier::from(wanted))?;
    let ops = history.difference(&ours, &base)?;
    let replicas: HashSet<_> = ops.iter().map(|op| op.id.replica).collect();
    Ok(Versions {
        batches: replicas.into_iter().map(ShortId::of_batch).collect(),
        blobs: ops.iter().filter_map(|op| op.content()).collect(),
        base,
        ours,
    })
}

/// Copies the folder's name and this account's display name, unless the new space has them.
fn transfer_names(repository: &Repository, new: &mut Destination) -> Result<()> {
    if let Some(name) = folder_name(&repository.replica)
        && folder_name(&new.replica).is_none()
    {
        set_folder_name(&mut new.replica, &name)?;
    }
    let account = repository.replica.device().account().did();
    if let Some(profile) = repository.replica.profiles().get(&account)
        && !new.replica.profiles().contains_key(&account)
    {
        new.replica.set_profile(&profile.name, UnixTime::now())?;
    }
    Ok(())
}

/// Returns the path of a file for each recorded content that is on disk.
pub(super) fn scan_working_files(repository: &Repository) -> Result<HashMap<BlobId, PathBuf>> {
    let root = repository.location().root();
    let scan = repository.worktree().scan(repository.index())?;
    let files = scan.files();
    Ok(files
        .filter_map(|(path, _, blob)| Some((blob?, root.join(path))))
        .collect())
}

/// What this device does in a prune.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It creates the new space.
    Founder,
    /// It moves to a space that another device has created.
    Follower,
}
