//! `hub prune`, which continues a folder in a new space without its history (decision 0025). The
//! founder's first run creates that space, and every other working directory follows with the same
//! command.
//!
//! Each step is durable, and can be repeated after a crash:
//!
//! 1. Sync and record in the old space, and ask the user.
//! 2. Found the new space with the same members, or join it.
//! 3. Transfer the changes that the new space lacks.
//! 4. As the founder, name the successor in the old space, and transfer what has arrived there
//!    meanwhile.
//! 5. Free the mirrors that are too full, and switch the working directory to the new space.
//! 6. Update the files, and keep copies of those that this deletes or replaces. Upload, and retire
//!    the old space. If a host states that it lacks room for both spaces, retiring comes first.
//! 7. Delete the old history from this device, once every host has every current file.

mod contents;
mod correspondence;
mod destination;
mod preview;
mod room;
mod transfer;

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use clock::UnixTime;
use hub_core::BlobId;
use minca_client::advanced::Admission;
use minca_client::advanced::replica::mirrors::MirrorFailure;
use minca_client::{Client, ClientError};

use crate::merge::Merger;
use crate::repository::{
    Login, ProblemReport, REMOVED, RecordOptions, Repository, UnsentFile, begin_switch,
    contents_of, describe_unreceived, earlier_spaces, files_where, forget_earlier_spaces,
    has_unfinished_prune, keep_contents, label_names, list_files, suggest_removal, unsent_report,
};
use crate::space::{Sizes, check_writable};
use crate::sync::{
    ExchangeOutcome, Hosts, Repair, admission, check_hosts, exchange_records, mirror_problems,
    missing_contents, recover_withdrawn, supply_mirrors, update_to_head,
};
use crate::worktree::Privacy;
use destination::{
    Destination, exclusions_for, index_for, scan_working_files, transfer_changes,
    untransferred_contents, untransferred_paths,
};
use preview::Preview;
use transfer::hidden_files;

pub(crate) use destination::Role;

/// How long to wait for the old space's host. At its ceiling, a host never confirms this device's
/// records.
const OLD_SPACE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for a host to report a full quota, or to notice the room that the old space has
/// freed. Hosts measure usage every minute.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// What a prune would leave behind.
pub(crate) struct PrunePlan {
    pub(crate) role: Role,
    /// Whether the account is the folder's founder. Its other devices are followers.
    pub(crate) is_founder: bool,
    pub(crate) has_host: bool,
    /// Whether a mirror keeps the old space's contents.
    pub(crate) has_mirror: bool,
    /// The mirrors from which the old space's contents are deleted to make room.
    pub(crate) full_mirrors: Vec<PathBuf>,
    /// A sentence for each mirror whose changes this device cannot read now.
    pub(crate) unread_mirrors: Vec<String>,
    pub(crate) preview: Preview,
    pub(crate) sizes: Sizes,
    pub(crate) versions: usize,
    /// The number of checkpoints and refs.
    pub(crate) labels: usize,
    pub(crate) conflicts: usize,
    /// The number of this device's withdrawn batches, which only the old history has.
    pub(crate) withdrawn: usize,
    /// The same number for the account's other devices.
    pub(crate) withdrawn_elsewhere: usize,
    /// The current files whose contents neither this device nor a host has. Only the founder's plan
    /// lists them.
    pub(crate) unavailable: Vec<UnsentFile>,
    /// Whether the current files alone would exceed the account's quota.
    pub(crate) exceeds_quota: bool,
    unavailable_blobs: HashSet<BlobId>,
    /// The new space, for a follower.
    destination: Option<Destination>,
}

/// The result of [`plan_prune`].
pub(crate) enum PruneStep {
    Confirm(Box<PrunePlan>),
    /// The working directory is already in the new space, so only [`finish_prune`] remains.
    Finish,
    /// The folder has no history.
    Nothing,
}

async fn survey(repository: &mut Repository, failure: Option<Error>) -> Result<PruneStep> {
    ensure!(!repository.is_removed(), REMOVED);
    if has_unfinished_prune(repository.login()) && !repository.has_moved() {
        if let Err(error) = warn_of_changes_on_mirrors(repository) {
            let error = error.context("cannot look for changes that only a mirror has");
            repository.notices().warn_of(error);
        }
        return Ok(PruneStep::Finish);
    }
    ensure!(
        !repository.index().is_pinned(),
        "cannot prune while pinned: return to head with `hub checkout`"
    );
    let cause = failure
        .as_ref()
        .and_then(|error| error.downcast_ref::<ClientError>());
    let mut destination = Box::pin(join_destination(repository, admission(cause))).await?;
    let role = match destination {
        Some(_) => Role::Follower,
        None => Role::Founder,
    };
    if role == Role::Founder {
        check_may_found(repository, failure)?;
    }
    let key = repository.replica.device().did();
    let is_revoked_there = |new: &Destination| new.replica.is_revoked(&key);
    ensure!(
        !repository.replica.is_revoked(&key) && !destination.as_ref().is_some_and(is_revoked_there),
        "this device's key was revoked: run `hub reid --rescue`, and repeat the command"
    );
    recover_withdrawn(repository)?;
    repository.resume_checkout()?;
    if check_writable(&mut repository.replica).is_ok() {
        let mut recording = repository.record(RecordOptions::default())?;
        // A move leaves ignored files alone, and keeps the holds and the kept rules.
        recording.waiting.clear();
        recording.ignores_everything = false;
        let problems = recording.problems();
        ensure!(problems.is_empty(), problems.join(". "));
    }
    if role == Role::Founder
        && repository.store.batches().count() <= 1
        && repository.ledger().is_founded()
    {
        return Ok(PruneStep::Nothing);
    }
    let mut unneeded = HashSet::new();
    match &destination {
        Some(new) => unneeded = unneeded_contents(repository, new)?,
        None => room::check_excluded(repository)?,
    }
    let downloaded = Box::pin(download_current_files(repository, &unneeded)).await;
    // The old space may be offline. A follower needs only its own changes, which are on this
    // device.
    if role == Role::Founder {
        downloaded.context("cannot download the current files")?;
    }
    Merger::of_all_files(repository).merge()?;

    let tree = repository.head_tree()?;
    let sizes = repository.store.sizes(&repository.replica, &tree);
    let mut unavailable_blobs = HashSet::new();
    let mut exceeds_quota = false;
    if role == Role::Founder {
        unavailable_blobs = absent_contents(repository)?;
        let unused = Box::pin(repository.client.hosts().unused_quota()).await?;
        exceeds_quota = unused.is_some_and(|unused| unused + i128::from(sizes.history) < 0);
    }
    let has_host = !repository.nodes()?.is_empty();
    let preview = match &mut destination {
        Some(new) => Preview::of_following(repository, &tree, new)?,
        None => Preview::of_founding(repository, &tree),
    };
    let preview = preview.with_set_aside(repository, &tree)?;
    room::check_disk(repository, preview.demand)?;
    let mut full_mirrors = Vec::new();
    // A viewer transfers nothing, so it must leave the other members' contents on a mirror.
    if check_writable(&mut repository.replica).is_ok() {
        full_mirrors = room::full_mirrors(repository, preview.demand)?;
    }
    let has_mirror = repository.replica.mirror_statuses().len() > full_mirrors.len();
    Ok(PruneStep::Confirm(Box::new(PrunePlan {
        role,
        is_founder: account_is_founder(repository),
        has_host,
        has_mirror,
        full_mirrors,
        unread_mirrors: describe_unread_mirrors(repository),
        preview,
        sizes,
        versions: repository.store.batches().count(),
        labels: label_names(repository).map_or(0, |names| names.values().map(Vec::len).sum()),
        conflicts: tree.open_conflicts().count(),
        withdrawn: repository
            .store
            .rescue_plan(&repository.replica)
            .batches
            .len(),
        withdrawn_elsewhere: repository
            .store
            .count_withdrawn_elsewhere(&repository.replica),
        unavailable: files_where(&tree, &repository.store, |blob| {
            unavailable_blobs.contains(blob)
        }),
        exceeds_quota,
        unavailable_blobs,
        destination,
    })))
}

/// Joins the folder's new space. Returns `None` if there is none, or if it does not have the files
/// yet.
async fn join_destination(
    repository: &mut Repository,
    admission: Admission,
) -> Result<Option<Destination>> {
    let succession = repository.client.manual().succession();
    let found = succession.find_successor(&repository.replica, admission);
    let Some(successor) = Box::pin(found).await? else {
        return Ok(None);
    };
    let replica = Box::pin(succession.join_successor(successor)).await?;
    ensure!(
        replica.space().current_key().is_some(),
        "this account does not have the key of the folder's new space. A member gets it with the \
         founder's next sync, and can then repeat the command. Anyone else needs a new invite"
    );
    let destination = Destination::open(replica)?;
    Ok(destination.ledger().is_founded().then_some(destination))
}

/// Fails unless this device may create the new space. `failure` is the result of the exchange with
/// the hosts.
fn check_may_found(repository: &Repository, failure: Option<Error>) -> Result<()> {
    let is_founder = account_is_founder(repository);
    ensure!(
        is_founder || !repository.has_moved(),
        "the folder's new space is not available yet: repeat the command once the founder's `hub \
         prune` has finished. A removed member, or a viewer whose access has ended, needs a new invite"
    );
    if let Some(failure) = failure.filter(|error| !suggests_full_quota(error)) {
        return Err(failure.context("cannot sync the folder, and found no new space for it"));
    }
    ensure!(
        is_founder,
        "only the folder's founder can prune it. Once the founder has, this command moves this \
         directory to the new space"
    );
    if let Some(waiting) = repository.store.waiting().first() {
        bail!("a change would be left behind, because it cannot be applied yet: {waiting}");
    }
    Ok(())
}

/// Returns the contents of the current files that are neither downloaded nor in the working
/// directory.
fn absent_contents(repository: &mut Repository) -> Result<HashSet<BlobId>> {
    let working_files = scan_working_files(repository)?;
    let tree = repository.head_tree()?;
    let mut blobs = contents_of(&tree);
    blobs.extend(hidden_files(&tree).iter().map(|file| file.blob));
    blobs.retain(|blob| !working_files.contains_key(blob));
    repository.absent_blobs(blobs)
}

/// Returns the excluded contents whose changes the new space already has.
fn unneeded_contents(repository: &mut Repository, new: &Destination) -> Result<HashSet<BlobId>> {
    let tree = repository.head_tree()?;
    let excluded = repository.excluded(&tree)?.contents(&tree.projection());
    Ok(&excluded - &untransferred_contents(repository, new)?)
}

/// Downloads what the transfer of the current files and the merge of their conflicts need.
async fn download_current_files(
    repository: &mut Repository,
    unneeded: &HashSet<BlobId>,
) -> Result<()> {
    let mut blobs: Vec<BlobId> = absent_contents(repository)?
        .difference(unneeded)
        .copied()
        .collect();
    let tree = repository.head_tree()?;
    blobs.extend(Merger::of_all_files(repository).contents_to_merge(&tree)?);
    let head = repository.store.head().clone();
    blobs.extend(missing_contents(repository, &head)?);
    Hosts::of(repository).download(blobs).await.map(drop)
}

fn describe_unread_mirrors(repository: &Repository) -> Vec<String> {
    let statuses = repository.shared_mirrors().into_iter();
    statuses
        .filter_map(|status| {
            let path = status.path;
            let problem = match status.failure? {
                MirrorFailure::Absent => "is not connected".to_owned(),
                MirrorFailure::Read(cause) => format!("cannot be read ({cause})"),
                MirrorFailure::Write(_) => return None,
            };
            Some(format!(
                "the mirror {path:?} {problem}. The changes that only it has arrive when their devices move"
            ))
        })
        .collect()
}

/// Names the changes that stay behind on a mirror that was away when this directory switched to the
/// new space. Reading the old space also gives that mirror the record that names the successor.
fn warn_of_changes_on_mirrors(repository: &Repository) -> Result<()> {
    if repository.shared_mirrors().is_empty() {
        return Ok(());
    }
    let notices = repository.notices();
    for problem in describe_unread_mirrors(repository) {
        notices.warn(problem);
    }
    for space in earlier_spaces(repository.login())? {
        repository.client.folder().extend_mirrors(space);
        let old = repository.client.manual().replica(space)?;
        let paths = untransferred_paths(repository, &old)?;
        if !paths.is_empty() {
            notices.warn(format!(
                "only the old space has the latest changes to these paths, so they arrive when their devices \
                 move: {}",
                list_files(&paths)
            ));
        }
    }
    Ok(())
}

/// Transfers the changes that the new space lacks. The founder may leave only the `announced`
/// contents to other devices.
async fn transfer(
    repository: &mut Repository,
    new: &mut Destination,
    role: Role,
    announced: &HashSet<BlobId>,
) -> Result<()> {
    if account_is_founder(repository) {
        new.replica
            .inheritance()
            .inherit_removals(&repository.replica, UnixTime::now())?;
    }
    Box::pin(transfer_changes(repository, new, role, announced)).await?;
    new.replica.sync_mirrors()?;
    Ok(())
}

/// Transfers the changes that reached the old space before it named its successor. Their authors
/// were told that they are synced. Warns of those that cannot be transferred, apart from the
/// `announced` contents.
async fn transfer_late_changes(
    repository: &mut Repository,
    new: &mut Destination,
    role: Role,
    announced: &HashSet<BlobId>,
) -> Result<()> {
    let unneeded = match role {
        Role::Founder => HashSet::new(),
        Role::Follower => unneeded_contents(repository, new)?,
    };
    // A content that cannot be downloaded is named below.
    Box::pin(download_current_files(repository, &unneeded))
        .await
        .ok();
    Merger::of_all_files(repository).merge()?;
    let absent = &absent_contents(repository)? - &unneeded;
    Box::pin(transfer(repository, new, role, &absent)).await?;

    let transferred = contents_of(&new.head_tree()?);
    let tree = repository.head_tree()?;
    let left_behind = files_where(&tree, &repository.store, |blob| {
        absent.contains(blob) && !announced.contains(blob) && !transferred.contains(blob)
    });
    let notices = repository.notices();
    if !left_behind.is_empty() {
        notices.warn(format!(
            "the latest content of these files is not available, so it arrives only when a device that has it \
             moves: {}",
            list_files(&left_behind)
        ));
    }
    for waiting in repository.store.waiting() {
        notices.warn(format!(
            "a change cannot be applied yet, so it arrives only when its author's device moves: {waiting}"
        ));
    }
    Ok(())
}

/// Retires the spaces that the working directory has left. The next exchange tells the hosts.
fn retire_earlier_spaces(repository: &mut Repository) -> Result<()> {
    for space in earlier_spaces(repository.login())? {
        repository.client.manual().succession().retire(space)?;
    }
    Ok(())
}

/// Returns whether the account's quota has room for this device's uploads beside the old space.
async fn has_room(repository: &mut Repository) -> Result<bool> {
    let unsent = repository.store.unsent_packs(&repository.replica);
    let packs = repository.replica.files().complete_files().into_iter();
    let packs = packs.filter(|pack| unsent.contains(&pack.id));
    let needed: u64 = packs.map(|pack| pack.size).sum();
    let unused = Box::pin(repository.client.hosts().unused_quota()).await?;
    Ok(unused.is_none_or(|unused| unused > i128::from(needed)))
}

/// Returns whether a host states that it lacks room, in `failure` or in the account's status.
async fn host_confirms_lack_of_room(repository: &mut Repository, failure: &Error) -> Result<bool> {
    let is_offline = matches!(failure.downcast_ref(), Some(ClientError::Offline { .. }));
    Ok((is_offline && suggests_full_quota(failure))
        || !Box::pin(has_room(repository)).await?
        || Box::pin(repository.client.hosts().is_at_ceiling()).await?)
}

/// Returns whether a host may be refusing the new space or its files for lack of room. An outage
/// looks the same, so this justifies only a retry.
fn may_lack_room(repository: &Repository, failure: &Error) -> bool {
    match failure.downcast_ref::<ClientError>() {
        Some(error) => error.is_not_served() || error.suggests_full_quota(),
        None => {
            !repository
                .store
                .unsent_packs(&repository.replica)
                .is_empty()
                && repository.nodes().is_ok_and(|nodes| !nodes.is_empty())
        }
    }
}

/// Syncs and records, and finds out what a prune would do. Deletes nothing.
pub(crate) async fn plan_prune(repository: Repository) -> Result<(Repository, PruneStep)> {
    let (mut repository, failure) = Box::pin(exchange_with_old_space(repository)).await?;
    let step = Box::pin(survey(&mut repository, failure)).await;
    repository.save_caches()?;
    Ok((repository, step?))
}

async fn exchange_with_old_space(repository: Repository) -> Result<(Repository, Option<Error>)> {
    let timeout = repository.client.timeout();
    repository.client.set_timeout(OLD_SPACE_TIMEOUT);
    let (repository, failure) = Box::pin(exchange_records(repository, None)).await?;
    repository.client.set_timeout(timeout);
    Ok((repository, failure))
}

/// Transfers the files to the new space, and switches the working directory to it. [`finish_prune`]
/// must follow.
pub(crate) async fn begin_prune(mut repository: Repository, plan: PrunePlan) -> Result<()> {
    let mut new = match plan.destination {
        Some(destination) => destination,
        None => Destination::open(
            repository
                .client
                .manual()
                .succession()
                .found_successor(&repository.replica)?,
        )?,
    };

    keep_contents(&mut repository, &plan.preview.deleted_work)?;
    let announced = &plan.unavailable_blobs;
    Box::pin(transfer(&mut repository, &mut new, plan.role, announced)).await?;

    let space = new.replica.space().id();
    // After a crash, the founder can find its own new space on a mirror, and then continues as a
    // follower.
    if account_is_founder(&repository) {
        drop(new);
        if !repository.replica.has_named_successor() {
            // Members who pay for the old space themselves are still served there, and see only
            // this record.
            repository
                .replica
                .inheritance()
                .name_successor(UnixTime::now())?;
        }

        let failure;
        (repository, failure) = Box::pin(exchange_with_old_space(repository)).await?;
        // For a follower, the old space may already be offline.
        if plan.role == Role::Founder
            && let Some(failure) = failure.filter(|error| !suggests_full_quota(error))
        {
            return Err(failure.context("cannot tell the members of the new space"));
        }

        new = Destination::open(repository.client.manual().replica(space)?)?;
        Box::pin(transfer_late_changes(
            &mut repository,
            &mut new,
            plan.role,
            announced,
        ))
        .await?;
    }

    let index = index_for(&mut repository, &new)?;
    let worktree = repository.worktree();
    worktree.discard_replaced_files();
    Privacy::load(worktree, repository.index())?.hold_translated(
        repository.index(),
        &index,
        &new.head_tree()?.projection(),
    )?;
    let exclusions = exclusions_for(&mut repository, &new)?;
    exclusions.save(repository.location())?;
    repository.hold_back_excluded_files(&exclusions, &new.head_tree()?)?;
    drop(new);

    if !plan.full_mirrors.is_empty() {
        room::free_mirrors(&repository, repository.login().space()?, &plan.full_mirrors);
        // Reopening the old space writes the record that names its successor, which may not have
        // fitted.
        let reopen = async |_: &Client| ();
        (repository, ()) = repository.with_client(reopen).await?;
    }

    begin_switch(repository.login(), space, &index)
}

/// Updates the files, and uploads to every host what it lacks. Returns a failure if anything is
/// still missing on a host or on this device.
async fn complete_new_space(mut repository: Repository) -> Result<(Repository, Option<Error>)> {
    let mut failure;
    (repository, failure) = Box::pin(exchange_records(repository, None)).await?;

    if !repository.index().is_pinned() {
        let on_failure = |_: &Repository, error| _ = failure.get_or_insert(error);
        update_to_head(&mut repository, &mut 0, on_failure).await?;
    }

    if failure.is_none() {
        // This exchanges records with each host, and so also uploads the merges.
        let checked = check_hosts(&mut repository, ExchangeOutcome::Nothing, &Repair::NoHost);
        failure = checked.await.err();
    }

    repository.flush_mirrors();
    let supplied = supply_mirrors(&mut repository, &Repair::NoHost).await;
    failure = failure.or(supplied.err());
    repository.flush_mirrors();

    let has_host = repository.save_caches()?.has_host;
    let mut problems = describe_unreceived(&repository);
    problems.extend_from_slice(ProblemReport::for_folder(&repository).errors());
    if failure.is_none() {
        problems.extend(suggest_removal(&repository));
    }
    problems.extend(mirror_problems(&repository)?);
    problems.extend(room::describe_remaining_packs(&repository)?);
    if has_host {
        problems.extend(unsent_report(&mut repository)?.problems());
    }

    let incomplete = || (!problems.is_empty()).then(|| anyhow!(problems.join(". ")));
    Ok((repository, failure.or_else(incomplete)))
}

fn account_is_founder(repository: &Repository) -> bool {
    let account = repository.replica.device().account().did();
    repository.replica.is_founder(&account)
}

/// Completes the new space, ends the hosting of the old one, and deletes it from this device.
pub(crate) async fn finish_prune(login: &Login) -> Result<Repository> {
    const KEPT: &str = "this directory now uses the new space, but the prune is unfinished and the old \
        space is still on this device (repeat `hub prune`)";

    let mut repository = Repository::open(login).await?;
    let mut deadline = None;
    let mut is_retired = false;
    let mut lacks_room = !Box::pin(has_room(&mut repository)).await?;
    loop {
        if lacks_room && !is_retired {
            retire_earlier_spaces(&mut repository)?;
            is_retired = true;
            deadline = Some(Instant::now() + QUOTA_TIMEOUT);
        }

        let failure;
        (repository, failure) = Box::pin(complete_new_space(repository)).await?;
        let Some(failure) = failure else {
            break;
        };

        if !may_lack_room(&repository, &failure) {
            return Err(failure.context(KEPT));
        }
        lacks_room =
            !is_retired && Box::pin(host_confirms_lack_of_room(&mut repository, &failure)).await?;
        let now = Instant::now();
        if !lacks_room && now > *deadline.get_or_insert(now + QUOTA_TIMEOUT) {
            return Err(failure.context(KEPT));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    retire_earlier_spaces(&mut repository)?;
    let failure;
    (repository, failure) = Box::pin(exchange_records(repository, None)).await?;
    if let Some(failure) = failure {
        return Err(failure.context(KEPT));
    }

    for space in earlier_spaces(repository.login())? {
        room::discard_history(&repository, space)?;
    }
    forget_earlier_spaces(repository.location())?;
    repository.replica.sync_mirrors()?;
    Ok(repository)
}

fn suggests_full_quota(error: &Error) -> bool {
    let cause = error.downcast_ref::<ClientError>();
    cause.is_some_and(ClientError::suggests_full_quota)
}
