//! The model of hub, without I/O: a file-tree CRDT with versions, checkpoints and refs.
//!
//! A [`History`] is a set of [`Op`]s, and a [`Frontier`] names one version of it. The [`Tree`] of a
//! version holds its nodes and [`Conflict`]s, and its [`Projection`] maps paths to nodes. A
//! [`Draft`] authors new ops on a tree. [`Labels`] give names to versions.
//!
//! ```
//! use hub_core::{BlobId, Draft, History, Kind, ROOT, ReplicaId};
//!
//! let mut history = History::new();
//! let base = history.tree(&history.frontier())?;
//! let mut draft = Draft::new(&base, ReplicaId::from_bytes([7; 16]), history.max_counter());
//! let file = draft.create(ROOT, "notes.txt", Kind::File)?;
//! draft.set_content(file, BlobId::of(b"hello"))?;
//! for op in draft.finish() {
//!     history.insert(op)?;
//! }
//! let projection = history.tree(&history.frontier())?.projection();
//! assert_eq!(projection.get("notes.txt").map(|entry| entry.node), Some(file));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod conflict;
mod draft;
mod duplicates;
mod fold;
mod graph;
mod history;
mod id;
mod labels;
mod lineage;
mod op;
mod projection;
mod revival;
mod sibling;
mod tree;
mod version;

pub use conflict::{Conflict, ConflictKind};
pub use draft::{Draft, DraftError};
pub use fold::Fold;
pub use history::{History, MissingOp};
pub use id::{BlobId, NodeId, OpId, ParseIdError, ROOT, ReplicaId, TRASH, VersionId};
pub use labels::{
    Checkpoint, LabelError, Labels, PrivateLabels, PublishedRef, RefMove, RefRejection, RefWarning,
    Stamp, Visibility,
};
pub use op::{InvalidOp, Kind, MAX_COUNTER_GAP, Op, Payload, Rejection};
pub use projection::{Change, ChangeKind, Entry, MAX_PATH_BYTES, Projection};
pub use sibling::{sibling_name, sibling_original};
pub use tree::{Node, Tree};
pub use version::{Frontier, ResolveError, resolve_id};
