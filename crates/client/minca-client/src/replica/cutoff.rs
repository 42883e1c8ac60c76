//! Computes cutoffs: the stored line positions that keep standing when an account or key loses
//! permissions (03 §6.3).

use std::collections::{BTreeMap, BTreeSet};

use minca_access::MAX_CUTOFF_POSITIONS;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::line::Line;

use super::Replica;

/// Returns the cutoff for a change that reduces an account's permissions. For each of the account's
/// keys and each collection, it lists the last position up to which the line is stored without
/// gaps.
///
/// The result is never empty, because an empty cutoff tells the account's devices not to restore
/// their writes.
pub fn for_account(replica: &Replica, account: &Did) -> Object {
    let mut cutoff = for_keys(replica, &replica.keys().signing_keys(account));
    if cutoff.is_empty() {
        cutoff.insert(account.to_string(), Object::new());
    }
    cutoff
}

/// Returns the cutoff for a change that revokes a key.
pub fn for_key(replica: &Replica, key: &Did) -> Object {
    for_keys(replica, &BTreeSet::from([key.to_string()]))
}

fn for_keys(replica: &Replica, keys: &BTreeSet<String>) -> Object {
    let store = replica.store();
    let mut lines: BTreeMap<(String, &str), Line> = BTreeMap::new();
    for key in keys {
        for version in store
            .lines()
            .signed_by(key)
            .iter()
            .filter_map(|id| store.get(id))
        {
            let line = lines
                .entry((version.collection().to_owned(), key))
                .or_default();
            line.add_version(&version);
        }
    }
    let state = replica.gatekeeper().history().current();
    let is_defined = |collection: &str| {
        let collection = collection.into();
        state.definitions.contains_key(&collection) || state.contested.contains_key(&collection)
    };
    let ends = lines.iter().filter_map(|((collection, key), line)| {
        Some((collection.as_str(), *key, line.unbroken_end()?))
    });
    build_cutoff(ends, is_defined)
}

/// Builds a cutoff of at most `MAX_CUTOFF_POSITIONS` entries. Defined collections take priority;
/// ties are ordered by collection name, then key.
fn build_cutoff<'a>(
    ends: impl Iterator<Item = (&'a str, &'a str, u64)>,
    is_defined: impl Fn(&str) -> bool,
) -> Object {
    let mut ends: Vec<(bool, &str, &str, u64)> = ends
        .map(|(collection, key, end)| (!is_defined(collection), collection, key, end))
        .collect();
    ends.sort_unstable();
    let mut by_key: BTreeMap<&str, Object> = BTreeMap::new();
    for (_, collection, key, end) in ends.into_iter().take(MAX_CUTOFF_POSITIONS) {
        by_key.entry(key).or_default().insert(collection, end);
    }
    by_key.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::json::Value;

    #[test]
    fn truncation_prefers_defined_collections_then_name_order() {
        let names: Vec<String> = (0..MAX_CUTOFF_POSITIONS)
            .map(|number| format!("app.a{number:04}"))
            .collect();
        let mut ends: Vec<(&str, &str, u64)> =
            names.iter().map(|name| (&**name, "one", 3)).collect();
        ends.push(("app.z", "one", 7));
        ends.push(("app.z", "two", 8));
        let cutoff = build_cutoff(ends.into_iter().rev(), |name| name == "app.z");
        let lines = |key: &str| cutoff.get(key).and_then(Value::as_object).unwrap();
        assert_eq!(
            lines("one").len() + lines("two").len(),
            MAX_CUTOFF_POSITIONS
        );
        assert_eq!(lines("one").get("app.z"), Some(&Value::from(7_u64)));
        assert_eq!(lines("two").get("app.z"), Some(&Value::from(8_u64)));
        assert!(lines("one").contains("app.a1021"));
        assert!(!lines("one").contains("app.a1022"));
    }
}
