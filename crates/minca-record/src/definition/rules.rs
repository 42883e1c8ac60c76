//! Parses the `rules` member of a definition (02 §7.5).

use crate::json::{Text, Value};

/// The rules of a collection.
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

impl Rules {
    /// Parses a `rules` object. Its only allowed members are `onePer` and `fixed` (non-empty lists
    /// of non-empty strings) and `final` (`true`).
    pub fn from_json(value: &Value) -> Option<Rules> {
        let object = value.as_object()?;
        let mut rules = Rules::default();
        for (name, value) in object.iter() {
            match name.as_str()? {
                "onePer" => {
                    rules.one_per = Some(names(value)?.into_iter().map(KeyPart::parse).collect());
                }
                "fixed" => rules.fixed = Some(names(value)?.into_iter().cloned().collect()),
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
fn names(value: &Value) -> Option<Vec<&Text>> {
    let list = value.as_array().filter(|list| !list.is_empty())?;
    list.iter()
        .map(|name| name.as_text().filter(|name| !name.is_empty()))
        .collect()
}
