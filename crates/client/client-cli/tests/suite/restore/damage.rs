//! A mirror that `verify` calls intact restores without an error, and keeps erasing what was
//! deleted.

use std::fs;
use std::path::{Path, PathBuf};

use minca_client::restore::{RestoreProblem, SkipReason};
use minca_client::{ContentId, Visibility};
use testkit::files_below;

use super::{FILES, Setup, contents, fill_space};
use crate::support::cli::{copy_tree, state_dir};
use crate::support::clients::{NOTES, note};

fn flip_a_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[100] ^= 1;
    fs::write(path, bytes).unwrap();
}

impl Setup {
    fn segments(&self, space: ContentId) -> Vec<PathBuf> {
        files_below(&self.path(&format!("mirror/{space}")))
    }

    async fn run_ok(&self, device: &str, arguments: &[&str]) -> String {
        let (output, result) = self.run(device, arguments).await;
        assert!(result.is_ok(), "{arguments:?}: {output}{result:?}");
        output
    }

    async fn recover(&self, device: &str) -> String {
        let mirror = self.path("mirror");
        self.run_ok(device, &["recover", mirror.to_str().unwrap()])
            .await
    }
}

#[tokio::test]
async fn a_repair_deletes_the_damaged_segment_and_deletions_continue() {
    let setup = Setup::new();
    let space = fill_space(&setup.mirrored_device(), 2, 1).id();
    let damaged = setup.segments(space).remove(0);
    flip_a_bit(&damaged);
    setup.run_ok("old", &["verify", "--all", "--repair"]).await;
    assert!(!damaged.exists());
    setup.run_ok("old", &["verify", "--all"]).await;
    setup.recover("new").await;
    assert!(contents(&setup.device("new")) == contents(&setup.device("old")));

    let handle = setup.device("old").space(space).unwrap();
    handle
        .delete(&handle.records(FILES).unwrap()[0].key)
        .unwrap();
    drop(handle);
    assert_eq!(files_below(&setup.path("mirror/files")), [] as [PathBuf; 0]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn another_writers_files_stay_and_are_reported() {
    let setup = Setup::new();
    let space = fill_space(&setup.mirrored_device(), 2, 1).id();
    assert!(
        !setup
            .run_ok("old", &["mirror", "list"])
            .await
            .contains("other devices")
    );
    setup.recover("new").await;
    let mirror = setup.path("mirror");
    setup
        .run_ok("new", &["mirror", "add", mirror.to_str().unwrap()])
        .await;
    let listed = setup.run_ok("new", &["mirror", "list"]).await;
    assert!(
        listed.contains("kB were written by other devices"),
        "{listed}"
    );

    let damaged = setup.segments(space).remove(0);
    flip_a_bit(&damaged);
    let (output, result) = setup.run("new", &["verify", "--all", "--repair"]).await;
    let name = damaged.file_name().unwrap().to_str().unwrap();
    assert!(result.is_err() && output.contains(name), "{output}");
    fs::remove_file(damaged).unwrap();
    setup.run_ok("new", &["verify", "--all"]).await;
    setup.recover("third").await;
}

#[test]
fn a_damaged_segment_stays_if_a_restored_database_never_had_its_versions() {
    let setup = Setup::new();
    let space = fill_space(&setup.mirrored_device(), 1, 0).id();
    let folders = [setup.path("old"), state_dir(&setup.path("old"))];
    for folder in &folders {
        copy_tree(folder, &folder.with_added_extension("backup"));
    }
    let earlier = setup.segments(space);
    let handle = setup.device("old").space(space).unwrap();
    handle.create(NOTES, note("after the backup")).unwrap();
    drop(handle);
    let mut segments = setup.segments(space).into_iter();
    let damaged = segments.find(|path| !earlier.contains(path)).unwrap();
    flip_a_bit(&damaged);

    // A restore in place keeps the lock file, and thus the store writer id.
    for folder in &folders {
        let mut files = files_below(folder);
        files.retain(|path| !path.ends_with("lock"));
        files.iter().for_each(|path| fs::remove_file(path).unwrap());
        copy_tree(&folder.with_added_extension("backup"), folder);
    }
    for text in ["first", "second"] {
        let handle = setup.device("old").space(space).unwrap();
        handle.create(NOTES, note(text)).unwrap();
    }
    assert!(damaged.exists());
}

#[tokio::test]
async fn an_unused_space_restores_and_a_used_one_must_be_present() {
    let setup = Setup::new();
    let founded = setup.mirrored_device().found("Unused", Visibility::Public);
    let space = founded.unwrap().id();
    setup.run_ok("old", &["sync"]).await;
    assert!(setup.recover("new").await.contains("newest write  none"));

    let handle = setup.device("old").space(space).unwrap();
    handle.create(NOTES, note("used")).unwrap();
    drop(handle);
    let output = setup.recover("new").await;
    let account = setup.account.did().to_string();
    assert!(output.contains("newest write  20"), "{output}");
    assert!(
        output.contains(&format!("member        {account}")),
        "{output}"
    );
    for path in setup.segments(space) {
        if path.extension().is_some() {
            fs::remove_file(path).unwrap();
        }
    }
    let (_, report) = setup.restore("third", "mirror");
    assert_eq!(report.spaces[0].problems, [RestoreProblem::MissingSpace]);
    assert!(setup.run("old", &["verify", "--all"]).await.1.is_err());
}

#[tokio::test]
async fn a_gap_that_the_device_has_too_is_named_and_a_further_one_fails() {
    let setup = Setup::new();
    let writer = setup.device("writer");
    let space = writer.found("Open", Visibility::Public).unwrap();
    let versions = ["a", "lost", "c"].map(|text| space.create(NOTES, note(text)).unwrap());
    let old = setup.mirrored_device();
    let entry = writer.folder().space(space.id()).unwrap();
    old.manual().add_space(entry).unwrap();
    let mut replica = old.manual().replica(space.id()).unwrap();
    replica.insert_own(versions[0].clone()).unwrap();
    replica.sync_mirrors().unwrap();
    let first = setup.segments(space.id()).remove(0);
    replica.insert_own(versions[2].clone()).unwrap();
    replica.sync_mirrors().unwrap();
    replica
        .insert_own(space.create(NOTES, note("d")).unwrap())
        .unwrap();
    let before_the_last = setup.segments(space.id());
    replica.sync_mirrors().unwrap();
    drop((replica, old));

    setup.run_ok("old", &["verify", "--all"]).await;
    let output = setup.recover("new").await;
    assert!(
        output.contains("versions are missing in 1 place"),
        "{output}"
    );

    let handle = setup.device("old").space(space.id()).unwrap();
    for text in ["e", "f"] {
        handle.create(NOTES, note(text)).unwrap();
        handle.sync_folder().unwrap();
    }
    drop(handle);
    let mut later = setup.segments(space.id());
    later.retain(|path| path.extension().is_some() && *path != first);
    later.retain(|path| !before_the_last.contains(path));
    later.sort();
    fs::remove_file(&later[later.len() - 2]).unwrap();
    let (_, report) = setup.restore("third", "mirror");
    assert_eq!(report.spaces[0].problems, [RestoreProblem::Gaps(2)]);
}

#[tokio::test]
async fn a_copy_with_the_new_key_but_without_its_change_restores_the_earlier_records() {
    let setup = Setup::new();
    let old = setup.mirrored_device();
    let space = fill_space(&old, 2, 0);
    let expected = contents(&old);
    old.sync().await.unwrap();
    let directory = setup.path(&format!("mirror/{}", space.id()));
    copy_tree(&directory, &setup.path("uploaded"));
    for _ in 0..2 {
        space.members().change_key().unwrap();
        old.sync().await.unwrap();
    }
    drop((space, old));
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(setup.path("uploaded"), &directory).unwrap();
    let (new, report) = setup.restore("new", "mirror");
    assert!(report.is_complete(), "{report:?}");
    assert!(contents(&new) == expected);
}

#[tokio::test]
async fn a_restore_names_the_spaces_that_it_skips() {
    let setup = Setup::new();
    let old = setup.mirrored_device();
    let left = fill_space(&old, 1, 0).id();
    old.space(left).unwrap().leave(true).await.unwrap();
    drop(old);
    let unknown = ContentId::of(b"another account's space");
    fs::create_dir(setup.path(&format!("mirror/{unknown}"))).unwrap();
    let (_, mut report) = setup.restore("new", "mirror");
    report.skipped.sort_by_key(|(id, _)| *id != left);
    let expected = [(left, SkipReason::Ended), (unknown, SkipReason::NoKey)];
    assert!(
        report.is_complete() && report.skipped == expected,
        "{report:?}"
    );
}

#[tokio::test]
async fn a_restore_names_the_files_whose_records_are_missing() {
    let setup = Setup::new();
    let space = fill_space(&setup.mirrored_device(), 1, 0).id();
    let earlier = setup.segments(space);
    let handle = setup.device("old").space(space).unwrap();
    handle.write_file(FILES, "file", &mut &[7; 10][..]).unwrap();
    drop(handle);
    for path in setup.segments(space) {
        if !earlier.contains(&path) {
            fs::remove_file(path).unwrap();
        }
    }
    let output = setup.recover("new").await;
    assert!(output.contains("1 file without a record"), "{output}");
}
