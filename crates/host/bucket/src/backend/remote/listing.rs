//! Rewrites the keys that `object_store` cannot represent in listing responses.
//!
//! Given one key such as `a//b`, `object_store` rejects the whole page and loses its continuation
//! token. It also reports the folder marker `a/` as an object `a`. Neither can be corrected
//! afterwards. This module therefore removes folder markers, and replaces the other keys with
//! [placeholders](crate::placeholder). The host never writes such keys.

use std::borrow::Cow;

use object_store::path::Path;

use crate::placeholder::{Obstacle, escape_part};

/// The XML tags of a provider's listing.
pub(super) struct Format {
    entry_start: &'static str,
    entry_end: &'static str,
    key_start: &'static str,
}

impl Format {
    /// The response format, if the query string requests a listing.
    pub(super) fn from_query(query: &str) -> Option<Format> {
        query.split('&').find_map(|parameter| {
            let (entry_start, entry_end, key_start) = match parameter {
                // S3 and Google.
                "list-type=2" => ("<Contents>", "</Contents>", "<Key>"),
                // Azure.
                "comp=list" => ("<Blob>", "</Blob>", "<Name>"),
                _ => return None,
            };
            Some(Format {
                entry_start,
                entry_end,
                key_start,
            })
        })
    }

    /// Searching for tags is safe because `<` is escaped in keys. Unrecognized input is kept.
    pub(super) fn filter(&self, page: &str) -> String {
        let pieces = page.split_inclusive(self.entry_end);
        pieces
            .map(|piece| self.rewrite_entry(piece).unwrap_or(Cow::Borrowed(piece)))
            .collect()
    }

    /// The replacement for `piece`, if the entry that ends it must be removed or changed.
    fn rewrite_entry<'a>(&self, piece: &'a str) -> Option<Cow<'a, str>> {
        let (before, entry) = piece
            .strip_suffix(self.entry_end)?
            .rsplit_once(self.entry_start)?;
        let (before_key, rest) = entry.split_once(self.key_start)?;
        let (raw_key, after_key) = rest.split_once('<')?;
        let key = match quick_xml::escape::unescape(raw_key) {
            Ok(key) if Path::parse(key.trim()).is_ok_and(|path| path.as_ref() == key) => {
                return None;
            }
            Ok(key) => key,
            Err(_) => Cow::Borrowed(raw_key),
        };
        if key.ends_with('/') {
            return Some(Cow::Borrowed(before));
        }
        let mut parts: Vec<String> = key
            .split('/')
            .map(|part| escape_part(part.as_bytes()))
            .collect();
        parts.push(Obstacle::InvalidName.marker().to_owned());
        let placeholder = parts.join("/");
        let placeholder = quick_xml::escape::escape(placeholder.as_str());
        let Format {
            entry_start,
            entry_end,
            key_start,
        } = self;
        Some(Cow::Owned(format!(
            "{before}{entry_start}{before_key}{key_start}{placeholder}<{after_key}{entry_end}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_are_removed_and_unrepresentable_keys_become_placeholders() {
        for (query, entry, name) in [
            ("list-type=2&prefix=a", "Contents", "Key"),
            ("restype=container&comp=list", "Blob", "Name"),
        ] {
            let page = |keys: &[&str]| {
                let entries = keys
                    .iter()
                    .map(|key| format!("<{entry}><{name}>{key}</{name}></{entry}>"));
                format!(
                    "<Page>{}<Next>a//b</Next></Page>",
                    entries.collect::<String>()
                )
            };
            let format = Format::from_query(query).unwrap();
            let listed = page(&["a/", "a/b", "a//", "r&amp;d/%3A", "b/"]);
            assert_eq!(format.filter(&listed), page(&["a/b", "r&amp;d/%3A"]));
            for (bad, escaped) in [
                ("/a", r"\/a"),
                ("a//b", r"a/\/b"),
                ("a/../b", r"a/\../b"),
                (" ./b", r"\x20./b"),
                ("Icon&#13;", r"Icon\r"),
                ("a&#x0;", "a&amp;#x0;"),
                ("a b/c\td", r"a b/c\td"),
            ] {
                let placeholder = format!(r"{escaped}/\invalid-name");
                assert_eq!(
                    format.filter(&page(&[bad, "a/b", bad])),
                    page(&[&placeholder, "a/b", &placeholder])
                );
            }
        }
    }
}
