//! The JSON object type, stored as a vector sorted in canonical order.

use super::text::cmp_utf16;
use super::{Text, Value};

/// The position of a member that was not parsed. Such members follow all parsed ones.
const UNPARSED: usize = usize::MAX;

/// A JSON object. Member names are unique and sorted by UTF-16 code unit, as in the canonical form
/// (02 §1).
///
/// A parsed object also remembers the order of its members in the text, for
/// [`Value::write_ordered`]. That order has no effect on equality or on the canonical form.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object {
    members: Vec<Member>,
}

/// A member of an [`Object`].
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: Text,
    pub(super) value: Value,
    /// The sort key that gives the order of the parsed text, or [`UNPARSED`].
    pub(super) position: usize,
}

impl Member {
    fn unparsed(name: Text, value: Value) -> Member {
        Member {
            name,
            value,
            position: UNPARSED,
        }
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Member) -> bool {
        self.name == other.name && self.value == other.value
    }
}

impl Object {
    /// Creates an empty object.
    pub fn new() -> Object {
        Object::default()
    }

    /// Builds an object from unsorted members. A duplicate name has its last value and its first
    /// position, as in ECMAScript (02 §1).
    pub(super) fn from_members(mut members: Vec<Member>) -> Object {
        let ascending = members.is_sorted_by(|a, b| a.name < b.name);
        if !ascending {
            // The sort must be stable so that duplicates stay in input order.
            members.sort_by(|a, b| a.name.cmp(&b.name));
            members.dedup_by(|later, earlier| {
                let same = later.name == earlier.name;
                if same {
                    std::mem::swap(&mut later.value, &mut earlier.value);
                }
                same
            });
        }
        Object { members }
    }

    /// The value of the member called `name`.
    pub fn get(&self, name: &str) -> Option<&Value> {
        let index = self.search(name.as_bytes()).ok()?;
        Some(&self.members[index].value)
    }

    /// The value of the member called `name`, which may hold lone surrogates.
    pub fn get_text(&self, name: &Text) -> Option<&Value> {
        let index = self.search(name.as_wtf8()).ok()?;
        Some(&self.members[index].value)
    }

    /// The member called `name`, if it is a string without lone surrogates.
    pub fn str_member(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str()
    }

    /// Whether every member's name is one of `names`.
    pub fn has_only(&self, names: &[&str]) -> bool {
        self.iter()
            .all(|(name, _)| names.iter().any(|known| name == known))
    }

    /// Whether there is a member called `name`.
    pub fn contains(&self, name: &str) -> bool {
        self.search(name.as_bytes()).is_ok()
    }

    /// Sets the member called `name` and returns its previous value. An existing member keeps its
    /// position.
    pub fn insert(&mut self, name: impl Into<Text>, value: impl Into<Value>) -> Option<Value> {
        let name = name.into();
        let value = value.into();
        match self.search(name.as_wtf8()) {
            Ok(index) => Some(std::mem::replace(&mut self.members[index].value, value)),
            Err(index) => {
                self.members.insert(index, Member::unparsed(name, value));
                None
            }
        }
    }

    /// Removes the member called `name` and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        let index = self.search(name.as_bytes()).ok()?;
        Some(self.members.remove(index).value)
    }

    /// The members in canonical order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Text, &Value)> + DoubleEndedIterator {
        self.members
            .iter()
            .map(|member| (&member.name, &member.value))
    }

    /// The members in the order of the parsed text, followed by any others in canonical order.
    pub(super) fn iter_ordered(&self) -> impl Iterator<Item = (&Text, &Value)> {
        let mut members: Vec<&Member> = self.members.iter().collect();
        members.sort_by_key(|member| member.position);
        members
            .into_iter()
            .map(|member| (&member.name, &member.value))
    }

    /// Whether [`Object::iter_ordered`] gives the canonical order. Nested objects are not examined.
    pub(super) fn is_in_canonical_order(&self) -> bool {
        self.members.is_sorted_by_key(|member| member.position)
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Like [`Value::depth`]. An object with only scalar members has depth 1.
    pub fn depth(&self) -> usize {
        1 + self
            .iter()
            .map(|(_, value)| value.depth())
            .max()
            .unwrap_or(0)
    }

    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.members
            .binary_search_by(|member| cmp_utf16(member.name.as_wtf8(), name))
    }
}

impl<N: Into<Text>, V: Into<Value>> FromIterator<(N, V)> for Object {
    /// For duplicate names the last value wins.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(members: I) -> Object {
        Object::from_members(
            members
                .into_iter()
                .map(|(name, value)| Member::unparsed(name.into(), value.into()))
                .collect(),
        )
    }
}

impl<N: Into<Text>, V: Into<Value>, const COUNT: usize> From<[(N, V); COUNT]> for Object {
    fn from(members: [(N, V); COUNT]) -> Object {
        members.into_iter().collect()
    }
}

impl IntoIterator for Object {
    type Item = (Text, Value);
    type IntoIter = IntoMembers;

    fn into_iter(self) -> IntoMembers {
        IntoMembers(self.members.into_iter())
    }
}

/// An iterator that moves the members out of an [`Object`], in canonical order.
#[derive(Debug)]
pub struct IntoMembers(std::vec::IntoIter<Member>);

impl Iterator for IntoMembers {
    type Item = (Text, Value);

    fn next(&mut self) -> Option<(Text, Value)> {
        self.0.next().map(|member| (member.name, member.value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u8, u32),
        Remove(u8),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0u8..12, any::<u32>()).prop_map(|(name, value)| Step::Insert(name, value)),
            (0u8..12).prop_map(Step::Remove),
        ];
        proptest::collection::vec(step, 0..40)
    }

    /// Twelve names whose UTF-16 order differs from their UTF-8 order.
    fn name(index: u8) -> String {
        [
            "",
            "a",
            "b",
            "aa",
            "\u{e000}",
            "😀",
            "\u{ffff}",
            "é",
            "z",
            "0",
            "a😀",
            "a\u{ff61}",
        ][usize::from(index)]
        .to_owned()
    }

    #[test]
    fn a_member_is_no_larger_than_two_values() {
        // Memory budgets rely on `count_values`, which counts a member as two values.
        assert!(size_of::<Member>() <= 2 * size_of::<Value>());
    }

    proptest! {
        #[test]
        fn behaves_as_a_map_ordered_by_code_units(steps in steps()) {
            let mut object = Object::new();
            let mut model: BTreeMap<Vec<u16>, (String, Value)> = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Insert(index, value) => {
                        let name = name(index);
                        let before = object.insert(name.as_str(), value);
                        let model_before =
                            model.insert(name.encode_utf16().collect(), (name, Value::from(value)));
                        prop_assert_eq!(before, model_before.map(|(_, value)| value));
                    }
                    Step::Remove(index) => {
                        let name = name(index);
                        let key: Vec<u16> = name.encode_utf16().collect();
                        prop_assert_eq!(object.remove(&name), model.remove(&key).map(|(_, value)| value));
                        prop_assert!(!object.contains(&name));
                    }
                }
            }
            prop_assert_eq!(object.len(), model.len());
            for ((actual_name, value), (name, modelled)) in object.iter().zip(model.values()) {
                prop_assert_eq!(actual_name.as_str(), Some(name.as_str()));
                prop_assert_eq!(value, modelled);
                prop_assert_eq!(object.get(name), Some(modelled));
            }
        }

        #[test]
        fn collect_equals_repeated_insert(members in proptest::collection::vec((0u8..12, any::<u32>()), 0..40)) {
            let collected: Object = members.iter().map(|&(index, value)| (name(index), value)).collect();
            let mut inserted = Object::new();
            for &(index, value) in &members {
                inserted.insert(name(index), value);
            }
            prop_assert_eq!(collected, inserted);
        }
    }
}
