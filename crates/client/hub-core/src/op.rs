//! Ops and the checks that need no other op (hub §2.1, §2.2, §4.5).

use serde::{Deserialize, Serialize};

use crate::{BlobId, Frontier, NodeId, OpId};

/// The most by which a counter may exceed the counters that it depends on.
///
/// hub's original design has no such limit. Without it, one op with the counter `u64::MAX` would
/// leave no valid counter for any later op.
pub const MAX_COUNTER_GAP: u64 = 1 << 24;

/// The immutable type of a node. The root counts as a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// Has children and no content.
    Directory,
    /// Has content and no children.
    File,
    /// Like a file, whose content is the link's target.
    Symlink,
}

impl Kind {
    /// Whether the node is a file or a symlink.
    pub fn has_content(self) -> bool {
        self != Kind::Directory
    }
}

/// The change that an op makes (hub §2.2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// Creates an empty node whose id is the op's id.
    Create {
        kind: Kind,
        parent: NodeId,
        name: String,
    },
    /// Renames, moves or restores a node.
    Move {
        node: NodeId,
        parent: NodeId,
        name: String,
    },
    /// Moves a node to the trash, keeping its name.
    Delete { node: NodeId },
    /// Like a delete, but devices keep their copies of the files, and no edit revives the node.
    Untrack { node: NodeId },
    /// Replaces a file's content.
    SetContent {
        node: NodeId,
        blob: BlobId,
        /// The contents from which the author derived `blob`: an outdated one, or several for a
        /// merge. Empty if that is the file's content in the op's dependencies.
        replaces: Vec<BlobId>,
    },
    /// Sets or clears a file's executable bit. The op with the greatest id wins, without a
    /// conflict.
    SetExecutable { node: NodeId, executable: bool },
    /// Settles the conflicts of `node` in which `loser` did not prevail. It does not change the
    /// tree.
    Resolve { node: NodeId, loser: OpId },
    /// Says whether only the owner of a file or directory has access to it. The op with the greatest
    /// id wins, without a conflict.
    SetPrivate { node: NodeId, private: bool },
}

/// One change to the tree (hub §2.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// The unique id.
    pub id: OpId,
    /// The version on which the op was authored.
    pub deps: Frontier,
    /// The change.
    pub payload: Payload,
}

impl Op {
    /// The node that the op creates or changes.
    pub fn node(&self) -> NodeId {
        match self.payload {
            Payload::Create { .. } => self.id,
            Payload::Move { node, .. }
            | Payload::Delete { node }
            | Payload::Untrack { node }
            | Payload::SetContent { node, .. }
            | Payload::SetExecutable { node, .. }
            | Payload::SetPrivate { node, .. }
            | Payload::Resolve { node, .. } => node,
        }
    }

    /// The content that the op gives to its node, if it is an edit.
    pub fn content(&self) -> Option<BlobId> {
        match self.payload {
            Payload::SetContent { blob, .. } => Some(blob),
            _ => None,
        }
    }

    /// Checks the op's id against its dependencies. All replicas reach the same result.
    pub fn check(&self) -> Result<(), Rejection> {
        match self.deps.last() {
            Some(&dep) if dep >= self.id => Err(Rejection::LamportViolation { dep }),
            _ if self.id.counter - self.deps.max_counter() > MAX_COUNTER_GAP => {
                Err(Rejection::CounterGap)
            }
            _ => Ok(()),
        }
    }
}

/// The reason why an op is kept out of the history (hub §4.5).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The message could not be decoded.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The op is not ordered after a dependency.
    #[error("the op is not ordered after its dependency {dep}")]
    LamportViolation { dep: OpId },
    /// See [`MAX_COUNTER_GAP`].
    #[error("the op's counter is too far ahead of its dependencies")]
    CounterGap,
    /// Another op has the same id.
    #[error("a different op has the same id")]
    Equivocation,
    /// A dependency is not in the history.
    #[error("the op's dependency {dep} is missing")]
    MissingDependency { dep: OpId },
}

/// The reason why an op in the history has no effect (hub §2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum InvalidOp {
    #[error("the root and the trash cannot be changed")]
    ReservedNode,
    #[error("the file or directory does not exist")]
    UnknownNode,
    #[error("the parent directory does not exist")]
    UnknownParent,
    #[error("the parent is not a directory")]
    ParentIsFile,
    #[error("a name must not be empty, `.` or `..`, or contain `/`")]
    InvalidName,
    #[error("only files have content")]
    NotAFile,
}

/// Whether a node may have this name (hub §1.2). A file system may accept fewer names.
fn is_valid_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains('/')
}

/// Checks the destination of a create or move. `parent` is `None` if it does not exist.
pub(crate) fn check_destination(parent: Option<Kind>, name: &str) -> Result<(), InvalidOp> {
    match parent {
        None => Err(InvalidOp::UnknownParent),
        Some(Kind::File | Kind::Symlink) => Err(InvalidOp::ParentIsFile),
        Some(Kind::Directory) if is_valid_name(name) => Ok(()),
        Some(Kind::Directory) => Err(InvalidOp::InvalidName),
    }
}

/// The next counter: above `required`, and above `floor` as far as [`MAX_COUNTER_GAP`] allows.
pub(crate) fn next_counter(required: u64, floor: u64) -> u64 {
    let limit = required.saturating_add(MAX_COUNTER_GAP);
    floor.max(required).saturating_add(1).min(limit)
}
