//! Collection definitions (02 §6), and the rules and topics that they impose on records (02 §7,
//! §8). This file parses a definition.

pub mod one_per;
pub mod rules;
mod schema;
mod status;
pub mod topics;

pub use status::DefinitionStatus;

pub use crate::version::requirement::{DEFINITION_KEY_PREFIX, DEFINITIONS};

use self::topics::Topic;
use crate::json::{Object, Text, Value};
use crate::version::links::is_rel;

/// Maximum number of topics per collection (02 §8.1).
pub(crate) const MAX_TOPICS: usize = 8;

/// The parts of a valid definition that a host uses: the rules and topics of one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    /// The collection name.
    pub name: Box<str>,
    /// The rules, or [`Rules::default`] if there are none.
    pub rules: Rules,
    /// At most 8 topics.
    pub topics: Vec<Topic>,
}

/// The rules of a collection (02 §7.5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The `onePer` rule: at most one record exists per combination of these values.
    pub one_per: Option<Vec<KeyPart>>,
    /// The `fixed` rule: body fields, by literal name, that must keep their value from the first
    /// version.
    pub fixed: Option<Vec<Text>>,
    /// The `final` rule: only first versions are accepted.
    pub is_final: bool,
}

/// One part of `onePer` (02 §7.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPart {
    /// `@author`: the writing account.
    Author,
    /// `link:<rel>`: the target of the first link with this role.
    Link(Text),
    /// A top-level body field, by literal name.
    Field(Text),
}

/// Why a definition's body is invalid. An invalid definition counts as absent, but its version is
/// still stored (02 §6.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DefinitionError {
    /// The body is not an object.
    #[error("a definition's body must be a JSON object")]
    NotObject,
    /// Invalid `name`.
    #[error("`name` must be dotted lower-case words and not begin with `sys.`")]
    Name,
    /// The record key does not match `name`.
    #[error("the record key must be `collection:` followed by the name")]
    Key,
    /// Invalid `version`.
    #[error("`version` must be a positive integer")]
    Version,
    /// Invalid `schema`.
    #[error("`schema` must follow the dialect of 02 §6.2")]
    Schema,
    /// Invalid `title`.
    #[error("`title` must be a string")]
    Title,
    /// Invalid `description`.
    #[error("`description` must be a string")]
    Description,
    /// Invalid `history`.
    #[error("`history` must be `latest` or `all`")]
    History,
    /// Invalid `links`.
    #[error("`links` must specify a target for each link role")]
    Links,
    /// Invalid `rules`.
    #[error("`rules` may only contain `onePer`, `fixed` and `final`")]
    Rules,
    /// Invalid `topics`.
    #[error("`topics` must be at most {MAX_TOPICS} distinct field paths or link roles")]
    Topics,
}

impl DefinitionError {
    /// A short reason code that names the offending member.
    pub fn reason(&self) -> &'static str {
        match self {
            DefinitionError::NotObject => "not-object",
            DefinitionError::Name => "name",
            DefinitionError::Key => "key",
            DefinitionError::Version => "version",
            DefinitionError::Schema => "schema",
            DefinitionError::Title => "title",
            DefinitionError::Description => "description",
            DefinitionError::History => "history",
            DefinitionError::Links => "links",
            DefinitionError::Rules => "rules",
            DefinitionError::Topics => "topics",
        }
    }
}

/// Parses the body of the definition record at `key` (02 §6.1). Unknown members are ignored.
///
/// # Errors
/// Returns the first invalid member.
pub fn parse_definition(key: &str, body: &Value) -> Result<Definition, DefinitionError> {
    let body = body.as_object().ok_or(DefinitionError::NotObject)?;
    let name = body.str_member("name").filter(|name| is_definable(name));
    let name = name.ok_or(DefinitionError::Name)?;
    if key.strip_prefix(DEFINITION_KEY_PREFIX) != Some(name) {
        return Err(DefinitionError::Key);
    }
    let version = body.get("version").and_then(Value::as_f64);
    if !version.is_some_and(|version| version >= 1.0 && version.trunc() == version) {
        return Err(DefinitionError::Version);
    }
    if !body.get("schema").is_some_and(schema::is_schema) {
        return Err(DefinitionError::Schema);
    }
    let is_text = |value: &Value| value.as_text().is_some();
    check_optional(body, "title", is_text, DefinitionError::Title)?;
    check_optional(body, "description", is_text, DefinitionError::Description)?;
    let is_history = |value: &Value| matches!(value.as_str(), Some("latest" | "all"));
    check_optional(body, "history", is_history, DefinitionError::History)?;
    check_optional(body, "links", are_link_declarations, DefinitionError::Links)?;
    let rules = match body.get("rules") {
        None => Rules::default(),
        Some(rules) => Rules::from_json(rules).ok_or(DefinitionError::Rules)?,
    };
    let topics = match body.get("topics") {
        None => Vec::new(),
        Some(topics) => parse_topics(topics).ok_or(DefinitionError::Topics)?,
    };
    Ok(Definition {
        name: name.into(),
        rules,
        topics,
    })
}

/// Whether a collection with this name can be defined: the name matches
/// `^[a-z][a-z0-9-]*(\.[a-z][a-z0-9-]*)+$` and does not start with `sys.` (02 §6.1).
pub fn is_definable(name: &str) -> bool {
    let is_word = |word: &str| {
        let mut bytes = word.bytes();
        bytes.next().is_some_and(|first| first.is_ascii_lowercase())
            && bytes.all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    name.contains('.') && name.split('.').all(is_word) && !name.starts_with("sys.")
}

/// Whether a body looks sealed: an object with the strings `sealed` and `keyId` (03 §8.3). Such a
/// body counts as unreadable even in a public space.
pub fn is_sealed_body(body: &Value) -> bool {
    let has_text = |object: &Object, name| object.get(name).is_some_and(|v| v.as_text().is_some());
    body.as_object()
        .is_some_and(|object| has_text(object, "sealed") && has_text(object, "keyId"))
}

fn check_optional(
    body: &Object,
    name: &str,
    is_valid: impl Fn(&Value) -> bool,
    error: DefinitionError,
) -> Result<(), DefinitionError> {
    match body.get(name) {
        Some(value) if !is_valid(value) => Err(error),
        _ => Ok(()),
    }
}

fn parse_topics(value: &Value) -> Option<Vec<Topic>> {
    let list = value.as_array()?;
    if list.len() > MAX_TOPICS {
        return None;
    }
    let mut topics = Vec::with_capacity(list.len());
    for topic in list {
        let topic = Topic::parse(topic.as_str()?)?;
        if topics.contains(&topic) {
            return None;
        }
        topics.push(topic);
    }
    Some(topics)
}

fn are_link_declarations(value: &Value) -> bool {
    let Some(object) = value.as_object() else {
        return false;
    };
    object.iter().all(|(name, declaration)| {
        name.as_str().is_some_and(is_rel) && is_link_declaration(declaration)
    })
}

fn is_link_declaration(value: &Value) -> bool {
    let Some(object) = value.as_object() else {
        return false;
    };
    let is_target = |to: &Value| match to.as_array() {
        Some(list) => !list.is_empty() && list.iter().all(|name| name.as_text().is_some()),
        None => to.as_str() == Some("*"),
    };
    let is_cardinality = |value: &Value| matches!(value.as_str(), Some("one" | "many"));
    object.get("to").is_some_and(is_target)
        && object.get("cardinality").is_none_or(is_cardinality)
        && object
            .get("description")
            .is_none_or(|value| value.as_text().is_some())
}

impl Rules {
    /// Parses a `rules` object. Its only allowed members are `onePer` and `fixed` (non-empty lists
    /// of non-empty strings) and `final` (`true`).
    pub fn from_json(value: &Value) -> Option<Rules> {
        let object = value.as_object()?;
        let mut rules = Rules::default();
        for (name, value) in object.iter() {
            match name.as_str()? {
                "onePer" => {
                    rules.one_per = Some(
                        parse_names(value)?
                            .into_iter()
                            .map(KeyPart::parse)
                            .collect(),
                    );
                }
                "fixed" => rules.fixed = Some(parse_names(value)?.into_iter().cloned().collect()),
                "final" if value.as_bool() == Some(true) => rules.is_final = true,
                _ => return None,
            }
        }
        Some(rules)
    }
}

impl KeyPart {
    fn parse(part: &Text) -> KeyPart {
        match part.as_str() {
            Some("@author") => KeyPart::Author,
            Some(text) => match text.strip_prefix("link:") {
                Some(rel) => KeyPart::Link(rel.into()),
                None => KeyPart::Field(part.clone()),
            },
            // The text has a lone surrogate, so it cannot be `@author` or name a link role.
            None => KeyPart::Field(part.clone()),
        }
    }
}

/// A non-empty list of non-empty strings.
fn parse_names(value: &Value) -> Option<Vec<&Text>> {
    let list = value.as_array().filter(|list| !list.is_empty())?;
    list.iter()
        .map(|name| name.as_text().filter(|name| !name.is_empty()))
        .collect()
}
