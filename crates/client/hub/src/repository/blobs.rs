//! Supplies a checkout with file contents, and with the authors of its changes.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::Write;

use hub_core::{
    BlobId, ConflictKind, Frontier, Kind, MAX_PATH_BYTES, NodeId, Op, OpId, Payload, Tree,
};

use super::disk::DiskSpace;
use crate::file_time::FileTime;
use crate::space::{BlobReader, Ledger, PackForecast, SpaceError, Store};
use crate::worktree::{AccessChange, Authorship, BlobSource, Reason, is_ignore_file};

/// Why a checkout runs. Only a sync gives a file at a new path the modification time that it had on
/// the device that recorded it. Any other file gets the current time, so that build tools notice it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The working directory follows head.
    Sync,
    /// The user has chosen a version.
    Checkout,
    /// The user's command has written the version.
    Command,
}

pub(super) struct Blobs<'a> {
    /// The version that is checked out.
    pub(super) base: &'a Frontier,
    /// The checkout's target.
    pub(super) tree: &'a Tree,
    pub(super) is_pinned: bool,
    pub(super) account: &'a str,
    /// The contents that are not written, because this device has yet to merge them with the files
    /// on disk.
    pub(super) unmerged: HashSet<BlobId>,
    pub(super) space: DiskSpace,
    pub(super) forecast: PackForecast,
    pub(super) store: &'a Store,
    pub(super) cause: Cause,
    pub(super) reader: BlobReader<'a>,
    /// The last op that wrote each content of an ignore file.
    pub(super) last_writes: OnceCell<HashMap<BlobId, OpId>>,
    /// The nodes that another account has ever changed.
    pub(super) foreign_nodes: OnceCell<HashSet<NodeId>>,
    pub(super) ledger: OnceCell<Ledger>,
}

impl Blobs<'_> {
    /// Whether this account has made the change `op`.
    fn is_own(&self, op: &Op) -> bool {
        // A prune repeats everyone's changes under the account that runs it. Reading its ledger is
        // slow, so an edit skips that unless it changes the rules.
        let node = self.tree.node(op.node());
        let is_plain_edit = op.content().is_some()
            && node.is_some_and(|node| node.kind == Kind::File && !is_ignore_file(node.name));
        let ledger = || {
            self.ledger
                .get_or_init(|| self.store.ledger(self.reader.replica()))
        };
        self.is_own_creation(op.id) && (is_plain_edit || !ledger().is_transfer(op.id.replica))
    }

    fn read(&mut self, blob: BlobId, out: &mut dyn Write) -> Result<(), Reason> {
        match self.reader.read(&blob, out) {
            Ok(_) => Ok(()),
            Err(SpaceError::NotDownloaded) => Err(self.explain_absence(blob)),
            Err(SpaceError::Io(error)) => Err(error.into()),
            Err(_) => Err(Reason::InvalidContent),
        }
    }

    /// Returns why `blob` is unavailable. A content that does not fit on the disk is not
    /// downloaded.
    fn explain_absence(&mut self, blob: BlobId) -> Reason {
        let size = self.store.blob_size(&blob).unwrap_or_default();
        match self.forecast.largest_completed(&mut self.reader, &blob) {
            Ok(pack_bytes) if self.space.take_in_turn(size, pack_bytes) => Reason::NotDownloaded,
            Ok(_) => Reason::NoSpace,
            Err(error) => error.into(),
        }
    }
}

impl BlobSource for Blobs<'_> {
    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), Reason> {
        if self.unmerged.contains(&blob) {
            return Err(self.explain_absence(blob));
        }
        self.read(blob, file)
    }

    fn read_target(&mut self, blob: BlobId) -> Result<Vec<u8>, Reason> {
        if self.store.blob_size(&blob) > Some(MAX_PATH_BYTES as u64) {
            return Err(Reason::UnsafeLink);
        }
        let mut target = Vec::new();
        self.read(blob, &mut target).map(|()| target)
    }

    fn modification_times(&self, files: Vec<(NodeId, BlobId)>) -> HashMap<NodeId, FileTime> {
        match self.cause {
            Cause::Sync => self.store.file_times(self.reader.replica(), files),
            Cause::Checkout | Cause::Command => HashMap::new(),
        }
    }

    fn sibling_originals(&self) -> HashMap<NodeId, NodeId> {
        let mut originals = HashMap::new();
        for conflict in self.tree.conflicts() {
            if let ConflictKind::Sibling { sibling, .. } = conflict.kind {
                originals.insert(sibling, self.tree.merged_nodes(conflict.node)[0]);
            }
        }
        originals
    }

    fn access_changes(&self, since_start: bool) -> HashMap<NodeId, Vec<AccessChange>> {
        let start = Frontier::default();
        let base = if since_start { &start } else { self.base };
        let ops = self.store.history().difference(self.tree.version(), base);
        let mut changes: HashMap<_, Vec<_>> = HashMap::new();
        for op in ops.unwrap_or_default() {
            if let Payload::SetPrivate { node, private } = op.payload {
                let author = self.store.batch(op.id.replica).map(|batch| batch.author());
                let other = (!self.is_own(op)).then(|| author.unwrap_or_default().to_owned());
                let list = changes.entry(self.tree.merged_nodes(node)[0]).or_default();
                list.push((other, private));
            }
        }
        changes
    }
}

impl Authorship for Blobs<'_> {
    fn changed_nodes(&self) -> Option<HashMap<NodeId, bool>> {
        let history = self.store.history();
        let added = history.difference(self.tree.version(), self.base).ok()?;
        let undone = history.difference(self.base, self.tree.version()).ok()?;
        let added = added.into_iter().map(|op| (op, self.is_own(op)));
        // Unless the user visits an old version, someone has withdrawn these ops.
        let undone = undone
            .into_iter()
            .map(|op| (op, self.is_pinned && self.is_own(op)));

        let mut nodes = HashMap::new();
        for (op, is_own) in added.chain(undone) {
            for node in self.tree.merged_nodes(op.node()) {
                *nodes.entry(node).or_insert(true) &= is_own;
            }
        }
        Some(nodes)
    }

    fn is_always_own(&self, node: NodeId) -> bool {
        let foreign = self.foreign_nodes.get_or_init(|| {
            let ops = self.store.history().ops().iter();
            ops.filter(|op| !self.is_own(op)).map(Op::node).collect()
        });
        let mut nodes = self.tree.merged_nodes(node).into_iter();
        self.store.history().contains(node) && !nodes.any(|node| foreign.contains(&node))
    }

    fn is_own_creation(&self, node: NodeId) -> bool {
        let batch = self.store.batch(node.replica);
        batch.is_some_and(|batch| batch.author() == self.account)
    }

    fn is_requested(&self) -> bool {
        self.cause == Cause::Command
    }

    fn is_created_after(&self, file: NodeId, rules: BlobId) -> bool {
        let history = self.store.history();
        let last_writes = self.last_writes.get_or_init(|| {
            let nodes = self.tree.nodes().filter(|node| is_ignore_file(node.name));
            let contents: HashSet<BlobId> = nodes.map(|node| node.blob).collect();
            let mut writes = HashMap::new();
            for op in history.closure(self.tree.version()).unwrap_or_default() {
                if let Some(blob) = op.content().filter(|blob| contents.contains(blob)) {
                    let last = writes.entry(blob).or_insert(op.id);
                    *last = op.id.max(*last);
                }
            }
            writes
        });
        // The order within one batch, such as a prune's, means nothing.
        last_writes
            .get(&rules)
            .is_none_or(|&write| write.replica != file.replica && history.precedes(write, file))
    }
}
