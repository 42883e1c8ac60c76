//! Tests of the rescue of records after a fork or a reduction.

use std::assert_matches;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use minca_client::advanced::replica::{Keep, Maintenance, Reduction, Replica, cutoff};
use minca_client::advanced::storage::files::files_entry;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{Grant, MaintenanceEvent, Role, SystemRandomness, Visibility, Write, access};
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use crate::support::folders::{
    SharedFolder, film, force_rebuild, read_file, restore, snapshot, write_film,
};
use crate::support::replicas::{
    NOTES, account, account_did, account_id, apply_change, at, definition, device,
    founder_and_editor, notes, sync_pair, write_note,
};

/// Returns a copy of a replica with the same device key.
fn snapshot_of(replica: &Replica) -> Replica {
    let mut store = LocalStore::in_memory();
    for version in replica.store().versions() {
        store.stage((*version).clone(), replica.store().is_own(&version.id()));
    }
    Replica::new(
        replica.space().clone(),
        replica.device().clone(),
        store,
        Box::new(SystemRandomness),
    )
}

fn maintain(replica: &mut Replica) -> Maintenance {
    if replica.needs_key_rotation() {
        replica.rotate_device_key().unwrap();
    }
    replica.maintain(at(40)).unwrap()
}

#[track_caller]
fn assert_idle(replica: &mut Replica) {
    let outcome = maintain(replica);
    assert!(
        outcome.written.is_empty() && outcome.events.is_empty(),
        "{outcome:?}"
    );
}

fn edit(replica: &mut Replica, record: &Version, text: &str) {
    // A repeat is recognised by its time, so each edit needs its own, as it has with a real clock.
    static SECOND: AtomicU64 = AtomicU64::new(100);
    let now = at(SECOND.fetch_add(1, Ordering::Relaxed));
    replica.edit(record.key(), Value::from(text), now).unwrap();
}

fn add_editor(founder: &mut Replica, number: u8) -> Replica {
    let mut editor = device(founder.space(), number, u64::from(number));
    apply_change(founder, access::assign(&account_id(&editor), "editor"));
    sync_pair(founder, &mut editor);
    editor
}

fn remove(founder: &mut Replica, member: &Replica) {
    let removal = Reduction::Remove(account_did(member));
    founder
        .reductions()
        .write(&removal, Keep::Stored, at(30))
        .unwrap();
}

/// Maintains the client `a`, and repeats that from the state after a crash in or after each of its
/// transactions.
fn crash_at_each_write(shared: &SharedFolder, check: impl Fn(&mut Replica)) {
    crash_during(shared, maintain, check);
}

/// Like [`crash_at_each_write`], for any `task`.
fn crash_during(
    shared: &SharedFolder,
    task: fn(&mut Replica) -> Maintenance,
    check: impl Fn(&mut Replica),
) {
    // The sizes of the write-ahead log's header, and of a page with its own header.
    const HEADER: usize = 32;
    const FRAME: usize = 24 + 4096;
    let log = shared
        .open("a")
        .state_path()
        .unwrap()
        .join("database/store.sqlite-wal");
    let mut replica = shared.replica("a");
    assert!(task(&mut replica).written.len() > 1);
    let count = replica.store().len();
    let crashed = snapshot(&shared.path(""));
    drop(replica);
    let bytes = &crashed[&log];
    let frames = (HEADER..bytes.len()).step_by(FRAME);
    let commits: Vec<usize> = frames
        .filter(|start| bytes[start + 4..start + 8] != [0; 4])
        .collect();
    assert!(commits.len() > 1);
    for length in commits
        .iter()
        .flat_map(|start| [start + 100, start + FRAME])
    {
        restore(&shared.path(""), &crashed);
        fs::write(&log, &bytes[..length]).unwrap();
        let mut replica = shared.replica("a");
        task(&mut replica);
        check(&mut replica);
        assert_eq!(replica.store().len(), count);
    }
}

#[test]
fn both_branches_are_rescued_whoever_proves_the_fork() {
    for founder_proves in [false, true] {
        let [mut founder, mut original] = founder_and_editor(Visibility::Public);
        let edited = write_note(&mut original, "old");
        let deleted = write_note(&mut original, "deleted");
        let mut copy = snapshot_of(&original);
        edit(&mut original, &edited, "edited");
        original.delete(deleted.key(), at(21)).unwrap();
        let replaced = write_note(&mut original, "replaced");
        sync_pair(&mut original, &mut founder);
        edit(&mut founder, &replaced, "later");
        let file = copy.files_mut().add_file(&mut &film()[..]).unwrap();
        let write = Write {
            links: vec![Object::from([("rel", "about"), ("to", edited.key())]).into()],
            files: vec![files_entry(&file.reference)],
            ..Write::new(NOTES, None, Some("copy".into()))
        };
        let linked = copy.write(write, at(22)).unwrap();
        sync_pair(&mut copy, &mut founder);
        if founder_proves {
            assert_eq!(maintain(&mut founder).written.len(), 1);
            sync_pair(&mut copy, &mut founder);
        }

        maintain(&mut copy);
        sync_pair(&mut copy, &mut founder);
        assert_eq!(notes(&founder), ["copy", "edited", "later"]);
        assert_eq!(founder.record(deleted.key()), None);
        let rescued = founder.store().current(linked.key()).unwrap();
        for member in ["links", "files"] {
            assert_eq!(rescued.member(member), linked.member(member));
        }
        assert_eq!(read_file(&mut copy, &file).unwrap(), film());
        sync_pair(&mut original, &mut founder);
        assert_idle(&mut copy);
        // The founder's edit has replaced a withdrawn write, which stays with its author.
        let outcome = maintain(&mut original);
        assert!(outcome.written.is_empty());
        assert_matches!(&outcome.events[..], [MaintenanceEvent::WritesWithdrawn { keys }] if keys == &[replaced.key()]);
    }
}

/// Forks the line of notes, and returns a peer of the same account. Both replicas have both
/// branches.
fn fork_notes(replica: &mut Replica) -> Replica {
    let mut peer = Replica::in_memory(replica.space(), replica.device().account()).unwrap();
    let mut copy = snapshot_of(replica);
    write_note(&mut copy, "copy");
    write_note(replica, "original");
    sync_pair(&mut copy, &mut peer);
    sync_pair(replica, &mut peer);
    peer
}

#[test]
fn fork_of_a_revoked_key_is_not_rescued() {
    let [mut stolen, _] = founder_and_editor(Visibility::Public);
    let mut peer = fork_notes(&mut stolen);
    let revocation = access::revoke(&stolen.device().did(), &account_did(&peer), Object::new());
    apply_change(&mut peer, revocation);
    sync_pair(&mut stolen, &mut peer);
    assert_eq!(maintain(&mut stolen).written.len(), 1);
    assert!(notes(&stolen).is_empty());
}

#[test]
fn rescue_after_a_fork_survives_crashes() {
    let shared = SharedFolder::new();
    fork_notes(&mut shared.replica("a"));
    crash_at_each_write(&shared, |replica| {
        assert_eq!(notes(replica), ["copy", "original"])
    });
}

#[test]
fn excluded_collections_are_not_rescued() {
    let shared = SharedFolder::new();
    let data = shared.data("a").exclude_from_rescue("app.");
    let folder = data.open(&data.select(None).unwrap(), shared.account.clone());
    let mut replica = folder.unwrap().replica(&shared.entry).unwrap();
    fork_notes(&mut replica);
    maintain(&mut replica);
    assert!(notes(&replica).is_empty());
}

#[test]
fn final_records_are_created_again_and_access_changes_are_reported_once() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    let rules = Object::from([("rules", Object::from([("final", true)]))]);
    apply_change(
        &mut replica,
        access::define_collection(definition("app.vote", rules)),
    );
    let mut peer = add_editor(&mut replica, 2);
    let mut copy = snapshot_of(&replica);
    let mut expected = Vec::new();
    for (branch, number) in [(&mut copy, 3), (&mut replica, 4)] {
        let vote = branch.create("app.vote", Object::new().into(), at(20));
        vote.unwrap();
        let assignment = access::assign(&account(number).did().to_string(), "editor");
        expected.push(apply_change(branch, assignment).key().to_owned());
        sync_pair(branch, &mut peer);
    }
    let events = maintain(&mut replica).events.into_iter();
    let mut reported: Vec<String> = events
        .filter_map(|event| match event {
            MaintenanceEvent::AccessChangeWithdrawn { key, .. } => Some(key),
            _ => None,
        })
        .collect();
    reported.sort();
    expected.sort();
    assert_eq!(reported, expected);
    sync_pair(&mut replica, &mut peer);
    assert_eq!(peer.records(Some("app.vote")).len(), 2);
    drop(replica);
    assert_idle(&mut shared.replica("a"));
}

#[test]
fn remover_keeps_bodies_and_files_across_restarts_and_crashes() {
    let shared = SharedFolder::new();
    let mut alice = shared.replica("a");
    let note = write_note(&mut alice, "by Alice");
    let (record, file) = write_film(&mut alice);
    let mut bob = add_editor(&mut alice, 2);
    edit(&mut bob, &note, "by Bob");
    bob.delete(record.key(), at(21)).unwrap();
    remove(&mut alice, &bob);
    let host = account(9).did();
    let file_id = ContentId::from_digest(*file.reference.id.as_bytes());
    let confirmations = alice.store().confirmations();
    confirmations.confirm(&[file_id], host).unwrap();
    drop(alice);
    assert_eq!(shared.replica("a").files().unconfirmed_files(&host), []);

    sync_pair(&mut shared.replica("a"), &mut bob);
    assert!(notes(&shared.replica("a")).is_empty());
    crash_at_each_write(&shared, |alice| {
        assert_eq!(notes(alice), ["by Alice"]);
        let files = alice
            .files()
            .attached_files(&alice.record(record.key()).unwrap().id);
        assert_eq!(read_file(alice, &files[0]).unwrap(), film());
        // The host deleted the file together with the record.
        assert_eq!(alice.files().unconfirmed_files(&host), [file.reference]);
    });
}

#[test]
fn only_the_authors_account_repeats_and_only_the_latest_standing_version() {
    let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
    let mut carol = add_editor(&mut alice, 3);
    let [kept, superseded] = ["kept", "superseded"].map(|text| write_note(&mut carol, text));
    sync_pair(&mut alice, &mut carol);
    edit(&mut carol, &superseded, "unknown to Alice");
    sync_pair(&mut bob, &mut carol);
    for record in [&kept, &superseded] {
        edit(&mut bob, record, "by Bob");
    }
    remove(&mut alice, &bob);
    sync_pair(&mut alice, &mut bob);

    let outcome = maintain(&mut alice);
    assert!(outcome.written.is_empty());
    let [
        MaintenanceEvent::ContentKept { keys },
        MaintenanceEvent::ContentMissing { keys: missing },
    ] = &outcome.events[..]
    else {
        panic!("{outcome:?}");
    };
    assert_eq!(keys, &[kept.key()]);
    assert_eq!(missing, &[superseded.key()]);
    assert_idle(&mut alice);

    sync_pair(&mut alice, &mut carol);
    maintain(&mut carol);
    sync_pair(&mut alice, &mut carol);
    assert_eq!(notes(&alice), ["kept", "unknown to Alice"]);
    assert_eq!(
        alice.record(kept.key()).unwrap().author,
        account_did(&carol)
    );
    assert_idle(&mut alice);
}

/// Takes a second role from `member`, which withdraws its unseen writes and leaves it an editor.
fn take_second_role(founder: &mut Replica, member: &Replica) {
    let role = Role::new("second", []);
    let space = founder.space().id();
    let role = access::define_role(space, &account_did(founder), &role, &mut SystemRandomness);
    apply_change(founder, role.unwrap());
    apply_change(founder, access::assign(&account_id(member), "second"));
    let cutoff = cutoff::for_account(founder, &account_did(member));
    apply_change(
        founder,
        access::unassign(&account_id(member), "second", cutoff),
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_restored_write_outlasts_the_repeats_of_several_devices() {
    // With several records, each side wins some of the ties.
    for is_concurrent in [false, true] {
        let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
        let mut phone = device(alice.space(), 1, 21);
        let records = ["old"; 12].map(|text| write_note(&mut alice, text));
        sync_pair(&mut alice, &mut bob);
        for record in &records {
            edit(&mut bob, record, "offline");
        }
        take_second_role(&mut alice, &bob);
        sync_pair(&mut alice, &mut phone);
        for replica in [&mut alice, &mut phone] {
            sync_pair(replica, &mut bob);
            maintain(replica);
            assert_eq!(notes(replica), ["old"; 12]);
        }
        if is_concurrent {
            maintain(&mut bob);
        }
        sync_pair(&mut alice, &mut phone);
        sync_pair(&mut alice, &mut bob);
        maintain(&mut bob);
        sync_pair(&mut alice, &mut bob);
        sync_pair(&mut alice, &mut phone);
        for replica in [&mut alice, &mut bob, &mut phone] {
            assert_idle(replica);
            assert_eq!(notes(replica), ["offline"; 12]);
        }
    }
}

#[test]
fn a_withdrawn_write_does_not_replace_a_users_later_change() {
    let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
    let record = write_note(&mut alice, "old");
    sync_pair(&mut alice, &mut bob);
    edit(&mut bob, &record, "offline 1");
    edit(&mut bob, &record, "offline 2");
    take_second_role(&mut alice, &bob);
    edit(&mut alice, &record, "later");
    sync_pair(&mut alice, &mut bob);
    let outcome = maintain(&mut bob);
    assert!(outcome.written.is_empty());
    assert_matches!(
        outcome.events[..],
        [MaintenanceEvent::WritesWithdrawn { .. }, ..]
    );
    maintain(&mut alice);
    sync_pair(&mut alice, &mut bob);
    assert_idle(&mut bob);
    assert_eq!(notes(&bob), ["later"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn restoring_withdrawn_writes_and_their_files_survives_crashes() {
    check_crashes_after_a_stepdown(maintain);
    check_crashes_after_a_stepdown(|replica| replica.rescue_new_records().unwrap());
}

fn check_crashes_after_a_stepdown(task: fn(&mut Replica) -> Maintenance) {
    let shared = SharedFolder::new();
    let mut phone = shared.replica("a");
    let mut laptop = Replica::in_memory(phone.space(), phone.device().account()).unwrap();
    let account = account_id(&phone);
    apply_change(&mut laptop, access::assign(&account, "editor"));
    sync_pair(&mut phone, &mut laptop);
    write_note(&mut phone, "offline");
    let (record, file) = write_film(&mut phone);
    let cutoff = cutoff::for_account(&laptop, &account_did(&laptop));
    apply_change(&mut laptop, access::step_down(&account, cutoff));
    sync_pair(&mut phone, &mut laptop);
    assert!(notes(&phone).is_empty());
    drop(phone);
    crash_during(&shared, task, |phone| {
        assert_eq!(notes(phone), ["offline"]);
        assert_eq!(phone.record(record.key()).unwrap().files, [file]);
        assert_eq!(read_file(phone, &file).unwrap(), film());
    });
}

#[test]
fn unassignment_revocation_and_struck_assignment_lead_to_a_rescue() {
    let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
    let note = write_note(&mut alice, "kept");
    let mut stolen = device(alice.space(), 1, 21);
    sync_pair(&mut alice, &mut bob);
    sync_pair(&mut alice, &mut stolen);
    let mut accomplice = add_editor(&mut stolen, 3);
    let revocation = access::revoke(&stolen.device().did(), &account_did(&alice), Object::new());
    apply_change(&mut alice, revocation);
    apply_change(
        &mut alice,
        access::unassign(&account_id(&bob), "editor", Object::new()),
    );
    // Each writer needs more edits than the last one to displace the rescued version.
    for (writer, edits) in [(&mut bob, 1), (&mut stolen, 3), (&mut accomplice, 5)] {
        for _ in 0..edits {
            edit(writer, &note, "withdrawn");
        }
        sync_pair(&mut alice, writer);
        assert!(notes(&alice).is_empty());
        maintain(&mut alice);
        assert_eq!(notes(&alice), ["kept"]);
    }
}

#[test]
fn after_a_departure_the_author_rescues_and_the_returning_device_is_told() {
    let [mut alice, mut phone] = founder_and_editor(Visibility::Public);
    let record = write_note(&mut alice, "mine");
    sync_pair(&mut alice, &mut phone);
    let mut laptop = snapshot_of(&phone);
    laptop.rotate_device_key().unwrap();
    edit(&mut phone, &record, "offline");
    remove(&mut laptop, &phone);
    sync_pair(&mut alice, &mut laptop);
    apply_change(&mut alice, access::assign(&account_id(&phone), "editor"));
    sync_pair(&mut alice, &mut phone);

    let events = maintain(&mut phone).events;
    assert_matches!(&events[..], [MaintenanceEvent::WritesWithdrawn { keys }] if keys == &[record.key()]);
    maintain(&mut alice);
    sync_pair(&mut alice, &mut phone);
    let body = phone.record(record.key()).unwrap().body;
    assert_eq!(body.as_value(), Some(&Value::from("mine")));
}

#[test]
fn a_concurrent_write_outlasts_a_rescue_but_not_a_later_edit() {
    let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
    let records = ["a", "b", "c"].map(|text| write_note(&mut alice, text));
    let mut carol = add_editor(&mut alice, 3);
    sync_pair(&mut alice, &mut bob);
    for record in &records {
        edit(&mut bob, record, "withdrawn");
    }
    remove(&mut alice, &bob);
    sync_pair(&mut alice, &mut bob);
    maintain(&mut alice);
    edit(&mut alice, &records[2], "later");
    edit(&mut carol, &records[0], "concurrent");
    carol.delete(records[1].key(), at(21)).unwrap();
    edit(&mut carol, &records[2], "replaced");

    sync_pair(&mut alice, &mut carol);
    maintain(&mut carol);
    sync_pair(&mut alice, &mut carol);
    for replica in [&mut alice, &mut carol] {
        assert_idle(replica);
        assert_eq!(notes(replica), ["concurrent", "later"]);
    }
}

#[test]
fn a_rebuilt_or_converted_database_has_the_bodies_that_await_a_rescue() {
    const TO_FORMAT_1: &str = "
        CREATE TABLE kept_versions (space INTEGER NOT NULL, id TEXT NOT NULL, json BLOB NOT NULL, UNIQUE (space, id));
        INSERT INTO kept_versions SELECT space, id, json FROM lost_edits;
        DELETE FROM lost_edits;
        DELETE FROM lost_edit_files;
        DROP TABLE replaced_edits;
        DROP TABLE kept_files;
        DROP TABLE twins;
        ALTER TABLE lost_edits DROP COLUMN needs_decision;
        ALTER TABLE lost_edits DROP COLUMN is_imported;
        PRAGMA user_version = 1;";
    const TO_FORMAT_2: &str = "
        DROP TABLE replaced_edits;
        DROP TABLE kept_files;
        DROP TABLE twins;
        ALTER TABLE lost_edits DROP COLUMN needs_decision;
        ALTER TABLE lost_edits DROP COLUMN is_imported;
        PRAGMA user_version = 2;";
    const TO_FORMAT_3: &str = "
        DROP TABLE replaced_edits;
        DROP TABLE kept_files;
        DROP TABLE twins;
        ALTER TABLE lost_edits DROP COLUMN needs_decision;
        PRAGMA user_version = 3;";
    for (statements, is_damaged) in [
        ("", true),
        (TO_FORMAT_3, true),
        (TO_FORMAT_3, false),
        (TO_FORMAT_1, true),
        (TO_FORMAT_1, false),
        (TO_FORMAT_2, true),
        (TO_FORMAT_2, false),
    ] {
        let shared = SharedFolder::new();
        let mut alice = shared.replica("a");
        let (record, file) = write_film(&mut alice);
        let mut bob = add_editor(&mut alice, 2);
        bob.delete(record.key(), at(21)).unwrap();
        remove(&mut alice, &bob);
        sync_pair(&mut alice, &mut bob);
        drop(alice);
        let directory = shared.open("a").state_path().unwrap().join("database");
        force_rebuild(&shared, "a", statements);
        if !is_damaged {
            fs::remove_file(directory.join("damaged")).unwrap();
        }

        let mut alice = shared.replica("a");
        let warnings = shared.take_warnings();
        assert_eq!(
            warnings.iter().any(|text| text.contains("rebuilt")),
            is_damaged
        );
        maintain(&mut alice);
        assert_eq!(alice.record(record.key()).unwrap().files, [file]);
        assert_eq!(read_file(&mut alice, &file).unwrap(), film());
    }
}

#[test]
fn only_the_writes_that_a_redefined_role_permitted_throughout_are_rescued() {
    let [mut alice, mut bob] = founder_and_editor(Visibility::Public);
    let record = write_note(&mut alice, "kept");
    sync_pair(&mut alice, &mut bob);
    bob.delete(record.key(), at(21)).unwrap();
    write_note(&mut bob, "new");
    take_second_role(&mut alice, &bob);
    for command in ["/record/write", "/record"] {
        let role = Role::new("editor", [Grant::new(command)]);
        let space = alice.space().id();
        let role = access::define_role(space, &account_did(&alice), &role, &mut SystemRandomness);
        apply_change(&mut alice, role.unwrap());
    }
    sync_pair(&mut alice, &mut bob);
    maintain(&mut bob);
    sync_pair(&mut alice, &mut bob);
    maintain(&mut alice);
    assert_eq!(notes(&alice), ["kept", "new"]);
}
