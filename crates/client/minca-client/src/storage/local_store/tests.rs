//! Tests of the local store against a simple model, in any arrival order and across restarts.

use std::path::Path;

use super::*;
use crate::model::identity::Account;
use crate::model::space::draft::{Draft, Position};
use crate::storage::database::DatabaseFiles;
use clock::UnixTime;
use minca_record::files::FileRef;
use minca_record::version::LogPosition;
use proptest::prelude::*;

const SPACE: &str = "blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq";

fn open(directory: &Path) -> LocalStore {
    let database = Database::open(DatabaseFiles::new(directory), None).unwrap();
    LocalStore::open_space(&database, ContentId::parse(SPACE).unwrap()).unwrap()
}

/// Returns a reference to a dummy file.
fn file(number: u8) -> FileRef {
    let id = FileId::from_bytes([number; 32]);
    FileRef { id, size: 1 }
}

/// Generates versions of three records, with concurrent edits, deletes and retained versions. Each
/// references one or two files.
fn versions(choices: &[(u8, u8)]) -> Vec<Version> {
    let account = Account::from_seed([9; 16]);
    let space = ContentId::parse(SPACE).unwrap();
    let mut versions: Vec<Version> = Vec::new();
    for (index, (parent_choice, kind)) in choices.iter().enumerate() {
        let parent = match *parent_choice % 4 {
            0 => None,
            _ => versions
                .get(usize::from(*parent_choice) % versions.len().max(1))
                .cloned(),
        };
        let key = parent
            .as_ref()
            .map_or(format!("k{}", parent_choice % 3), |v| v.key().to_owned());
        let position = parent.as_ref().map_or(Position::FIRST, Position::after);
        let log = LogPosition {
            n: index as u64,
            prev: versions.last().map(Version::id),
        };
        let created_at = UnixTime::from_milliseconds(1_790_424_000_000 + index as u64 * 700);
        let mut draft = Draft::new(space, "app.note", &key, position, log, created_at);
        draft = match kind % 4 {
            0 => draft.delete(),
            _ => draft.body(Object::from([("index", index as u64)]).into()),
        };
        if kind % 3 == 0 {
            draft = draft.set("retain", true);
        }
        let files =
            [kind % 5, kind % 7].map(|number| crate::storage::files::files_entry(&file(number)));
        draft = draft.set("files", Vec::from(files));
        versions.push(Version::from_json(draft.sign(account.root_key()).into()).unwrap());
    }
    versions
}

/// Maps each version to whether it stays whole. Current and retained versions do (02 §4.3, §4.5).
fn model(versions: &[Version]) -> BTreeMap<ContentId, bool> {
    let supersedes = |a: &Version, b: &Version| {
        a.key() == b.key() && (a.seq() > b.seq() || (a.seq() == b.seq() && a.id() < b.id()))
    };
    let is_current = |version: &Version| !versions.iter().any(|other| supersedes(other, version));
    versions
        .iter()
        .map(|version| {
            let is_whole = version.deleted() || version.retain() || is_current(version);
            (version.id(), is_whole)
        })
        .collect()
}

fn stored_forms(store: &LocalStore) -> BTreeMap<ContentId, bool> {
    store
        .versions()
        .map(|version| (version.id(), !version.is_stub()))
        .collect()
}

/// Returns whether the file index agrees with the stored versions.
fn file_index_is_consistent(store: &LocalStore) -> bool {
    (0..7).map(file).all(|file| {
        let references = |version: &Version| file_refs(version).contains(&file);
        let mut versions = store.versions();
        let is_referenced = versions.any(|version| !version.is_stub() && references(&version));
        store.references_file(&file.id) == is_referenced
    })
}

fn choices() -> impl Strategy<Value = Vec<(u8, u8)>> {
    proptest::collection::vec((any::<u8>(), any::<u8>()), 1..24)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn store_matches_the_model_in_any_order(choices in choices(), order in any::<prop::sample::Index>(), twice in any::<bool>()) {
        let versions = versions(&choices);
        let mut arriving = versions.clone();
        arriving.rotate_left(order.index(versions.len()));
        if twice {
            arriving.extend(versions.iter().rev().cloned());
        }
        let mut store = LocalStore::in_memory();
        prop_assert_eq!(store.body_bytes(), 0);
        for version in arriving {
            store.stage(version, false);
        }
        let running_total = store.body_bytes.take();
        prop_assert_eq!(running_total, Some(store.body_bytes()));
        prop_assert_eq!(stored_forms(&store), model(&versions));
        prop_assert!(file_index_is_consistent(&store));
        let ids = store.ids_in("app.note");
        prop_assert_eq!(store.sum("app.note"), ids.iter().map(ContentId::digest).collect::<Sum>());
        prop_assert_eq!(store.items("app.note").total(), store.sum("app.note"));
    }

    #[test]
    fn stubs_displace_no_body_in_any_order(choices in choices(), order in any::<prop::sample::Index>(), stubs in any::<u32>()) {
        let mut versions = versions(&choices);
        for (index, version) in versions.iter_mut().enumerate() {
            if stubs >> index & 1 == 1 {
                *version = to_stub(version);
            }
        }
        versions.rotate_left(order.index(choices.len()));
        let mut store = LocalStore::in_memory();
        for version in &versions {
            store.stage(version.clone(), false);
        }
        let (stubs, whole): (Vec<_>, Vec<_>) = versions.into_iter().partition(Version::is_stub);
        let mut expected: BTreeMap<_, _> = stubs.iter().map(|stub| (stub.id(), false)).collect();
        expected.extend(model(&whole));
        prop_assert_eq!(stored_forms(&store), expected);
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn committed_versions_survive_reopening(choices in choices()) {
        let versions = versions(&choices);
        let folder = tempfile::tempdir().unwrap();
        let by = Account::from_seed([1; 16]).did();
        let mut store = open(folder.path());
        for version in &versions {
            store.stage(version.clone(), true);
        }
        store.confirmations().confirm(&[versions[0].id()], by).unwrap();
        let sum = store.sum("app.note");
        drop(store);

        let opened = open(folder.path());
        prop_assert_eq!(stored_forms(&opened), model(&versions));
        prop_assert!(file_index_is_consistent(&opened));
        prop_assert_eq!(opened.sum("app.note"), sum);
        prop_assert!(opened.confirmations().is_stored_by(&versions[0].id(), &by));
        prop_assert_eq!(opened.confirmations().unconfirmed().len(), versions.len() - 1);
    }
}

/// SQLite moves rows between pages as they shrink, so the bodies have many sizes and are dropped in
/// random order.
#[test]
#[ignore = "slow: ./test core"]
fn dropped_bodies_are_erased_from_the_open_database() {
    let key = Account::from_seed([9; 16]).root_key().clone();
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());

    let mut current: BTreeMap<u8, (u64, Version)> = BTreeMap::new();
    for n in 0..1_500_u64 {
        let [record, size, scale, ..] = *ContentId::of(&n.to_le_bytes()).digest();
        let position = current
            .get(&record)
            .map_or(Position::FIRST, |(_, version)| Position::after(version));
        let log = LogPosition { n: 0, prev: None };
        let time = UnixTime::from_milliseconds(n);
        let draft = Draft::new(
            ContentId::parse(SPACE).unwrap(),
            "app.note",
            &format!("k{record}"),
            position,
            log,
            time,
        );
        let body = format!("<body {n:04}>").repeat(1 + ((usize::from(size) * 2) >> (scale % 4)));
        let version = Version::from_json(draft.body(body.into()).sign(&key).into()).unwrap();

        store.stage(version.clone(), false);
        current.insert(record, (n, version));
        if n % 100 == 99 {
            store.commit().unwrap();
        }
    }

    store.erase_dropped_bodies();

    let mut found = std::collections::BTreeSet::new();
    for file in std::fs::read_dir(folder.path()).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        found.extend(
            text.split("<body ")
                .skip(1)
                .filter_map(|rest| rest.get(..4)?.parse::<u64>().ok()),
        );
    }

    for (n, _) in current.values() {
        assert!(found.remove(n));
    }
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn a_rollback_fails_exactly_the_spaces_that_had_staged_writes() {
    let database = Database::in_memory();
    let open =
        |number| LocalStore::open_space(&database, ContentId::from_digest([number; 32])).unwrap();
    let [mut committed, mut staged, failing] = [1, 2, 3].map(open);
    let version = versions(&[(0, 1)]).remove(0);
    committed.stage(version.clone(), false);
    committed.commit().unwrap();
    staged.stage(version.clone(), false);
    failing
        .database
        .write(|sql, _| sql.execute("INSERT INTO spaces (id) VALUES (NULL)", []));

    assert!(failing.checked(()).is_err() && failing.references_file(&file(1).id));
    assert!(staged.commit().is_err());
    assert_eq!(open(2).get(&version.id()), None);
    assert!(committed.contains(&version.id()) && committed.commit().is_ok());
}

#[test]
fn next_log_position_follows_the_highest_stored() {
    let versions = versions(&[(0, 1), (0, 2)]);
    let mut store = LocalStore::in_memory();
    let author = Account::from_seed([9; 16]).did();
    assert_eq!(
        store.lines().next_position(&author, "app.note"),
        LogPosition { n: 0, prev: None }
    );
    for version in versions.iter().rev() {
        store.stage(version.clone(), false);
    }
    let next = LogPosition {
        n: 2,
        prev: Some(versions[1].id()),
    };
    assert_eq!(store.lines().next_position(&author, "app.note"), next);
    assert_eq!(
        store.lines().next_position(&author, "app.other"),
        LogPosition { n: 0, prev: None }
    );
}
