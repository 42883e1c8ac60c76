//! Finds out whether an edit has moved an object that has unknown members.
//!
//! The type drops those members when it reads the object, and the merge restores them only in the
//! object's old place. A move looks like a removal and an addition, so any such pair of similar
//! objects counts, unless their ids tell them apart.

use std::collections::{BTreeSet, HashSet};

use minca_record::json::{Object, Text, Value};

use super::unknown::Part;

/// The objects that one merge has removed, added and changed. A *known* value is a stored one after
/// a round trip through the type.
#[derive(Default)]
pub(super) struct Moves<'a> {
    /// Each removed part, with its known value.
    removed: Vec<(Part<'a>, Value)>,
    /// The member names of each added object.
    added_shapes: BTreeSet<BTreeSet<Text>>,
    added_ids: HashSet<Vec<u8>>,
    /// Each object that was changed in place, with its known value before and after.
    changed: Vec<(Part<'a>, Vec<u8>, Vec<u8>)>,
}

impl<'a> Moves<'a> {
    pub(super) fn note_removed(&mut self, part: Part<'a>, known: &Value) {
        if matches!(known, Value::Object(_) | Value::Array(_)) {
            self.removed.push((part, known.clone()));
        }
    }

    pub(super) fn note_added(&mut self, value: &Value) {
        match value {
            Value::Object(object) => {
                self.added_shapes.insert(shape(object));
                self.added_ids.extend(id(object));
                object
                    .iter()
                    .for_each(|(_, member)| self.note_added(member));
            }
            Value::Array(elements) => elements.iter().for_each(|element| self.note_added(element)),
            _ => {}
        }
    }

    pub(super) fn note_changed(&mut self, part: Part<'a>, before: &Value, after: &Value) {
        self.changed
            .push((part, before.canonical(), after.canonical()));
    }

    /// Returns whether unknown members may have been left behind.
    pub(super) fn drops_unknown_members(&self) -> bool {
        let changes: HashSet<(&[u8], &[u8])> = self
            .changed
            .iter()
            .map(|(_, before, after)| (&before[..], &after[..]))
            .collect();
        let results: HashSet<&[u8]> = changes.iter().map(|(_, after)| *after).collect();

        let is_swapped = |(part, before, after): &(Part<'a>, Vec<u8>, Vec<u8>)| {
            changes.contains(&(&after[..], &before[..])) && part.has_unknown_members(None)
        };
        let has_moved = |(part, known): &(Part<'a>, Value)| self.has_moved(part, known, &results);
        self.removed.iter().any(has_moved) || self.changed.iter().any(is_swapped)
    }

    /// `results` are the new values of the objects that were changed in place.
    fn has_moved(&self, part: &Part<'a>, known: &Value, results: &HashSet<&[u8]>) -> bool {
        match (part.value(), known) {
            (Value::Object(stored), Value::Object(object)) => {
                let has_overwritten = results.contains(&known.canonical()[..]);
                let is_other = id(object).is_some_and(|id| !self.added_ids.contains(&id));
                if is_other && !has_overwritten {
                    return false;
                }
                if has_overwritten || self.has_added_similar(object) {
                    return part.has_unknown_members(Some(known));
                }
                object.iter().any(|(name, known)| {
                    let member = stored.get_text(name);
                    member.is_some_and(|member| self.has_moved(&part.child(member), known, results))
                })
            }
            (Value::Array(stored), Value::Array(known)) => {
                let mut elements = stored.iter().zip(known);
                elements
                    .any(|(element, known)| self.has_moved(&part.child(element), known, results))
            }
            _ => false,
        }
    }

    /// The type may omit an object's empty members, so one set of names may include the other.
    fn has_added_similar(&self, object: &Object) -> bool {
        let names = shape(object);
        self.added_shapes.iter().any(|added| {
            *added == names
                || (!added.is_disjoint(&names)
                    && (added.is_subset(&names) || names.is_subset(added)))
        })
    }
}

fn shape(object: &Object) -> BTreeSet<Text> {
    object.iter().map(|(name, _)| name.clone()).collect()
}

fn id(object: &Object) -> Option<Vec<u8>> {
    let id = object.get("id").filter(|id| !id.is_null());
    id.map(Value::canonical)
}
