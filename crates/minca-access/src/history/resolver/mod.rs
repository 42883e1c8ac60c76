//! The algorithm of `strong-remove/1` (03 §4). Its parts are mutually recursive, as in the
//! specification: an event is judged in a view that merges earlier events, which were judged in
//! their own views.
//!
//! `arena` stores the placed events. `state` merges them, and a `view` reads the result.
//! `permission` and `refusal` decide whether a change is allowed in a view. `strikes` and
//! `validity` decide which allowed events take effect. `seen` caches the views that records are
//! judged in, and `work` meters the cost of all this.

pub(super) mod arena;
pub(super) mod permission;
pub(super) mod refusal;
pub(super) mod seen;
pub(super) mod state;
pub(super) mod strikes;
pub(super) mod validity;
pub(super) mod view;
pub(super) mod work;
