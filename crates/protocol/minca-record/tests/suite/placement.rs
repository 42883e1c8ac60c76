//! Conflict resolution, placement and lines (02 §4.3, §4.10; 05 §10.1).

use std::collections::{BTreeMap, BTreeSet};

use crate::support::{id, list, section};
use minca_record::content_id::ContentId;
use minca_record::line::Line;
use minca_record::placement::{PlacedVersion, RecordRow, VersionForm, place};
use minca_record::version::{LogPosition, supersedes};
use proptest::prelude::*;
use serde_json::Value;

#[test]
fn version_order_matches_the_vectors() {
    let cases = section("records.json", "winners");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 8);
    for case in cases {
        let mut versions: Vec<(u64, ContentId)> = list(case, "versions")
            .iter()
            .map(|version| (version["seq"].as_u64().unwrap(), id(version, "id")))
            .collect();
        versions.sort_by(|a, b| {
            if supersedes(a.0, a.1, b.0, b.1) {
                std::cmp::Ordering::Less
            } else {
                std::cmp::Ordering::Greater
            }
        });
        let newest_first: Vec<String> = versions.iter().map(|(_, id)| id.to_string()).collect();
        let expected: Vec<&str> = list(case, "newestFirst")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        assert_eq!(newest_first, expected, "{case}");
        assert_eq!(versions[0].1, id(case, "current"));
    }
}

#[test]
fn no_version_supersedes_itself() {
    let version_id = ContentId::of(b"own");
    assert!(!supersedes(3, version_id, 3, version_id));
}

/// An in-memory record that applies the results of [`place`].
#[derive(Default)]
struct Record {
    stored: BTreeMap<ContentId, PlacedVersion>,
    current: Option<ContentId>,
    first: Option<ContentId>,
    history: BTreeSet<ContentId>,
}

impl Record {
    fn apply(&mut self, incoming: PlacedVersion) {
        let row = self.current.map(|id| RecordRow {
            current: self.stored[&id],
            first: self.first,
        });
        let stored = self.stored.get(&incoming.id).map(|stored| stored.form);
        let placement = place(row.as_ref(), &incoming, stored);
        if let Some(form) = placement.store_as {
            assert_ne!(
                stored,
                Some(form),
                "a copy must not be rewritten in the same form"
            );
            self.stored
                .insert(incoming.id, PlacedVersion { form, ..incoming });
        }
        if placement.set_current {
            self.current = Some(incoming.id);
        }
        if let Some(id) = placement.drop_body {
            let demoted = self.stored.get_mut(&id).unwrap();
            assert_eq!(demoted.form, VersionForm::Whole);
            demoted.form = VersionForm::Stub;
        }
        if placement.set_first.is_some() {
            self.first = placement.set_first;
        }
        self.history.extend(placement.set_history);
    }

    fn from_copies(copies: &[PlacedVersion]) -> Record {
        let mut record = Record::default();
        for copy in copies {
            record.apply(*copy);
        }
        record
    }

    fn rows(&self) -> Rows {
        Rows {
            forms: self
                .stored
                .iter()
                .map(|(id, version)| (*id, version.form))
                .collect(),
            current: self.current,
            first: self.first,
            history: self.history.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rows {
    forms: BTreeMap<ContentId, VersionForm>,
    current: Option<ContentId>,
    first: Option<ContentId>,
    history: BTreeSet<ContentId>,
}

/// The expected rows, computed from the complete set of copies.
fn model(copies: &[PlacedVersion]) -> Rows {
    let current = copies.iter().find(|a| {
        copies
            .iter()
            .all(|b| a.id == b.id || a.seq > b.seq || (a.seq == b.seq && a.id < b.id))
    });
    let has_whole_copy = |id| {
        copies
            .iter()
            .any(|copy| copy.id == id && copy.form == VersionForm::Whole)
    };
    let form = |copy: &PlacedVersion| {
        let may_have_body =
            copy.retain || copy.deleted || current.is_some_and(|current| current.id == copy.id);
        if may_have_body && has_whole_copy(copy.id) {
            VersionForm::Whole
        } else {
            VersionForm::Stub
        }
    };
    let is_edited = current.is_some_and(|current| current.seq > 0);
    Rows {
        forms: copies.iter().map(|copy| (copy.id, form(copy))).collect(),
        current: current.map(|current| current.id),
        first: copies
            .iter()
            .filter(|copy| is_edited && copy.seq == 0)
            .map(|copy| copy.id)
            .min(),
        history: copies
            .iter()
            .filter(|copy| copy.retain && current.is_some_and(|current| current.id != copy.id))
            .map(|copy| copy.id)
            .collect(),
    }
}

fn permutations<T: Clone>(items: &[T]) -> Vec<Vec<T>> {
    let Some((first, rest)) = items.split_first() else {
        return vec![Vec::new()];
    };
    let mut all = Vec::new();
    for order in permutations(rest) {
        for index in 0..=order.len() {
            let mut longer = order.clone();
            longer.insert(index, first.clone());
            all.push(longer);
        }
    }
    all
}

#[test]
fn placement_matches_the_vectors_in_every_order() {
    let cases = section("records.json", "placement");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 8);
    for case in cases {
        let copies: Vec<PlacedVersion> = list(case, "versions")
            .iter()
            .map(|version| {
                let deleted = version["deleted"] == true;
                let whole = deleted || version["body"] == true;
                PlacedVersion {
                    id: id(version, "id"),
                    seq: version["seq"].as_u64().unwrap(),
                    retain: version["retain"] == true,
                    deleted,
                    form: if whole {
                        VersionForm::Whole
                    } else {
                        VersionForm::Stub
                    },
                }
            })
            .collect();
        let is_delete = |id: &str| {
            copies
                .iter()
                .any(|copy| copy.deleted && copy.id.to_string() == id)
        };
        for order in permutations(&copies) {
            let rows = Record::from_copies(&order).rows();
            assert_eq!(rows.current, Some(id(case, "r")), "{case}");
            assert_eq!(
                rows.first.map(|id| id.to_string()).as_deref(),
                case["g"].as_str()
            );
            let history: Vec<String> = rows.history.iter().map(ContentId::to_string).collect();
            let expected: Vec<&str> = list(case, "h").iter().filter_map(Value::as_str).collect();
            assert_eq!(history, expected, "{case}");
            let forms: BTreeMap<String, &str> = rows
                .forms
                .iter()
                .map(|(id, form)| {
                    let id = id.to_string();
                    let form = match form {
                        VersionForm::Whole if is_delete(&id) => "delete",
                        VersionForm::Whole => "whole",
                        VersionForm::Stub => "stub",
                    };
                    (id, form)
                })
                .collect();
            let expected: BTreeMap<String, &str> = case["kept"]
                .as_object()
                .unwrap()
                .iter()
                .map(|(id, form)| (id.clone(), form.as_str().unwrap()))
                .collect();
            assert_eq!(forms, expected, "{case}");
        }
    }
}

/// Copies of up to eight versions of one record, some whole and some stubs.
fn copies() -> impl Strategy<Value = Vec<PlacedVersion>> {
    let version = (any::<u8>(), 0u64..4, any::<bool>(), any::<bool>());
    let copies = proptest::collection::vec(version, 1..8).prop_flat_map(|versions| {
        let count = versions.len();
        let picks = proptest::collection::vec((0..count, any::<bool>()), 1..16);
        (Just(versions), picks)
    });
    copies.prop_map(|(versions, picks)| {
        let copy = |(index, whole): (usize, bool)| {
            let (name, seq, retain, deleted) = versions[index];
            let whole = whole || deleted;
            PlacedVersion {
                id: ContentId::of(&[index as u8, name]),
                seq,
                retain,
                deleted,
                form: if whole {
                    VersionForm::Whole
                } else {
                    VersionForm::Stub
                },
            }
        };
        picks.into_iter().map(copy).collect()
    })
}

proptest! {
    #[test]
    fn placement_matches_the_model_in_any_order(
        (copies, shuffled) in copies().prop_flat_map(|copies| {
            (Just(copies.clone()), Just(copies).prop_shuffle())
        })
    ) {
        let rows = Record::from_copies(&copies).rows();
        prop_assert_eq!(&rows, &model(&copies));
        prop_assert_eq!(&Record::from_copies(&shuffled).rows(), &rows);
    }

    #[test]
    fn placement_is_idempotent(copies in copies()) {
        let mut record = Record::from_copies(&copies);
        let rows = record.rows();
        for copy in &copies {
            record.apply(*copy);
        }
        prop_assert_eq!(record.rows(), rows);
    }
}

fn parse_log(version: &Value) -> LogPosition {
    let log = &version["log"];
    LogPosition {
        n: log["n"].as_u64().unwrap(),
        prev: log["prev"].as_str().map(|prev| prev.parse().unwrap()),
    }
}

#[test]
fn lines_match_the_vectors() {
    let lines = section("records.json", "lines");
    let cases = list(&lines, "cases");
    assert_eq!(cases.len(), 11);
    for case in cases {
        let mut line = Line::new();
        for name in list(case, "held") {
            let version = &lines["versions"][name.as_str().unwrap()];
            line.add(id(version, "id"), parse_log(version));
        }
        assert_eq!(line.unbroken_end(), case["end"].as_u64(), "{case}");
        let missing: Vec<String> = line
            .missing_ids()
            .iter()
            .map(ContentId::to_string)
            .collect();
        let mut expected: Vec<&str> = list(case, "lacks")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        expected.sort_unstable();
        assert_eq!(missing, expected, "{case}");
        let forked: Vec<u64> = line.forked_positions().collect();
        let expected: Vec<u64> = list(case, "twice")
            .iter()
            .filter_map(Value::as_u64)
            .collect();
        assert_eq!(forked, expected, "{case}");
    }
}

/// Finds the end of the unbroken prefix by trying every path from position 0.
fn longest_run(stored: &[(ContentId, LogPosition)]) -> Option<u64> {
    fn end_from(stored: &[(ContentId, LogPosition)], id: ContentId, n: u64) -> u64 {
        let next = |(_, log): &&(ContentId, LogPosition)| log.n == n + 1 && log.prev == Some(id);
        let ends = stored
            .iter()
            .filter(next)
            .map(|(id, log)| end_from(stored, *id, log.n));
        ends.max().unwrap_or(n)
    }
    let starts = stored.iter().filter(|(_, log)| log.n == 0);
    starts.map(|(id, _)| end_from(stored, *id, 0)).max()
}

proptest! {
    #[test]
    fn unbroken_end_matches_brute_force_search(
        versions in proptest::collection::vec((0u64..6, 0usize..3, 0usize..3), 0..14)
    ) {
        // Up to three versions at each of six positions, each naming one of the three at the
        // previous position.
        let name = |n: u64, branch: usize| ContentId::of(format!("{n}|{branch}").as_bytes());
        let mut stored = BTreeMap::new();
        for (n, branch, prev) in versions {
            let prev = (n > 0).then(|| name(n.saturating_sub(1), prev));
            stored.entry(name(n, branch)).or_insert(LogPosition { n, prev });
        }
        let stored: Vec<(ContentId, LogPosition)> = stored.into_iter().collect();
        let mut line = Line::new();
        for (id, log) in &stored {
            line.add(*id, *log);
        }
        prop_assert_eq!(line.unbroken_end(), longest_run(&stored));
        let missing: BTreeSet<ContentId> = stored
            .iter()
            .filter_map(|(_, log)| log.prev)
            .filter(|prev| stored.iter().all(|(id, _)| id != prev))
            .collect();
        prop_assert_eq!(line.missing_ids(), missing);
    }
}
