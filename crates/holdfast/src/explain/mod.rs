//! `holdfast explain`: shows why a version was accepted or refused.
//!
//! [`Explainer`] replays a space's access history without any I/O, and produces an [`Overview`] of
//! the space or an [`Explanation`] of one version. [`source`] loads the versions from a database or
//! from segment files. [`Explanation::to_text`] and [`Explanation::to_json`] render the result. The
//! output contains ids and accounts, but never a version's body.

mod change;
mod command;
mod explainer;
mod facts;
mod files;
mod overview;
mod record;
mod render_json;
mod render_text;
mod rules;
pub mod source;
mod stall;
mod step;
mod subject;

pub use command::{ExplainArgs, run};
pub use explainer::{Explainer, claimed_id, is_access, predecessor_ids};
pub use facts::{
    BodyFacts, ChangeFacts, ChangeRef, DefinitionFacts, Explanation, MembershipFacts, RecordFacts,
    RequirementFacts, StrikeFacts, VersionFacts,
};
pub use files::{FileFacts, PendingFile};
pub use overview::{Member, Overview, UnappliedChange};
pub use stall::{Blocker, StallReport};
pub use step::{SpecStep, Verdict};
