//! The data model of an explanation, independent of the output format.

use minca_access::history::MemberStatus;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Text};

use super::verdict::VerdictDetails;

/// A reference to an access change from the explanation of another version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRef {
    /// The change's id.
    pub id: ContentId,
    /// The event kind (03 §3.1), or `None` if no event with this id is loaded.
    pub kind: Option<&'static str>,
    /// The account that made the change.
    pub account: Option<String>,
    /// The name of a [`Verdict`](super::verdict::Verdict), `constitution` or `missing`.
    pub status: &'static str,
}

/// The envelope fields of a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFacts {
    /// The collection name.
    pub collection: String,
    /// The record key.
    pub key: String,
    /// The position in the record's chain.
    pub seq: u64,
    /// The position in the author's line for the collection.
    pub line_position: u64,
    /// The claimed signing key.
    pub author: Text,
    /// The author's account, or `None` if the version failed verification.
    pub account: Option<String>,
    /// Whether the version deletes its record.
    pub is_delete: bool,
    /// The access changes that the version names in `seen`.
    pub seen: Vec<ChangeRef>,
}

/// The permission that a change requires.
#[derive(Clone, Debug, PartialEq)]
pub enum RequirementFacts {
    /// A command that must be granted to the author or, for a join, to the accounts that opened the
    /// invite.
    Command {
        /// The command.
        command: &'static str,
        /// The accounts that need the grant, each with the command's arguments.
        accounts: Vec<(Text, Object)>,
    },
    /// Only membership.
    Membership,
    /// No permission, because an account may always do this to itself.
    SelfAction,
}

/// A strike between the explained change and another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrikeFacts {
    /// The other change.
    pub other: ChangeRef,
    /// Whether the two changes strike each other, in which case neither strike counts.
    pub is_mutual: bool,
    /// Whether the strike takes effect.
    pub takes_effect: bool,
}

/// The details of an access change.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangeFacts {
    /// The event kind.
    pub kind: &'static str,
    /// The accounts, keys, roles, collections and spaces that the change affects, under the event's
    /// field names.
    pub subject: Object,
    /// A human-readable description of the change.
    pub description: String,
    /// Whether the history names the author's account (03 §3.4).
    pub account_is_named: bool,
    /// The author's roles in its own view. `None` while the change is waiting.
    pub author: Option<MemberStatus>,
    /// The author's roles when struck changes are ignored, if that view is different.
    pub author_among_valid: Option<MemberStatus>,
    /// The permission that the change requires.
    pub requirement: Option<RequirementFacts>,
    /// Struck changes that the author had seen.
    pub seen_but_struck: Vec<ChangeRef>,
    /// The reductions that reach this change.
    pub struck_by: Vec<StrikeFacts>,
    /// The changes that this one reaches as a reduction.
    pub strikes: Vec<StrikeFacts>,
    /// For a stepdown, the revokes and fork proofs that limit it to ending the founder status.
    pub disarmed_by: Vec<ChangeRef>,
    /// Dependencies that are missing or still waiting.
    pub waits_for: Vec<ChangeRef>,
}

/// Whether the host can read a version's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFacts {
    /// The body is readable.
    Readable,
    /// The version is a delete and has no body.
    None,
    /// The body is encrypted, so policies that read it are assumed to hold (03 §2.2).
    Sealed,
    /// The version is a stub.
    Missing,
}

impl BodyFacts {
    /// The name used in JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            BodyFacts::Readable => "readable",
            BodyFacts::None => "none",
            BodyFacts::Sealed => "sealed",
            BodyFacts::Missing => "missing",
        }
    }
}

/// The collection definition that a version is judged under.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefinitionFacts {
    /// The collection is in `sys.*`, where no rules apply.
    NotApplicable,
    /// No definition is in force.
    None,
    /// Several definitions are the latest, so none is in force (02 §6.3).
    Contested(Vec<ChangeRef>),
    /// One definition is in force.
    InForce {
        /// The change that contains the definition.
        event: ChangeRef,
        /// The names of its rules. `None` if the definition is unreadable or invalid, in which case
        /// it is ignored.
        rules: Option<Vec<&'static str>>,
    },
}

/// The details of a version outside the access collections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFacts {
    /// The command that the version invokes. `None` in `sys.*`, which requires only membership.
    pub command: Option<&'static str>,
    /// Whether the author's account created the record. `None` if the record's first version is
    /// missing.
    pub by_creator: Option<bool>,
    /// Whether the body is readable.
    pub body: BodyFacts,
    /// The author's roles in the writer's view, if that view is known.
    pub author_as_seen: Option<MemberStatus>,
    /// The author's roles in that view when struck changes are ignored.
    pub author_among_valid: Option<MemberStatus>,
    /// The change that withdrew the version.
    pub withdrawn_by: Option<ChangeRef>,
    /// Struck changes that the writer had seen.
    pub seen_but_struck: Vec<ChangeRef>,
    /// Missing dependencies that prevent a verdict.
    pub missing: Vec<ChangeRef>,
    /// The definition in force in the writer's view, if that view is known.
    pub definition: Option<DefinitionFacts>,
    /// The names of the rules that the host cannot check.
    pub unchecked: Vec<&'static str>,
}

/// The verdict on one version, and the facts behind it.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The version's id.
    pub id: ContentId,
    /// The envelope fields, or `None` if the version is malformed.
    pub version: Option<VersionFacts>,
    /// The verdict and its grounds.
    pub details: VerdictDetails,
    /// Set for a version that yields an access event.
    pub change: Option<ChangeFacts>,
    /// Set for a version outside the access collections that passed verification.
    pub record: Option<RecordFacts>,
}
