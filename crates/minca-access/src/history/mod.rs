//! Replays a space's access history with `strong-remove/1` (03 §4) and judges records against it
//! (03 §5).
//!
//! [`History`] accepts events in any order and gives the same results as a full replay, but
//! computes them incrementally:
//!
//! - **Ancestors** are copy-on-write bit sets (`bit_set`). "Saw" is a bit test, and the closure of
//!   a `seen` is a union.
//! - **A state** is a persistent map from each record key to its latest events (`latest`). An
//!   event's own view starts from the view of its head with the most ancestors and merges the
//!   missing events. In a linear history that updates one key. A `view` derives roles, assignments,
//!   invites, definitions and keys from the map.
//! - **Own views** depend only on an event's ancestors. An event's own view, and whether it is
//!   allowed there, are computed once when it is placed.
//! - **Strikes** form a graph over the allowed events, stored as bit sets in both directions.
//!   Kosaraju's algorithm finds its strongly connected components, which determine the unstruck
//!   events (`strikes`). It scans a word at a time, so its cost does not depend on the number of
//!   edges.
//! - **Validity** is tracked in `validity`. If all allowed ancestors of an event are valid, the
//!   event reuses its own view and is valid unless struck. A new event that strikes nothing cannot
//!   affect earlier events. When the set of struck events changes, only the affected descendants
//!   are re-evaluated.
//! - **`seenAs(seen)`** is a separate replay over the closure of `seen`. Usually nothing outside
//!   the closure strikes into it, and the result equals `at(seen)`. Otherwise the replay starts
//!   from the whole history's validity or the previous such result, and re-evaluates the
//!   differences (`seen`). Views are kept in an LRU cache with a byte budget.
//! - **`may`** checks the author of each role definition once per invocation, using an explicit
//!   stack (`permission`). Invocations that fit the same grants share cached results. Results in own views
//!   never change, and the others last until validity changes.
//!
//! All work is metered ([`History::steps_spent`]), so a replay can be paused and resumed
//! ([`History::advance`]).

mod collections;
mod queries;
mod replay;
mod resolver;
mod snapshot;

/// An event's position in this replay's topological order.
type EventIndex = u32;
/// An interned record key, local to this replay.
type KeyIndex = u32;

pub use queries::admission::Admission;
pub use queries::explain::{AssignedRole, EventExplanation, MemberStatus, Requirement, Strike};
pub use queries::judge::{Body, Judgement, Record, RecordInvocation, Step, Verdict};
pub use queries::status::Status;
pub use replay::History;
pub use resolver::refusal::{COMMANDS, Refusal};
pub use snapshot::{DefinitionInForce, Invite, RoleState, SpaceKey, State};
