//! Tests of automatic key changes (03 §9.2–9.4).

use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::{Keep, Reduction, Replica, cutoff};
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{Grant, Role, Space, Visibility, Write, access};
use minca_record::agreement::AgreementKey;
use minca_record::content_id::ContentId;
use minca_record::derive::{self, SpaceKey};
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use crate::support::replicas::{
    NOTES, account, account_did, account_id, apply_change, at, definition, device, forge,
    found_space, notes, sync_pair, write_note,
};

/// Returns a founder, an admin who may do everything, and two editors. All have published their
/// member keys.
fn team() -> [Replica; 4] {
    let space = found_space(Visibility::Private);
    let mut team = [1, 2, 3, 4].map(|number| device(&space, number, 10 + u64::from(number)));
    let role = Role::new("admin", [Grant::new("/")]);
    let randomness = &mut SeededRandomness::new(40);
    let defined = access::define_role(space.id(), &account(1).did(), &role, randomness);
    apply_change(&mut team[0], defined.unwrap());
    for (number, role) in [(2, "admin"), (3, "editor"), (4, "editor")] {
        let account = account(number).did().to_string();
        apply_change(&mut team[0], access::assign(&account, role));
    }
    settle(&mut team.each_mut());
    team
}

/// Syncs and maintains the replicas until none writes anything. All maintain at the same time.
fn settle(replicas: &mut [&mut Replica]) {
    for _ in 0..5 {
        let (hub, others) = replicas.split_first_mut().unwrap();
        for _ in 0..2 {
            for other in others.iter_mut() {
                sync_pair(hub, other);
            }
        }
        let written = replicas.iter_mut().map(|replica| maintain(replica).len());
        if written.sum::<usize>() == 0 {
            return;
        }
    }
    panic!("maintenance does not end");
}

fn maintain(replica: &mut Replica) -> Vec<Version> {
    replica.maintain(at(30)).unwrap().written
}

/// Removes an account without changing the key.
fn write_removal(replica: &mut Replica, removed: &Replica) {
    let cutoff = cutoff::for_account(replica, &account_did(removed));
    apply_change(replica, access::remove(&account_id(removed), cutoff));
}

fn key_changes(replica: &Replica) -> usize {
    replica.store().versions_in("sys.key").count()
}

fn is_key_due(replica: &Replica) -> bool {
    replica.gatekeeper().history().is_key_due()
}

/// Restarts a device with only its first key, having lost the versions in `lost`.
fn restart(replica: &Replica, lost: &[Version], seed: u64) -> Replica {
    let mut store = LocalStore::in_memory();
    for version in replica.store().versions() {
        if !lost.contains(&version) {
            store.stage((*version).clone(), true);
        }
    }
    let space = found_space(Visibility::Private);
    let device = replica.device().clone();
    Replica::new(space, device, store, Box::new(SeededRandomness::new(seed)))
}

/// Revokes a device's key without a cutoff, from another device of its account.
fn write_revoke(replica: &mut Replica, stolen: &Replica) {
    let key = stolen.device().did();
    let account = account_did(stolen);
    apply_change(replica, access::revoke(&key, &account, Object::new()));
}

/// Asserts that `readers` can read a new note by `writer`, and that `removed` cannot.
fn assert_locked_out(writer: &mut Replica, readers: &mut [&mut Replica], removed: &mut Replica) {
    let text = format!("secret {}", writer.store().len());
    write_note(writer, &text);
    for reader in readers {
        sync_pair(writer, reader);
        assert!(notes(reader).contains(&text));
    }
    sync_pair(writer, removed);
    assert!(!notes(removed).contains(&text));
}

#[test]
fn removal_and_unassigning_the_last_role_change_the_key() {
    let [mut founder, mut admin, mut one, mut other] = team();
    let written =
        founder
            .reductions()
            .write(&Reduction::Remove(account_did(&one)), Keep::Nothing, at(20));
    let written = written.unwrap();
    let order: Vec<&str> = written.iter().map(Version::collection).collect();
    assert_eq!(
        order,
        ["sys.remove", "sys.box", "sys.key", "sys.box", "sys.box"]
    );
    assert_locked_out(&mut founder, &mut [&mut admin, &mut other], &mut one);

    apply_change(&mut founder, access::assign(&account_id(&other), "admin"));
    for (role, changes) in [("editor", 1), ("admin", 2)] {
        let reduction = Reduction::Unassign(account_did(&other), role.to_owned());
        let result = founder
            .reductions()
            .write(&reduction, Keep::Nothing, at(21));
        result.unwrap();
        assert_eq!(key_changes(&founder), changes);
    }
    assert_locked_out(&mut founder, &mut [&mut admin], &mut other);
}

#[test]
fn maintenance_completes_a_removal_that_crashed_at_any_write() {
    let [mut founder, admin, _, removed] = team();
    let written = founder.reductions().write(
        &Reduction::Remove(account_did(&removed)),
        Keep::Nothing,
        at(20),
    );
    let written = written.unwrap();
    for kept in 1..written.len() {
        let mut founder = restart(&founder, &written[kept..], 50);
        maintain(&mut founder);
        assert_eq!(key_changes(&founder), 1);
        assert!(founder.keys().readers_without_box().is_empty());
        let mut admin = restart(&admin, &[], 51);
        let mut removed = restart(&removed, &[], 52);
        assert_locked_out(&mut founder, &mut [&mut admin], &mut removed);
    }
}

#[test]
fn manager_does_not_encrypt_with_a_due_key_and_maintenance_changes_it() {
    let [mut founder, _, mut editor, mut leaver] = team();
    let leave = access::remove(&account_id(&leaver), Object::new());
    apply_change(&mut leaver, leave);
    sync_pair(&mut leaver, &mut editor);
    // An editor cannot change the key, and may keep writing.
    assert_eq!(maintain(&mut editor), []);
    write_note(&mut editor, "under the old key");
    sync_pair(&mut editor, &mut founder);
    let error = founder.create(NOTES, "leak".into(), at(20)).unwrap_err();
    assert!(error.to_string().contains("former member"), "{error}");
    maintain(&mut founder);
    assert!(!is_key_due(&founder));
    assert_eq!(maintain(&mut founder), []);
    assert_locked_out(&mut founder, &mut [&mut editor], &mut leaver);
}

#[test]
fn concurrent_key_changes_converge() {
    let [mut founder, mut admin, mut editor, mut removed] = team();
    write_removal(&mut founder, &removed);
    sync_pair(&mut founder, &mut admin);
    for (manager, text) in [(&mut founder, "founder"), (&mut admin, "admin")] {
        maintain(manager);
        write_note(manager, text);
    }
    settle(&mut [&mut founder, &mut admin, &mut editor]);
    assert_eq!(key_changes(&founder), 2);
    assert_locked_out(&mut editor, &mut [&mut founder, &mut admin], &mut removed);

    // The winning key does not unlock the losing one, so a newcomer needs a box for each.
    let mut newcomer = device(&found_space(Visibility::Private), 5, 15);
    let assignment = access::assign(&account_id(&newcomer), "editor");
    apply_change(&mut founder, assignment);
    settle(&mut [&mut founder, &mut newcomer]);
    assert_eq!(notes(&newcomer), notes(&founder));
    assert_eq!(notes(&newcomer).len(), 3);
}

#[test]
fn concurrent_removals_lock_out_both_members() {
    let [mut founder, mut admin, mut one, mut other] = team();
    for (manager, removed) in [(&mut founder, &one), (&mut admin, &other)] {
        write_removal(manager, removed);
        maintain(manager);
    }
    settle(&mut [&mut founder, &mut admin]);
    assert!(!is_key_due(&founder));
    assert_locked_out(&mut founder, &mut [&mut admin], &mut one);
    assert_locked_out(&mut admin, &mut [&mut founder], &mut other);
}

#[test]
#[ignore = "slow: ./test core"]
fn key_that_stays_due_changes_only_for_a_new_reason() {
    let [mut founder, mut admin, mut one, mut other] = team();
    // A stolen key admits an intruder, who receives the next key. The revoke strikes the
    // assignment, but every later key change has seen it and so counts the intruder as a holder.
    let mut stolen = device(founder.space(), 1, 21);
    let mut intruder = device(founder.space(), 5, 22);
    sync_pair(&mut founder, &mut stolen);
    let assignment = access::assign(&account_id(&intruder), "editor");
    apply_change(&mut stolen, assignment);
    settle(&mut [&mut founder, &mut stolen, &mut intruder]);
    founder.key_writer().change_key(at(20)).unwrap();
    write_revoke(&mut founder, &stolen);

    maintain(&mut founder);
    settle(&mut [&mut founder, &mut admin, &mut one, &mut other]);
    assert!(is_key_due(&founder));
    assert_eq!(key_changes(&founder), 2);
    assert_eq!(maintain(&mut restart(&founder, &[], 50)), []);
    assert_locked_out(&mut admin, &mut [&mut founder], &mut intruder);

    // A new member is not a reason.
    let newcomer = account(6).did().to_string();
    apply_change(&mut founder, access::assign(&newcomer, "editor"));
    assert_eq!(maintain(&mut founder), []);

    // A removal is, even if the member has no box.
    apply_change(&mut founder, access::remove(&newcomer, Object::new()));
    maintain(&mut founder);
    assert_eq!(key_changes(&founder), 3);

    // So is a removal that is concurrent with a key change.
    sync_pair(&mut founder, &mut admin);
    write_removal(&mut founder, &one);
    admin.key_writer().change_key(at(40)).unwrap();
    settle(&mut [&mut founder, &mut admin, &mut other]);
    assert!(is_key_due(&founder));
    assert_locked_out(&mut founder, &mut [&mut admin, &mut other], &mut one);
}

#[test]
#[ignore = "slow: ./test core"]
fn excess_heads_do_not_prevent_a_key_change() {
    let [mut founder, mut admin, _, mut removed] = team();
    let seen = Some(founder.heads(NOTES));
    // More concurrent changes than two `seen` lists can cover, with timestamps in the future.
    for number in 0..130_u32 {
        let successor = access::succeed(ContentId::of(&number.to_be_bytes()));
        let seen = seen.clone();
        let write = Write { seen, ..successor };
        let draft = admin.drafter().draft(write, at(1000)).unwrap();
        let version = Version::from_json(draft.sign(admin.device().key()).into());
        admin.insert_own(version.unwrap()).unwrap();
    }
    sync_pair(&mut founder, &mut admin);
    write_removal(&mut founder, &removed);
    settle(&mut [&mut founder]);
    assert_locked_out(&mut founder, &mut [&mut admin], &mut removed);
}

#[test]
fn malformed_key_change_is_replaced_once() {
    let [mut founder, mut admin, ..] = team();
    let space = founder.space().id();
    let key = SpaceKey::new([9; 32]);
    let randomness = &mut SeededRandomness::new(60);
    let mut change = access::change_key(admin.space(), &key, randomness).unwrap();
    let body = change.body.as_mut().and_then(Value::as_object_mut).unwrap();
    body.insert("earlier", "AAAA");
    apply_change(&mut admin, change);
    // The founder cannot act before it has the key.
    sync_pair(&mut founder, &mut admin);
    assert_eq!(maintain(&mut founder), []);

    let to = account_did(&founder);
    let account_key = derive::account_key(account(1).seed());
    let member_key = derive::member_key(&account_key, &space.to_string()).public();
    let ephemeral = AgreementKey::from_uniform(&[3; 48]);
    let sealed = minca_access::seal_box(space, &key, &to, &member_key, &ephemeral).unwrap();
    let key_box = access::key_box(&to, &key.key_id(), &account_did(&admin), sealed);
    apply_change(&mut admin, key_box);
    settle(&mut [&mut founder, &mut admin]);
    assert_eq!(key_changes(&founder), 2);
    assert_eq!(admin.space().space_keys().count(), 3);
}

#[test]
fn member_cannot_block_its_removal_by_occupying_the_record_keys() {
    let [mut founder, mut admin, _, mut removed] = team();
    let removal = access::remove(&account_id(&removed), Object::new());
    for key in [removal.key, Some("key:space".to_owned())] {
        apply_change(&mut removed, Write::new("sys.other", key, Some("x".into())));
    }
    sync_pair(&mut founder, &mut removed);
    write_removal(&mut founder, &removed);
    maintain(&mut founder);
    sync_pair(&mut founder, &mut admin);
    assert_eq!(key_changes(&admin), 1);
    assert_locked_out(&mut admin, &mut [&mut founder], &mut removed);
}

#[test]
fn struck_key_still_decrypts_and_is_replaced_once() {
    let [mut founder, _, mut editor, _] = team();
    let mut stolen = device(founder.space(), 1, 21);
    // The key change locks out this holder of a view-only invite.
    let mut viewer = device(founder.space(), 5, 22);
    sync_pair(&mut founder, &mut stolen);
    stolen.key_writer().change_key(at(20)).unwrap();
    sync_pair(&mut founder, &mut stolen);
    write_note(&mut founder, "honest");
    write_revoke(&mut founder, &stolen);

    let mut founder = restart(&founder, &[], 50);
    assert_eq!(notes(&founder), ["honest"]);
    let space = founder.space();
    assert_eq!(space.space_keys().last(), space.current_key());
    settle(&mut [&mut founder, &mut editor]);
    assert_eq!(key_changes(&founder), 2);

    let key = founder.space().current_key().cloned();
    let space = Space::with_keys(founder.space().constitution().clone(), key);
    let mut invited = device(&space, 6, 23);
    sync_pair(&mut founder, &mut invited);
    assert_eq!(notes(&invited), ["honest"]);
    assert_locked_out(&mut founder, &mut [&mut editor], &mut viewer);
}

#[test]
fn key_that_was_never_shared_can_be_replaced() {
    let [mut founder, mut admin, mut editor, _] = team();
    let mut conceal_key = |founder: &mut Replica, byte| {
        sync_pair(founder, &mut admin);
        let key = SpaceKey::new([byte; 32]);
        let randomness = &mut SeededRandomness::new(60);
        let change = access::change_key(admin.space(), &key, randomness);
        apply_change(&mut admin, change.unwrap());
        sync_pair(founder, &mut admin);
        assert_eq!(founder.space().current_key(), None);
    };
    conceal_key(&mut founder, 8);
    // The box may still arrive, so only an explicit change replaces the key.
    assert_eq!(maintain(&mut founder), []);
    founder.key_writer().change_key(at(20)).unwrap();
    write_note(&mut founder, "writable again");

    conceal_key(&mut founder, 9);
    let removed = founder.reductions().write(
        &Reduction::Remove(account_did(&admin)),
        Keep::Nothing,
        at(21),
    );
    removed.unwrap();
    assert_locked_out(&mut founder, &mut [&mut editor], &mut admin);
}

#[test]
fn revoke_changes_a_key_that_was_shared_with_an_intruder() {
    let [mut founder, mut admin, ..] = team();
    founder.key_writer().change_key(at(20)).unwrap();
    let mut stolen = device(founder.space(), 1, 21);
    let mut intruder = device(&found_space(Visibility::Private), 5, 22);
    sync_pair(&mut founder, &mut stolen);
    let assignment = access::assign(&account_id(&intruder), "editor");
    apply_change(&mut stolen, assignment);
    sync_pair(&mut founder, &mut stolen);
    settle(&mut [&mut founder, &mut intruder]);
    assert_eq!(intruder.space().space_keys().count(), 2);

    write_revoke(&mut founder, &stolen);
    assert!(!is_key_due(&founder));
    settle(&mut [&mut founder]);
    assert_eq!(key_changes(&founder), 2);
    assert_locked_out(&mut founder, &mut [&mut admin], &mut intruder);
}

#[test]
fn former_member_and_narrow_app_cannot_force_key_changes() {
    let [mut founder, _, _, mut leaver] = team();
    let leave = Write {
        seen: Some(leaver.heads(NOTES)),
        ..access::remove(&account_id(&leaver), Object::new())
    };
    for _ in 0..2 {
        forge(&mut leaver, leave.clone(), |draft| draft);
        sync_pair(&mut founder, &mut leaver);
        maintain(&mut founder);
        assert_eq!(key_changes(&founder), 1);
    }
    assert!(is_key_due(&founder));

    let mut app = device(founder.space(), 1, 21);
    sync_pair(&mut founder, &mut app);
    let records_only = [("cmd", Value::from("/record"))];
    let note = account(1).note(app.device().did(), [1; 12], at(25), records_only);
    let to = account_did(&leaver);
    let key_id = app.space().current_key().unwrap().key_id();
    let junk = [("keyId", &*key_id), ("to", &to.to_string()), ("sealed", "")];
    let junk = access::key_box(&to, &key_id, &account(1).did(), Object::from(junk));
    let junk = forge(&mut app, junk, |draft| draft.set("proof", note));
    sync_pair(&mut founder, &mut app);
    assert!(founder.record(junk.key()).is_some());
    assert_eq!(maintain(&mut founder), []);
}

#[test]
fn flood_of_heads_does_not_hide_later_members() {
    let [mut founder, mut admin, mut editor, mut flooder] = team();
    let seen = Some(flooder.heads(NOTES));
    let mut newcomer = device(founder.space(), 5, 15);
    let assignment = access::assign(&account_id(&newcomer), "editor");
    apply_change(&mut founder, assignment);
    apply_change(&mut founder, access::relays(&["wss://relay.example"]));
    for number in 0..64 {
        let defined = definition(&format!("app.flood{number}"), Object::new());
        let write = Write {
            seen: seen.clone(),
            ..access::define_collection(defined)
        };
        forge(&mut flooder, write, |draft| draft);
    }
    for replica in [&mut flooder, &mut newcomer, &mut admin] {
        sync_pair(&mut founder, replica);
    }
    write_note(&mut newcomer, "still a member");
    let removed = admin.reductions().write(
        &Reduction::Remove(account_did(&newcomer)),
        Keep::Nothing,
        at(30),
    );
    removed.unwrap();
    assert_locked_out(&mut admin, &mut [&mut editor], &mut newcomer);
}
