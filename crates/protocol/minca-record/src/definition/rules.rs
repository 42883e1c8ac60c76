//! Checks a version against its collection's definition: `final`, tags, `retain`, `onePer` and
//! `fixed` (02 §7, §8.4; steps 4 and 6–9 of §9.4 B).

use std::collections::BTreeSet;

use super::one_per::{OnePerKey, derived_keys};
use super::topics::{TagKey, tags};
use super::{Definition, is_sealed_body};
use crate::json::{Text, Value};
use crate::version::Version;
use crate::version::links::Link;

/// The collection rule that a version violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// The record key has a form reserved for `onePer`, but the collection has no matching rule.
    #[error(
        "a `one:` key needs a `onePer` rule in force: with `@author` for an owned key, without it \
         for a shared key"
    )]
    OnePerKey,
    /// Concurrent definitions of the collection disagree.
    #[error("the collection has conflicting definitions: define it again before writing to it")]
    Contested,
    /// The collection is `final` and this is not a first version.
    #[error("the collection is final: its records cannot be edited or deleted")]
    Final,
    /// `tags` do not match the collection's topics.
    #[error("`tags` must match the collection's topics")]
    Tags,
    /// A first version under `onePer` or `fixed` lacks `retain`.
    #[error("a first version under `onePer` or `fixed` must carry `retain`")]
    NotRetained,
    /// The record key is not the one that `onePer` derives.
    #[error("the key of a first version must be one that `onePer` derives")]
    OnePer,
    /// A `fixed` field differs from the first version.
    #[error("a field listed in `fixed` must keep its value from the first version")]
    Fixed,
}

impl RuleError {
    /// The part of the protocol and its section or step that states the rule, such as
    /// `("03", "5.2.9")`.
    pub fn step(&self) -> (&'static str, &'static str) {
        match self {
            RuleError::OnePerKey => ("02", "4.1"),
            RuleError::Contested => ("02", "6.3"),
            RuleError::Final => ("03", "5.2.9"),
            RuleError::Tags | RuleError::NotRetained | RuleError::OnePer | RuleError::Fixed => {
                ("03", "5.2.11")
            }
        }
    }

    /// The protocol's reason code (02 §9.4).
    pub fn reason(&self) -> &'static str {
        match self {
            RuleError::OnePerKey => "one-per-key",
            RuleError::Contested => "contested",
            RuleError::Final => "final",
            RuleError::Tags => "tags",
            RuleError::NotRetained => "not-retained",
            RuleError::OnePer => "one-per",
            RuleError::Fixed => "fixed",
        }
    }
}

/// How much of a space's content the host can check (02 §7.2).
#[derive(Clone, Debug)]
pub enum BodyAccess {
    /// A public space. Unsealed bodies, tags and derived keys can be checked.
    Public(TagKey),
    /// A private space whose key the host lacks. Only unsealed bodies can be checked, not tags or
    /// derived keys.
    Blind,
}

impl BodyAccess {
    /// The body, unless it is sealed or `null`. Peers treat both as unreadable, even in public
    /// spaces.
    pub fn body<'a>(&self, body: Option<&'a Value>) -> Option<&'a Value> {
        body.filter(|body| !body.is_null() && !is_sealed_body(body))
    }
}

/// The parts of a record's first version that the `fixed` rule needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct FirstVersion<'a> {
    /// Whether the version has `retain`. If not, `fixed` is not enforced.
    pub retain: bool,
    /// The body, if the version is stored whole.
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

/// The content of a version as far as a peer can read it, and the keys to check it with. A rule is
/// skipped if one of its inputs is `None`.
#[derive(Debug)]
pub struct Content<'a> {
    /// The plaintext body.
    pub body: Option<&'a Value>,
    /// The links, which an encrypted version has inside its ciphertext.
    pub links: Vec<Link<'a>>,
    /// The plaintext body of the record's first version, if that version has `retain`.
    pub first_body: Option<&'a Value>,
    /// The key of the version's tags.
    pub tag_key: Option<TagKey>,
    /// The space's `onePer` key.
    pub one_per_key: Option<OnePerKey>,
}

/// Whether rules and topics apply to a collection. They do not apply to `sys.*`.
pub fn has_rules(collection: &str) -> bool {
    !collection.starts_with("sys.")
}

/// Checks the `final` rule (02 §9.4 B, step 4). `definition` is the one in force as of the
/// version's `seen`.
///
/// # Errors
/// Returns [`RuleError::Final`] for an edit or delete in a final collection.
pub fn check_final(definition: Option<&Definition>, version: &Version) -> Result<(), RuleError> {
    let is_final = definition.is_some_and(|definition| definition.rules.is_final);
    if is_final && version.seq() > 0 && has_rules(version.collection()) {
        return Err(RuleError::Final);
    }
    Ok(())
}

/// Checks tags, `retain`, `onePer` and `fixed`, in that order (02 §9.4 B, steps 6–9).
///
/// The checks are skipped for `sys.*`, for deletes and when no definition is in force. They apply
/// whether the version stands or is withdrawn.
///
/// `root` is the DID of the version's account. `first` is the version named by `genesis`, and is
/// ignored for a first version.
///
/// # Errors
/// [`RuleError`] for the first rule that the version violates.
pub fn check_rules(
    access: &BodyAccess,
    definition: Option<&Definition>,
    version: &Version,
    root: &str,
    first: FirstVersion<'_>,
) -> Result<(), RuleError> {
    let Some(definition) = definition else {
        return Ok(());
    };
    let (tag_key, one_per_key) = match access {
        BodyAccess::Blind => (None, None),
        BodyAccess::Public(tag_key) => {
            let space = definition.rules.one_per.as_ref().and(version.space());
            (
                Some(tag_key.clone()),
                space.map(OnePerKey::for_public_space),
            )
        }
    };
    let content = Content {
        body: version.body().filter(|body| !is_sealed_body(body)),
        links: version.links().collect(),
        first_body: access.body(first.body).filter(|_| first.retain),
        tag_key,
        one_per_key,
    };
    check_content(definition, version, root, &content)
}

/// Like [`check_rules`], for a peer that may have decrypted the version.
///
/// # Errors
/// [`RuleError`] for the first rule that the version violates.
pub fn check_content(
    definition: &Definition,
    version: &Version,
    root: &str,
    content: &Content<'_>,
) -> Result<(), RuleError> {
    if version.deleted() || !has_rules(version.collection()) {
        return Ok(());
    }
    check_tags(definition, version, content)?;
    check_retain(definition, version)?;
    check_one_per(definition, version, root, content)?;
    check_fixed(definition, version, content)
}

/// The tags must be exactly those that the collection's topics yield (02 §8.4).
fn check_tags(
    definition: &Definition,
    version: &Version,
    content: &Content<'_>,
) -> Result<(), RuleError> {
    let (Some(tag_key), Some(body)) = (&content.tag_key, non_null(content.body)) else {
        return Ok(());
    };
    let expected = tags(
        tag_key,
        version.collection(),
        &definition.topics,
        body,
        &content.links,
    );
    let is_match = match version.member("tags") {
        None | Some(Value::Null) => expected.is_empty(),
        Some(Value::Array(list)) => {
            let actual: BTreeSet<_> = list.iter().map(Value::as_str).collect();
            expected.iter().map(|tag| Some(tag.as_str())).eq(actual)
        }
        // Match how clients treat malformed `tags`: they iterate over a string's characters, and
        // accept any other non-array value if the collection has no topics.
        Some(Value::String(text)) => text.is_empty() && expected.is_empty(),
        Some(_) => definition.topics.is_empty(),
    };
    is_match.then_some(()).ok_or(RuleError::Tags)
}

/// A first version must be retained if `onePer` or `fixed` depends on it (02 §4.5).
fn check_retain(definition: &Definition, version: &Version) -> Result<(), RuleError> {
    let rules = &definition.rules;
    let needs_retain = rules.one_per.is_some() || rules.fixed.is_some();
    if version.seq() == 0 && needs_retain && !version.retain() {
        return Err(RuleError::NotRetained);
    }
    Ok(())
}

/// A first version's key must be the one that `onePer` derives (02 §7.3).
fn check_one_per(
    definition: &Definition,
    version: &Version,
    root: &str,
    content: &Content<'_>,
) -> Result<(), RuleError> {
    // Unlike tags and `fixed`, this rule applies to a `null` body.
    let (0, Some(key), Some(parts), Some(body)) = (
        version.seq(),
        &content.one_per_key,
        &definition.rules.one_per,
        content.body,
    ) else {
        return Ok(());
    };
    let keys = derived_keys(key, version.collection(), parts, root, body, &content.links);
    let is_derived = keys.is_some_and(|keys| keys.iter().any(|key| key == version.key()));
    is_derived.then_some(()).ok_or(RuleError::OnePer)
}

/// An edit must not change a `fixed` field (02 §7.4).
fn check_fixed(
    definition: &Definition,
    version: &Version,
    content: &Content<'_>,
) -> Result<(), RuleError> {
    let (1.., Some(fields), Some(body), Some(first)) = (
        version.seq(),
        &definition.rules.fixed,
        non_null(content.body),
        non_null(content.first_body),
    ) else {
        return Ok(());
    };
    let is_unchanged = fields
        .iter()
        .all(|name| field(body, name) == field(first, name));
    is_unchanged.then_some(()).ok_or(RuleError::Fixed)
}

fn non_null(body: Option<&Value>) -> Option<&Value> {
    body.filter(|body| !body.is_null())
}

/// A top-level field of `body`, if it is an object.
fn field<'a>(body: &'a Value, name: &Text) -> Option<&'a Value> {
    body.as_object()?.get_text(name)
}
