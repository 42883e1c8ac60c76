//! Tests of pushing, compaction and extra mirrors.

use std::fs;

use clock::UnixTime;

use crate::support::folders::{
    SharedFolder, film, notes, plant, read_file, snapshot, write_film, write_note,
};

#[test]
fn segments_do_not_pile_up() {
    let shared = SharedFolder::new();
    write_note(&mut shared.replica("b"), "other");
    let others = shared.segments();
    let mut replica = shared.replica("a");
    for number in 0..30 {
        write_note(&mut replica, &number.to_string());
        replica.sync_mirrors().unwrap();
        assert!(shared.segments().len() <= 9);
    }
    assert!(others[0].exists());
    assert_eq!(notes(&shared.replica("new")).len(), 31);
}

#[test]
fn large_push_is_split_and_not_rewritten() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    for _ in 0..3 {
        write_note(&mut replica, &"x".repeat(400_000));
    }
    drop(replica);
    let large = shared.segments();
    assert_eq!(large.len(), 2);
    let mut replica = shared.replica("a");
    for _ in 0..10 {
        write_note(&mut replica, "small");
        replica.sync_mirrors().unwrap();
    }
    assert!(large.iter().all(|path| path.exists()));
    assert_eq!(notes(&shared.replica("new")).len(), 13);
}

#[test]
fn deleted_body_and_file_are_removed_by_their_writer() {
    let shared = SharedFolder::new();
    let (version, _) = write_film(&mut shared.replica("a"));
    let body = str::from_utf8(version.body_json().unwrap()).unwrap();
    let has_body = || {
        shared
            .segments()
            .iter()
            .any(|path| fs::read_to_string(path).unwrap().contains(body))
    };
    let file_count = || snapshot(&shared.stored("spaces/files")).len();
    shared
        .replica("b")
        .delete(version.key(), UnixTime::now())
        .unwrap();
    assert!(has_body() && file_count() == 2);
    shared.replica("a");
    assert!(!has_body() && file_count() == 0);
    assert_eq!(shared.replica("new").store().len(), 2);
}

#[test]
fn lost_or_damaged_data_is_pushed_again() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    let (_, file) = write_film(&mut replica);
    replica.sync_mirrors().unwrap();
    fs::remove_dir_all(shared.stored("spaces/{id}")).unwrap();
    drop(replica);
    let segment = shared.segments().remove(0);
    fs::write(&segment, "{\"v\":8,").unwrap();
    let leftover = segment.with_extension("tmp");
    plant(&leftover, "from a crash");
    shared.replica("a");
    assert!(!leftover.exists());
    let mut new = shared.replica("new");
    assert_eq!(new.store().len(), 1);
    assert_eq!(read_file(&mut new, &file).unwrap(), film());
}

#[test]
fn zero_filled_copy_does_not_suppress_a_file() {
    let shared = SharedFolder::new();
    let (_, file) = write_film(&mut shared.replica("a"));
    shared.open("b").add_mirror(&shared.path("drive")).unwrap();
    shared.replica("b");
    // The first round damages a copy that its reader has verified, and the second an own copy.
    for reader in ["first", "second"] {
        for (path, bytes) in snapshot(&shared.stored("spaces/files")) {
            if path.extension().is_none() {
                fs::write(path, vec![0; bytes.len()]).unwrap();
            }
        }
        shared.replica("b");
        let read = read_file(&mut shared.replica(reader), &file);
        assert_eq!(read.unwrap(), film());
    }
}

#[cfg(target_os = "linux")]
#[test]
fn known_segments_and_files_are_not_read_again() {
    use crate::support::folders::{bytes_read, plant_segment};

    let shared = SharedFolder::new();
    let (_, file) = write_film(&mut shared.replica("a"));
    let junk = format!(r#"{{"id":"{}"}}"#, "x".repeat(300_000));
    plant_segment(&shared.stored("spaces/{id}/0"), 1, &[junk.into()]);
    read_file(&mut shared.replica("b"), &file).unwrap();
    let before = bytes_read();
    shared.replica("b").sync_mirrors().unwrap();
    // Opening the database reads some of its pages.
    assert!(bytes_read() - before < 200_000);
}

#[test]
fn new_mirror_bypasses_the_cache_and_a_failing_file_does_not_block_others() {
    let shared = SharedFolder::new();
    let mut ids = Vec::new();
    let drive = shared.path("drive");
    shared.open("b").add_mirror(&drive).unwrap();
    write_note(&mut shared.replica("b"), "reveals the store writer id");
    let segment = shared.segments().remove(0);
    let writer = segment.parent().unwrap().file_name().unwrap();
    let files = drive.join(format!("files/{}", shared.entry.space.id()));
    let mut source = shared.replica("a");
    for _ in 0..8 {
        ids.push(write_film(&mut source).1.reference.id.to_string());
    }
    drop(source);
    for id in &ids[1..] {
        fs::create_dir_all(files.join(writer).join(id)).unwrap();
    }
    shared.replica("b");
    assert!(files.join(writer).join(&ids[0]).is_file());
    let cached: usize = snapshot(&shared.path("b")).values().map(Vec::len).sum();
    assert!(cached < film().len());
}

#[test]
fn unplugged_mirror_warns_and_catches_up() {
    let shared = SharedFolder::new();
    let drive = shared.path("drive");
    let unplugged = shared.path("unplugged");
    shared.open("a").add_mirror(&drive).unwrap();
    let mut replica = shared.replica("a");
    fs::rename(&drive, &unplugged).unwrap();
    // An empty mount point remains.
    fs::create_dir(&drive).unwrap();
    // The mirror also gets a file that this device has never read.
    let (_, file) = write_film(&mut shared.replica("b"));
    write_note(&mut replica, "offline");
    replica.sync_mirrors().unwrap();
    replica.sync_mirrors().unwrap();
    let warnings = shared.take_warnings();
    assert!(
        warnings.len() == 1 && warnings[0].contains("drive"),
        "{warnings:?}"
    );
    fs::remove_dir(&drive).unwrap();

    fs::rename(&unplugged, &drive).unwrap();
    drop(replica);
    fs::remove_dir_all(shared.stored("spaces")).unwrap();
    shared.open("restorer").add_mirror(&drive).unwrap();
    shared.replica("restorer");
    let mut new = shared.replica("new");
    assert_eq!(notes(&new), ["offline"]);
    assert_eq!(read_file(&mut new, &file).unwrap(), film());
}
