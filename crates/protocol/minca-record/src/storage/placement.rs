//! Placement (05 §10.1): a pure function that computes the storage changes for an incoming version
//! from the stored state of its record.

use crate::crypto::content_id::ContentId;
use crate::version::{Version, supersedes};

/// Whether a copy of a version includes its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionForm {
    /// The copy includes its body. A delete is always whole (02 §4.4).
    Whole,
    /// The body has been removed.
    Stub,
}

impl VersionForm {
    /// The form of this copy of the version.
    pub fn of(version: &Version) -> VersionForm {
        if version.is_stub() {
            VersionForm::Stub
        } else {
            VersionForm::Whole
        }
    }
}

/// The properties of a version that placement depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedVersion {
    /// The version id.
    pub id: ContentId,
    /// The version's `seq`.
    pub seq: u64,
    /// Whether the version keeps its body once superseded.
    pub retain: bool,
    /// Whether the version is a delete, which has no body.
    pub deleted: bool,
    /// The form of this copy.
    pub form: VersionForm,
}

impl From<&Version> for PlacedVersion {
    fn from(version: &Version) -> PlacedVersion {
        PlacedVersion {
            id: version.id(),
            seq: version.seq(),
            retain: version.retain(),
            deleted: version.deleted(),
            form: VersionForm::of(version),
        }
    }
}

/// The stored state of a record: its `r/` and `g/` entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRow {
    /// The version that no other stored version supersedes.
    pub current: PlacedVersion,
    /// The first version (`seq` 0) of an edited record, or the one with the lowest id if there are
    /// several. Used only for listing.
    pub first: Option<ContentId>,
}

/// The storage changes for one incoming version. They must be applied atomically. The default value
/// changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Store the incoming copy in this form, replacing any stored copy. Storing a whole copy as a
    /// stub drops its body.
    pub store_as: Option<VersionForm>,
    /// Make the incoming version the record's current version.
    pub set_current: bool,
    /// Turn this previously current version into a stub.
    pub drop_body: Option<ContentId>,
    /// Set the record's first version (`g/`).
    pub set_first: Option<ContentId>,
    /// Add this superseded, retained version to the record's history (`h/`) if it is not there yet.
    pub set_history: Option<ContentId>,
}

impl Placement {
    /// Whether nothing changes.
    pub fn is_noop(&self) -> bool {
        *self == Placement::default()
    }
}

/// Computes the changes for `incoming`. `row` is the record's stored state, if any, and `stored` is
/// the form in which this same version is already stored, if any.
///
/// The final state does not depend on the order of the versions or on duplicates.
pub fn place(
    row: Option<&RecordRow>,
    incoming: &PlacedVersion,
    stored: Option<VersionForm>,
) -> Placement {
    let Some(row) = row else {
        return Placement {
            store_as: form_to_store(incoming.form, stored),
            set_current: true,
            ..Placement::default()
        };
    };
    let current = &row.current;
    if current.id == incoming.id {
        let adds_body = current.form == VersionForm::Stub && incoming.form == VersionForm::Whole;
        return Placement {
            store_as: adds_body.then_some(VersionForm::Whole),
            ..Placement::default()
        };
    }
    if supersedes(incoming.seq, incoming.id, current.seq, current.id) {
        let demoted = demote(current, Some(current.form), incoming, row.first);
        return Placement {
            store_as: form_to_store(incoming.form, stored),
            set_current: true,
            drop_body: demoted.loses_body.then_some(current.id),
            set_first: demoted.first,
            set_history: demoted.history,
        };
    }
    let demoted = demote(incoming, stored, current, row.first);
    Placement {
        store_as: demoted.store_as,
        set_current: false,
        drop_body: None,
        set_first: demoted.first,
        set_history: demoted.history,
    }
}

/// The changes for a superseded version.
struct Demotion {
    /// For an incoming version: the form to store, unless it is already stored in that form.
    store_as: Option<VersionForm>,
    /// For a stored version: whether to drop its body.
    loses_body: bool,
    first: Option<ContentId>,
    history: Option<ContentId>,
}

/// Computes the changes for `version`, which `current` supersedes.
fn demote(
    version: &PlacedVersion,
    stored: Option<VersionForm>,
    current: &PlacedVersion,
    first: Option<ContentId>,
) -> Demotion {
    let keeps_body = version.retain || version.deleted;
    let store_as = if keeps_body {
        form_to_store(version.form, stored)
    } else {
        // Replacing a stub with a stub changes nothing.
        (stored != Some(VersionForm::Stub)).then_some(VersionForm::Stub)
    };
    let is_first = version.seq == 0 && current.seq > 0;
    let is_lowest = first.is_none_or(|first| version.id < first);
    Demotion {
        store_as,
        loses_body: !keeps_body && stored == Some(VersionForm::Whole),
        first: (is_first && is_lowest).then_some(version.id),
        history: version.retain.then_some(version.id),
    }
}

/// The form in which to store an unmodified copy. Returns `None` if the stored copy is already at
/// least as complete.
fn form_to_store(form: VersionForm, stored: Option<VersionForm>) -> Option<VersionForm> {
    match (stored, form) {
        (None, form) => Some(form),
        (Some(VersionForm::Stub), VersionForm::Whole) => Some(VersionForm::Whole),
        (Some(_), _) => None,
    }
}
