//! Tests of the report that a device's edit has lost.

use futures::FutureExt;
use minca_client::files::SealedFile;
use minca_client::{Client, Collection, Event, LostEdit, RestoreRisk};

use super::{NOTES, Note, SharedFolder, note, open};
use crate::support::folders::{exchange, force_rebuild};

/// Returns a laptop and a phone, and the key of a record that both have.
fn devices(folder: &SharedFolder) -> (Collection<Note>, Collection<Note>, String) {
    let laptop = open(folder, "laptop");
    let key = laptop.create(&note(0)).unwrap().key;
    laptop.space().sync_folder().unwrap();
    (laptop, open(folder, "phone"), key)
}

/// Makes two edits, which win against a single concurrent one.
fn edit_twice(notes: &Collection<Note>, key: &str) {
    for _ in 0..2 {
        notes.update(key, |note| note.count += 10).unwrap();
    }
}

fn attach(notes: &Collection<Note>, key: &str) -> SealedFile {
    let file = notes.space().add_file(&mut &b"receipt"[..]).unwrap();
    notes.update(key, |note| note.file = Some(file)).unwrap();
    file
}

#[track_caller]
fn only_lost_edit(notes: &Collection<Note>) -> LostEdit<Note> {
    let [lost] = notes.lost_edits().unwrap().try_into().unwrap();
    lost
}

#[test]
fn only_the_loser_of_a_tie_gets_a_report() {
    let folder = SharedFolder::new();
    let (laptop, phone, key) = devices(&folder);
    let edits = [(&laptop, 1), (&phone, 2)]
        .map(|(notes, count)| (notes, notes.put(&key, &note(count)).unwrap()));
    exchange(laptop.space(), phone.space());
    let winner = laptop.get(&key).unwrap().unwrap();
    for (notes, edit) in edits {
        if edit == winner {
            assert!(notes.lost_edits().unwrap().is_empty());
        } else {
            assert_eq!(only_lost_edit(notes).item().unwrap(), Some(edit));
        }
    }
}

#[test]
fn a_lost_edit_has_no_risk_only_if_the_winner_replaces_the_same_version() {
    let risky = Some(RestoreRisk::NewerWork);
    for (on_laptop, on_phone, risk) in [(1, 1, None), (1, 4, risky), (3, 3, risky)] {
        let folder = SharedFolder::new();
        let (laptop, phone, key) = devices(&folder);
        for (notes, edits, step) in [(&laptop, on_laptop, 1), (&phone, on_phone, 10)] {
            for _ in 0..edits {
                notes.update(&key, |note| note.count += step).unwrap();
            }
        }
        exchange(laptop.space(), phone.space());
        let lost = [&laptop, &phone].map(|notes| notes.lost_edits().unwrap());
        let risks: Vec<_> = lost.iter().flatten().map(LostEdit::risk).collect();
        assert_eq!(risks, [risk], "{on_laptop} against {on_phone} edits");
    }
}

#[test]
fn later_and_equal_edits_are_not_conflicts() {
    let folder = SharedFolder::new();
    let (laptop, phone, key) = devices(&folder);
    edit_twice(&phone, &key);
    exchange(laptop.space(), phone.space());
    edit_twice(&phone, &key);
    laptop.put(&key, &note(40)).unwrap();
    exchange(laptop.space(), phone.space());
    assert!(laptop.lost_edits().unwrap().is_empty());
}

#[tokio::test]
async fn an_edit_that_loses_to_a_delete_while_the_space_opens_is_restored_with_its_file() {
    let folder = SharedFolder::new();
    let (laptop, phone, key) = devices(&folder);
    let file = attach(&laptop, &key);
    drop(laptop);
    edit_twice(&phone, &key);
    phone.delete(&key).unwrap();
    phone.space().sync_folder().unwrap();

    let laptop = open(&folder, "laptop");
    exchange(laptop.space(), phone.space());
    assert_eq!(laptop.get(&key).unwrap(), None);
    only_lost_edit(&laptop).restore().unwrap();
    exchange(laptop.space(), phone.space());
    assert_eq!(phone.get(&key).unwrap().unwrap().files, [file]);
    assert_eq!(phone.space().load_file(&file).await.unwrap(), b"receipt");
    assert!(laptop.lost_edits().unwrap().is_empty());
    assert!(phone.lost_edits().unwrap().is_empty());
}

#[test]
fn a_delete_that_loses_raises_an_event() {
    let folder = SharedFolder::new();
    let (laptop, _, key) = devices(&folder);
    let client = Client::new(folder.open("phone"));
    let phone = client.space(laptop.space().id()).unwrap().collection(NOTES);
    let mut events = client.events();
    phone.delete(&key).unwrap();
    edit_twice(&laptop, &key);
    exchange(laptop.space(), phone.space());
    let mut unread = std::iter::from_fn(|| events.next().now_or_never()?);
    assert!(unread.any(|event| matches!(event, Event::EditsLost { .. })));
    let lost = only_lost_edit(&phone);
    assert_eq!(lost.item().unwrap(), None);
    lost.restore().unwrap();
    assert_eq!(phone.get(&key).unwrap(), None);
    assert!(phone.lost_edits().unwrap().is_empty());
}

#[tokio::test]
async fn a_lost_edit_and_its_file_survive_restarts_until_they_are_dismissed() {
    let folder = SharedFolder::new();
    let (laptop, phone, key) = devices(&folder);
    let file = attach(&laptop, &key);
    edit_twice(&phone, &key);
    exchange(laptop.space(), phone.space());
    drop(laptop);

    let laptop = open(&folder, "laptop");
    assert_eq!(laptop.space().load_file(&file).await.unwrap(), b"receipt");
    only_lost_edit(&laptop).dismiss().unwrap();
    drop(laptop);
    let laptop = open(&folder, "laptop");
    assert!(laptop.lost_edits().unwrap().is_empty());
    assert!(
        laptop
            .space()
            .read_file(&file, &(0..1), &mut Vec::new())
            .is_err()
    );
}

#[tokio::test]
async fn a_rebuilt_database_has_the_intact_lost_edits_and_their_files() {
    let folder = SharedFolder::new();
    let (laptop, phone, damaged_key) = devices(&folder);
    let intact_key = laptop.create(&note(0)).unwrap().key;
    exchange(laptop.space(), phone.space());
    let [_, file] = [&damaged_key, &intact_key].map(|key| {
        let file = attach(&laptop, key);
        edit_twice(&phone, key);
        exchange(laptop.space(), phone.space());
        file
    });
    drop(laptop);
    let damage = "UPDATE lost_edits SET json = CAST(replace(json, 'sealed', 'peeled') AS BLOB) WHERE rowid = 1";
    force_rebuild(&folder, "laptop", damage);

    let laptop = open(&folder, "laptop");
    assert!(folder.take_warnings()[0].contains("rebuilt"));
    only_lost_edit(&laptop).restore().unwrap();
    assert_eq!(laptop.get(&intact_key).unwrap().unwrap().files, [file]);
    assert_eq!(laptop.space().load_file(&file).await.unwrap(), b"receipt");
}
