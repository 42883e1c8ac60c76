//! Links between records (02 §5).

use super::record_key::is_record_key;
use crate::json::Value;

/// Maximum number of links per version (02 §10).
pub const MAX_LINKS: usize = 32;

/// Maximum length of a link role, in characters.
const MAX_REL: usize = 64;

/// A link to another record in the same space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link<'a> {
    /// The link's role: `^[a-z][a-zA-Z0-9]{0,63}$`.
    pub rel: &'a str,
    /// The target's record key. The target need not be stored.
    pub to: &'a str,
}

impl<'a> Link<'a> {
    /// Parses a link, an object with exactly the members `rel` and `to`.
    pub fn from_json(value: &'a Value) -> Option<Link<'a>> {
        let object = value.as_object()?;
        if object.len() != 2 {
            return None;
        }
        let rel = object.str_member("rel")?;
        let to = object.str_member("to")?;
        (is_rel(rel) && is_record_key(to)).then_some(Link { rel, to })
    }
}

/// Whether `value` is a valid `links` member: a list of at most 32 links.
pub fn are_links(value: &Value) -> bool {
    let Some(list) = value.as_array() else {
        return false;
    };
    list.len() <= MAX_LINKS && list.iter().all(|link| Link::from_json(link).is_some())
}

/// Whether `text` is a valid link role: `^[a-z][a-zA-Z0-9]{0,63}$`.
pub(crate) fn is_rel(text: &str) -> bool {
    let mut bytes = text.bytes();
    text.len() <= MAX_REL
        && bytes.next().is_some_and(|first| first.is_ascii_lowercase())
        && bytes.all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::is_rel;

    #[test]
    fn role_syntax_and_length_are_checked() {
        assert!(is_rel(&"a".repeat(64)));
        assert!(!is_rel(&"a".repeat(65)));
        assert!(!is_rel(""));
        assert!(!is_rel("1a"));
        assert!(!is_rel("a-b"));
    }
}
