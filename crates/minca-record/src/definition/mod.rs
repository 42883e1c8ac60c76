//! Parses and validates collection definitions (02 §6).

mod rules;
mod schema;
mod status;

pub use rules::{KeyPart, Rules};
pub use status::DefinitionStatus;

use crate::json::{Object, Value};
use crate::links::is_rel;
use crate::topics::Topic;

pub use crate::requirement::DEFINITIONS;
/// Prefix of a definition's record key. The collection name follows it.
pub const DEFINITION_KEY_PREFIX: &str = "collection:";

/// Maximum number of topics per collection (02 §8.1).
pub const MAX_TOPICS: usize = 8;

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

/// Why a definition's body is invalid. An invalid definition counts as absent, but its version is
/// still stored (02 §6.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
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
    let name = body
        .get("name")
        .and_then(Value::as_str)
        .filter(|name| is_definable(name));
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
