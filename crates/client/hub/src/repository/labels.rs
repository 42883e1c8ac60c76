//! Labels, which name versions of the folder. A *checkpoint* attaches a message to a version, and a
//! *ref* is a movable name. This module also resolves the version arguments of commands (hub §3.4,
//! §3.8).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use hub_core::{Checkpoint, Frontier, Labels, ResolveError, Visibility, resolve_id};

use super::dates::{parse_date, version_at};
use super::open::Repository;
use super::private_labels::{load_private_labels, save_private_labels};
use crate::space::checkpoint_author;
use crate::text::short_id;

const HEAD: &str = "head";
const PUBLISHED: &str = "published/";

/// Returns the folder version that `name` refers to. Tries `name` as the word `head`, a ref, a
/// checkpoint's message, a version id and a date, in that order.
pub(crate) fn resolve_version(repository: &Repository, name: &str) -> Result<Frontier> {
    if name == HEAD {
        return Ok(repository.store.head().clone());
    }

    let labels = all_labels(repository)?;
    let history = repository.store.history();
    if let Some(version) = labels.resolve_ref(history, name) {
        return Ok(version);
    }

    let checkpoints = labels.checkpoints(history).into_iter();
    let mut named: BTreeSet<_> = checkpoints
        .filter(|(checkpoint, _)| checkpoint.message == name)
        .map(|(checkpoint, _)| &checkpoint.frontier)
        .collect();
    if named.len() > 1 {
        let ids: Vec<_> = named.into_iter().map(short_id).collect();
        bail!(
            "several checkpoints are named {name:?}: use one of {}",
            ids.join(", ")
        );
    }
    if let Some(version) = named.pop_first() {
        return Ok(version.clone());
    }

    let past = repository
        .summary
        .iter()
        .flat_map(|last| &last.past_versions);
    let others = repository
        .store
        .batches()
        .map(|batch| batch.base())
        .chain([repository.store.head(), repository.index.base()])
        .chain(past)
        .cloned()
        .chain(label_names(repository)?.into_keys());
    match resolve_id(history, others, name) {
        Ok(version) => Ok(version),
        Err(error @ ResolveError::Ambiguous(_)) => Err(error.into()),
        Err(_) => match parse_date(name) {
            Some(time) => version_at(&repository.store, time),
            None => bail!(
                "{name:?} is not a ref, a checkpoint, a version id from `hub log`, or a date such as `yesterday`, \
                 `2026-12-30` or `2026-12-30 14:05`"
            ),
        },
    }
}

/// Returns the ref names and checkpoint messages of each folder version that has any.
pub(crate) fn label_names(repository: &Repository) -> Result<BTreeMap<Frontier, Vec<String>>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for (name, version) in list_refs(repository)? {
        names.entry(version).or_default().push(name);
    }
    for (checkpoint, visibility) in all_labels(repository)?.checkpoints(repository.store.history())
    {
        let name = match visibility {
            Visibility::Private => checkpoint.message.clone(),
            Visibility::Published => format!("{} (published)", checkpoint.message),
        };
        let version = checkpoint.frontier.clone();
        names.entry(version).or_default().push(name);
    }
    Ok(names)
}

/// Lists each ref's name and target. The private refs come first. The published refs follow, with
/// the prefix `published/`.
pub(crate) fn list_refs(repository: &Repository) -> Result<Vec<(String, Frontier)>> {
    let labels = all_labels(repository)?;
    let published = labels
        .published_refs(repository.store.history())
        .into_iter();
    let published = published
        .filter_map(|(name, state)| Some((format!("{PUBLISHED}{name}"), state.value()?.clone())));
    let private = labels.local_refs().clone().into_iter();
    Ok(private.chain(published).collect())
}

/// Adds a private checkpoint of the version that is checked out.
pub(crate) fn add_checkpoint(repository: &mut Repository, message: &str) -> Result<()> {
    let checkpoint = Checkpoint {
        message: message.to_owned(),
        frontier: repository.index.base().clone(),
        author: checkpoint_author(repository.login.account()),
        note: None,
    };
    let mut labels = all_labels(repository)?;
    labels.add_checkpoint(repository.store.history(), checkpoint)?;
    save_private_labels(repository.location(), &labels)
}

/// Moves a private or published ref to `target`, or deletes the ref if `target` is `None`.
pub(crate) fn set_ref(
    repository: &mut Repository,
    name: &str,
    target: Option<&Frontier>,
) -> Result<()> {
    ensure!(name != HEAD, "`{HEAD}` cannot be the name of a ref");
    let context = || format!("cannot change the ref {name:?}");
    if let Some(name) = name.strip_prefix(PUBLISHED) {
        let moved = repository
            .store
            .publish_ref(&mut repository.replica, name, target);
        return moved.map(drop).with_context(context);
    }
    let mut labels = all_labels(repository)?;
    match target {
        Some(target) => labels.set_local_ref(repository.store.history(), name, target),
        None => labels.delete_local_ref(name),
    }
    .with_context(context)?;
    save_private_labels(repository.location(), &labels)
}

/// Shares a ref or a checkpoint with the other members. `name` is a private ref, or the message or
/// version of a checkpoint. Returns `"ref"` or `"checkpoint"`, and the folder version that it
/// names.
pub(crate) fn publish_label(
    repository: &mut Repository,
    name: &str,
) -> Result<(&'static str, Frontier)> {
    let labels = all_labels(repository)?;
    if let Some(target) = labels.local_refs().get(name) {
        set_ref(repository, &format!("{PUBLISHED}{name}"), Some(target))?;
        return Ok(("ref", target.clone()));
    }

    let version = resolve_version(repository, name)?;
    let checkpoints = labels.checkpoints(repository.store.history()).into_iter();
    let (named, others): (Vec<_>, Vec<_>) = checkpoints
        .map(|(checkpoint, _)| checkpoint)
        .filter(|checkpoint| checkpoint.frontier == version)
        .partition(|checkpoint| checkpoint.message == name);
    let checkpoint = match (named.last(), &others[..]) {
        (Some(checkpoint), _) | (None, [checkpoint]) => checkpoint,
        (None, []) => bail!("{name:?} has no checkpoint: create one with `hub commit -m`"),
        _ => bail!("{name:?} has several checkpoints: name one by its message"),
    };

    repository
        .store
        .publish_checkpoint(&mut repository.replica, checkpoint)?;
    Ok(("checkpoint", version))
}

/// Returns all checkpoints and refs: those published in the space, and this working directory's
/// private ones.
fn all_labels(repository: &Repository) -> Result<Labels> {
    let private = load_private_labels(repository.location())?;
    let mut labels = repository.store.labels().clone();
    labels.set_private(private);
    Ok(labels)
}
