//! Removes keys that `object_store` cannot represent from listing responses.
//!
//! Given one key such as `a//b`, `object_store` rejects the whole page and loses its continuation
//! token. It also reports the folder marker `a/` as an object `a`. Neither can be corrected
//! afterwards. The host never writes such keys.

use object_store::path::Path;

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
            .map(|piece| self.strip_entry(piece).unwrap_or(piece))
            .collect()
    }

    /// The text before the entry that ends `piece`, if that entry must be removed.
    fn strip_entry<'a>(&self, piece: &'a str) -> Option<&'a str> {
        let (before, entry) = piece
            .strip_suffix(self.entry_end)?
            .rsplit_once(self.entry_start)?;
        let (key, _) = entry.split_once(self.key_start)?.1.split_once('<')?;
        let is_exact = quick_xml::escape::unescape(key)
            .is_ok_and(|key| Path::parse(key.trim()).is_ok_and(|path| path.as_ref() == key));
        (!is_exact).then_some(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unrepresentable_keys_are_removed() {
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
            for bad in ["a/", "/a", "a//b", "a/../b", "Icon&#13;", "a&#x0;", "a\tb"] {
                let listed = page(&[bad, "a/b", bad, "r&amp;d/%3A", bad]);
                assert_eq!(format.filter(&listed), page(&["a/b", "r&amp;d/%3A"]));
            }
        }
    }
}
