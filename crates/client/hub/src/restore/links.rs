//! Restores the symlinks that a checkout does not write, such as absolute ones. The user must have
//! recorded the link: no other member may choose where it is or where it leads.

use std::collections::HashSet;

use anyhow::Result;
use hub_core::{Entry, MAX_PATH_BYTES, NodeId, Op, Payload, Tree};

use super::argument;
use super::scope::Scope;
use crate::repository::Repository;
use crate::worktree::{LocalChanges, Reason};

/// What has become of the links that the checkout left out.
#[derive(Default)]
pub(super) struct RestoredLinks {
    /// The paths of the written links, and of the named ones.
    pub(super) paths: Vec<String>,
    /// A sentence for each written link.
    pub(super) notes: Vec<String>,
    /// A sentence for each named link that is not written.
    pub(super) errors: Vec<String>,
}

pub(super) fn restore_own_links(
    repository: &mut Repository,
    scope: &Scope,
) -> Result<RestoredLinks> {
    use Reason::{IgnoredLink, LinksUnsupported, OwnLink, UnsafeLink};

    let named: HashSet<&str> = scope.named().collect();
    let reasons = [UnsafeLink, IgnoredLink, OwnLink, LinksUnsupported];
    let unwritten: Vec<(String, Reason)> = repository
        .index()
        .unmaterialized()
        .filter(|(path, reason)| scope.contains(path) && reasons.contains(reason))
        .map(|(path, reason)| (path.to_owned(), reason))
        .collect();
    let mut links = RestoredLinks::default();
    if unwritten.is_empty() {
        return Ok(links);
    }

    let tree = repository.base_tree()?;
    let projection = tree.projection();
    for (path, reason) in unwritten {
        let outcome = match projection.get(&path) {
            Some(link) if reason == UnsafeLink => write_link(repository, &tree, &path, link)?,
            _ => Err(reason.to_string()),
        };
        match outcome {
            Ok(target) => links.notes.push(format!(
                "Wrote the symlink {path:?}, which leads to {target:?}."
            )),
            Err(_) if !named.contains(&*path) => continue,
            Err(cause) => links
                .errors
                .push(format!("{path:?} was not written: {cause}")),
        }
        links.paths.push(path);
    }
    if !links.notes.is_empty() {
        let target = repository.target();
        repository.apply(&target, LocalChanges::Keep)?;
    }
    Ok(links)
}

/// Returns the link's target, or the reason why the link is not written.
fn write_link(
    repository: &mut Repository,
    tree: &Tree,
    path: &str,
    link: &Entry,
) -> Result<Result<String, String>> {
    let mut target = Vec::new();
    let size = repository.store.blob_size(&link.blob);
    if size.is_some_and(|size| size <= MAX_PATH_BYTES as u64) {
        repository.read_blob(&link.blob, &mut target)?;
    }
    if target.is_empty() || !is_recorded_by_account(repository, tree, link, &target)? {
        return Ok(Err(format!(
            "the symlink leads to something that hub does not sync, and another account or a prune \
             has recorded or moved it. `hub cat {}` prints its target, for `ln -s`",
            argument(repository, path)
        )));
    }

    let written = repository
        .worktree()
        .write_own_link(repository.index(), path, &target)?;
    let text = String::from_utf8_lossy(&target).into_owned();
    Ok(written.map(|()| text).map_err(|reason| reason.to_string()))
}

/// Whether this account alone has chosen the place of `link`, and what `target` means there.
fn is_recorded_by_account(
    repository: &Repository,
    tree: &Tree,
    link: &Entry,
    target: &[u8],
) -> Result<bool> {
    let ledger = repository.ledger();
    // A prune records everyone's links again, under the account that runs it.
    let is_own = |op: &Op| {
        let batch = repository.store.batch(op.id.replica);
        batch.is_some_and(|batch| batch.author() == repository.login().account())
            && !ledger.is_transfer(op.id.replica)
    };
    let mut nodes: HashSet<NodeId> = HashSet::from([link.node]);
    if !target.starts_with(b"/") {
        nodes.extend(tree.ancestors(link.node));
    }

    let ops = repository.store.history().closure(tree.version())?;
    let is_relevant = |op: &&&Op| match op.payload {
        Payload::Create { .. } => op.id == link.node,
        Payload::Move { node, .. } => nodes.contains(&node),
        Payload::SetContent { node, blob, .. } => node == link.node && blob == link.blob,
        _ => false,
    };
    let mut relevant = ops.iter().filter(is_relevant).peekable();
    // `restore --at` can copy another account's link, so the target's first use counts too.
    let first_use = ops.iter().find(|op| op.content() == Some(link.blob));
    Ok(relevant.peek().is_some() && relevant.chain(first_use).all(|op| is_own(op)))
}
