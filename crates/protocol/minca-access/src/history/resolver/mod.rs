//! The algorithm of `strong-remove/1` (03 §4). Its parts are mutually recursive, as in the
//! specification: an event is judged in a view that merges earlier events, which were judged in
//! their own views.
//!
//! `arena` stores the placed events. `state` merges them, and a `view` reads the result.
//! `permission` and `refusal` decide whether a change is allowed in a view. `strikes` and
//! `validity` decide which allowed events take effect. `seen` caches the views that records are
//! judged in, and `work` meters the cost of all this.
//!
//! Notation from the specification: `V(e)` is the *own view* of event `e`, the merge of its allowed
//! ancestors. `W(e)` is the merge of its valid ancestors. An event *saw* each of its ancestors. A
//! *definer* is the author of a role or collection definition.

pub(super) mod arena;
pub(super) mod permission;
pub(super) mod refusal;
pub(super) mod seen;
pub(super) mod state;
pub(super) mod strikes;
pub(super) mod validity;
pub(super) mod view;
pub(super) mod work;
