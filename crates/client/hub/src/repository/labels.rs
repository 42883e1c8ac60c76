//! Labels, which name versions of the folder. A *checkpoint* attaches a message to a version, and a *ref*
//! is a movable name. This module also resolves the version arguments of commands (hub §3.4, §3.8).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clock::UnixTime;
use hub_core::{
    Checkpoint, Frontier, Labels, PrivateLabels, ResolveError, VersionIndex, Visibility,
};

use super::{Location, Repository};
use crate::console::short_id;
use crate::fs::{StateError, read_state, write_state};
use crate::space::checkpoint_author;

const FILE: &str = "labels";
const FORMAT: &str = "hub/labels/1";
const HEAD: &str = "head";
const PUBLISHED: &str = "published/";

/// Returns the folder versions that have an unpublished checkpoint or ref. A damaged `labels` file counts
/// as empty here, because the commands that use checkpoints and refs report the damage.
pub(super) fn private_versions(location: &Location) -> Vec<Frontier> {
    let private = read_state::<PrivateLabels>(&location.state_path(FILE), FORMAT);
    let private = private.ok().flatten().unwrap_or_default();
    private.versions().cloned().collect()
}

impl Repository {
    /// Returns the folder version that `name` refers to. Tries `name` as the word `head`, a ref, a
    /// checkpoint's message and a version id, in that order.
    pub(crate) fn resolve(&self, name: &str) -> Result<Frontier> {
        if name == HEAD {
            return Ok(self.store.head().clone());
        }
        let labels = self.labels()?;
        let history = self.store.history();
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
        let past = self.summary.iter().flat_map(|last| &last.past_versions);
        let others = (self.store.batches().map(|batch| batch.base()))
            .chain([self.store.head(), self.index.base()])
            .chain(past)
            .cloned()
            .chain(self.label_names()?.into_keys());
        match VersionIndex::new(history, others).resolve(name) {
            Ok(version) => Ok(version.clone()),
            Err(error @ ResolveError::Ambiguous(_)) => Err(error.into()),
            Err(_) => bail!("{name:?} is not a ref, a checkpoint or a version id: see `hub log`"),
        }
    }

    /// Returns the ref names and checkpoint messages of each folder version that has any.
    pub(crate) fn label_names(&self) -> Result<BTreeMap<Frontier, Vec<String>>> {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for (name, version) in self.refs()? {
            names.entry(version).or_default().push(name);
        }
        for (checkpoint, visibility) in self.labels()?.checkpoints(self.store.history()) {
            let name = match visibility {
                Visibility::Private => checkpoint.message.clone(),
                Visibility::Published => format!("{} (published)", checkpoint.message),
            };
            let version = checkpoint.frontier.clone();
            names.entry(version).or_default().push(name);
        }
        Ok(names)
    }

    /// Lists each ref's name and target. The private refs come first. The published refs follow, with the
    /// prefix `published/`.
    pub(crate) fn refs(&self) -> Result<Vec<(String, Frontier)>> {
        let labels = self.labels()?;
        let published = labels.published_refs(self.store.history()).into_iter();
        let published = published.filter_map(|(name, state)| {
            Some((format!("{PUBLISHED}{name}"), state.value()?.clone()))
        });
        let private = labels.local_refs().clone().into_iter();
        Ok(private.chain(published).collect())
    }

    /// Adds a private checkpoint of the version that is checked out.
    pub(crate) fn add_checkpoint(&mut self, message: &str) -> Result<()> {
        let checkpoint = Checkpoint {
            message: message.to_owned(),
            frontier: self.index.base().clone(),
            author: checkpoint_author(self.login.account()),
            note: None,
        };
        let mut labels = self.labels()?;
        labels.add_checkpoint(self.store.history(), checkpoint)?;
        self.save_labels(&labels)
    }

    /// Moves a private or published ref to `target`, or deletes the ref if `target` is `None`.
    pub(crate) fn set_ref(&mut self, name: &str, target: Option<&Frontier>) -> Result<()> {
        ensure!(name != HEAD, "`{HEAD}` cannot be the name of a ref");
        let context = || format!("cannot change the ref {name:?}");
        if let Some(name) = name.strip_prefix(PUBLISHED) {
            let moved = self
                .store
                .publish_ref(&mut self.replica, name, target, UnixTime::now());
            return moved.map(drop).with_context(context);
        }
        let mut labels = self.labels()?;
        match target {
            Some(target) => labels.set_local_ref(self.store.history(), name, target),
            None => labels.delete_local_ref(name),
        }
        .with_context(context)?;
        self.save_labels(&labels)
    }

    /// Shares a ref or a checkpoint with the other members. `name` is a private ref, or the message or
    /// version of a checkpoint. Returns `"ref"` or `"checkpoint"`, and the folder version that it names.
    pub(crate) fn publish(&mut self, name: &str) -> Result<(&'static str, Frontier)> {
        let labels = self.labels()?;
        if let Some(target) = labels.local_refs().get(name) {
            self.set_ref(&format!("{PUBLISHED}{name}"), Some(target))?;
            return Ok(("ref", target.clone()));
        }
        let version = self.resolve(name)?;
        let checkpoints = labels.checkpoints(self.store.history()).into_iter();
        let (named, others): (Vec<_>, Vec<_>) = checkpoints
            .map(|(checkpoint, _)| checkpoint)
            .filter(|checkpoint| checkpoint.frontier == version)
            .partition(|checkpoint| checkpoint.message == name);
        let checkpoint = match (named.last(), &others[..]) {
            (Some(checkpoint), _) | (None, [checkpoint]) => checkpoint,
            (None, []) => bail!("{name:?} has no checkpoint: create one with `hub commit -m`"),
            _ => bail!("{name:?} has several checkpoints: name one by its message"),
        };
        self.store
            .publish_checkpoint(&mut self.replica, checkpoint, UnixTime::now())?;
        Ok(("checkpoint", version))
    }

    /// Returns all checkpoints and refs: those published in the space, and this working directory's private
    /// ones.
    fn labels(&self) -> Result<Labels> {
        let private = match read_state(&self.location().state_path(FILE), FORMAT) {
            Err(error @ StateError::Damaged { .. }) => Err(anyhow!(
                "{error}: restore it from a backup, or delete it. That loses the names of private \
                 checkpoints and refs, but no version"
            )),
            private => private.map_err(Into::into),
        }?;
        let mut labels = self.store.labels().clone();
        labels.set_private(private.unwrap_or_default());
        Ok(labels)
    }

    fn save_labels(&self, labels: &Labels) -> Result<()> {
        let path = self.location().state_path(FILE);
        Ok(write_state(&path, FORMAT, labels.private())?)
    }
}
