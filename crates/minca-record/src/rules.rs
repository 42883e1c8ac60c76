//! Judging a version by the definition in force: `final`, tags, `retain`,
//! `onePer` and `fixed` (02 §7, §8.4; steps 4 and 6–9 of §9.4 B).

use std::collections::BTreeSet;

use crate::definition::{Definition, is_sealed_body};
use crate::json::{Text, Value};
use crate::one_per::{OnePerKey, derived_key};
use crate::topics::{TagKey, tags};
use crate::version::Version;

/// The rule a version breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleRefusal {
    /// The key has the shape of a derived key, but no `onePer` rule derives that shape.
    #[error(
        "a `one:` key needs a `onePer` rule in force: with `@author` for an owned key, without it \
         for a shared key"
    )]
    OnePerKey,
    /// Concurrent definitions of the collection disagree.
    #[error("the collection has conflicting definitions: define it again before writing to it")]
    Contested,
    /// `final` takes no later version.
    #[error("the collection is final: its records cannot be edited or deleted")]
    Final,
    /// `tags` aren't those of its topics.
    #[error("`tags` must match the collection's topics")]
    Tags,
    /// A first version that others are measured by isn't kept whole.
    #[error("a first version under `onePer` or `fixed` must carry `retain`")]
    NotRetained,
    /// The key isn't the derived one.
    #[error("the key of a first version must be the one that `onePer` derives")]
    OnePer,
    /// A field isn't the first version's.
    #[error("a field listed in `fixed` must keep its value from the first version")]
    Fixed,
}

impl RuleRefusal {
    /// The protocol's word for it (02 §9.4).
    pub fn reason(&self) -> &'static str {
        match self {
            RuleRefusal::OnePerKey => "one-per-key",
            RuleRefusal::Contested => "contested",
            RuleRefusal::Final => "final",
            RuleRefusal::Tags => "tags",
            RuleRefusal::NotRetained => "not-retained",
            RuleRefusal::OnePer => "one-per",
            RuleRefusal::Fixed => "fixed",
        }
    }
}

/// What the host can read of a space's bodies (02 §7.2).
#[derive(Clone)]
pub enum Sight {
    /// A public space: bodies that aren't sealed, their tags and derived keys.
    Public(TagKey),
    /// A private space of which the host has no key: only bodies that aren't
    /// sealed, and no tags or derived keys.
    Blind,
}

impl Sight {
    /// The body, unless it is sealed or `null`: peers treat both as unreadable, in public spaces
    /// too.
    pub fn body<'a>(&self, body: Option<&'a Value>) -> Option<&'a Value> {
        body.filter(|body| !body.is_null() && !is_sealed_body(body))
    }
}

/// Reads what is held of a record's first version, for `fixed`.
#[derive(Clone, Copy, Debug, Default)]
pub struct FirstVersion<'a> {
    /// Whether it carries `retain`: otherwise nothing is compared.
    pub retain: bool,
    /// Its body, if it is held whole.
    pub body: Option<&'a Value>,
}

impl<'a> From<&'a Version> for FirstVersion<'a> {
    fn from(version: &'a Version) -> FirstVersion<'a> {
        FirstVersion {
            retain: version.retain(),
            body: version.body(),
        }
    }
}

/// Whether rules and topics apply in a collection at all: not in `sys.*`.
pub fn has_rules(collection: &str) -> bool {
    !collection.starts_with("sys.")
}

/// Step 4 of 02 §9.4 B: `final`. `definition` is the one in force as of the
/// version's `seen`, if any is.
///
/// # Errors
/// [`RuleRefusal::Final`].
pub fn check_final(definition: Option<&Definition>, version: &Version) -> Result<(), RuleRefusal> {
    let is_final = definition.is_some_and(|definition| definition.rules.is_final);
    if is_final && version.seq() > 0 && has_rules(version.collection()) {
        return Err(RuleRefusal::Final);
    }
    Ok(())
}

/// Steps 6–9 of 02 §9.4 B, in their order: tags, `retain`, `onePer`, `fixed`.
/// They apply outside `sys.*`, with a definition in force, and not to deletes;
/// and to a version that is withdrawn like to one that stands.
///
/// `root` is the DID of the version's account, `first` the version its
/// `genesis` names, which isn't read for a first version.
///
/// # Errors
/// The first rule that is broken.
pub fn check_rules(
    sight: &Sight,
    definition: Option<&Definition>,
    version: &Version,
    root: &str,
    first: FirstVersion<'_>,
) -> Result<(), RuleRefusal> {
    let Some(definition) = definition else {
        return Ok(());
    };
    if version.deleted() || !has_rules(version.collection()) {
        return Ok(());
    }
    check_tags(sight, definition, version)?;
    check_retain(definition, version)?;
    check_one_per(sight, definition, version, root)?;
    check_fixed(sight, definition, version, first)
}

/// 02 §8.4.
fn check_tags(
    sight: &Sight,
    definition: &Definition,
    version: &Version,
) -> Result<(), RuleRefusal> {
    let (Sight::Public(tag_key), Some(body)) = (sight, sight.body(version.body())) else {
        return Ok(());
    };
    let due = tags(
        tag_key,
        version.collection(),
        &definition.topics,
        body,
        &version.links().collect::<Vec<_>>(),
    );
    let is_match = match version.member("tags") {
        None | Some(Value::Null) => due.is_empty(),
        Some(Value::Array(list)) => {
            let has: BTreeSet<_> = list.iter().map(Value::as_str).collect();
            due.iter().map(|tag| Some(tag.as_str())).eq(has)
        }
        // Clients read a string as a list of its characters, and skip other values if there are
        // no topics.
        Some(Value::String(text)) => text.is_empty() && due.is_empty(),
        Some(_) => definition.topics.is_empty(),
    };
    if is_match {
        Ok(())
    } else {
        Err(RuleRefusal::Tags)
    }
}

/// 02 §4.5: a first version that `onePer` or `fixed` measure others by.
fn check_retain(definition: &Definition, version: &Version) -> Result<(), RuleRefusal> {
    let rules = &definition.rules;
    let is_measure = rules.one_per.is_some() || rules.fixed.is_some();
    if version.seq() == 0 && is_measure && !version.retain() {
        return Err(RuleRefusal::NotRetained);
    }
    Ok(())
}

/// 02 §7.3.
fn check_one_per(
    sight: &Sight,
    definition: &Definition,
    version: &Version,
    root: &str,
) -> Result<(), RuleRefusal> {
    let (Sight::Public(_), Some(space), Some(parts), Some(body)) = (
        sight,
        version.space(),
        &definition.rules.one_per,
        version.body(),
    ) else {
        return Ok(());
    };
    // Unlike tags and `fixed`, this rule applies to a `null` body.
    if version.seq() > 0 || is_sealed_body(body) {
        return Ok(());
    }
    let key = derived_key(
        &OnePerKey::of_public_space(space),
        version.collection(),
        parts,
        root,
        body,
        &version.links().collect::<Vec<_>>(),
    );
    if key.as_deref() == Some(version.key()) {
        Ok(())
    } else {
        Err(RuleRefusal::OnePer)
    }
}

/// 02 §7.4.
fn check_fixed(
    sight: &Sight,
    definition: &Definition,
    version: &Version,
    first: FirstVersion<'_>,
) -> Result<(), RuleRefusal> {
    let (Some(fields), true) = (&definition.rules.fixed, version.seq() > 0 && first.retain) else {
        return Ok(());
    };
    let (Some(body), Some(first)) = (sight.body(version.body()), sight.body(first.body)) else {
        return Ok(());
    };
    let all_kept = fields
        .iter()
        .all(|name| field(body, name) == field(first, name));
    if all_kept {
        Ok(())
    } else {
        Err(RuleRefusal::Fixed)
    }
}

/// A top-level field; a body that is no object has none.
fn field<'a>(body: &'a Value, name: &Text) -> Option<&'a Value> {
    body.as_object()?.get_text(name)
}
