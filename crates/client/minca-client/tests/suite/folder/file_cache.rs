//! A device keeps one copy of each file, and never drops the last one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use clock::UnixTime;
use minca_client::ClientError;
use minca_client::advanced::replica::Replica;
use minca_client::files::SealedFile;
use minca_record::files::ChunkList;

use crate::support::folders::{
    SharedFolder, film, plant, read_file, restore, snapshot, write_film,
};

/// Returns the entries of a client's file cache.
fn cache(shared: &SharedFolder, client: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = snapshot(&shared.path(client));
    files.retain(|path, _| path.parent().unwrap().ends_with("cache"));
    files
}

/// Returns the paths of the files in the data folder, without their chunk lists.
fn copies(shared: &SharedFolder) -> Vec<PathBuf> {
    let paths = snapshot(&shared.stored("spaces/files")).into_keys();
    paths.filter(|path| path.extension().is_none()).collect()
}

/// Damages the last chunk of the only copy. Like a failing disk, this leaves the copy no newer than
/// its list.
fn damage(shared: &SharedFolder) {
    let path = copies(shared).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    plant(&path, bytes);
    let list = path.with_extension("list");
    plant(&list, fs::read(&list).unwrap());
}

/// A file as a host would serve it.
struct HostedFile {
    list: ChunkList,
    chunks: [Vec<u8>; 2],
}

impl HostedFile {
    fn upload(replica: &mut Replica, file: &SealedFile) -> HostedFile {
        let files = replica.sync_mut().files_mut();
        let id = file.reference.id;
        HostedFile {
            list: files.chunk_list(&id).unwrap().unwrap(),
            chunks: [0, 1].map(|index| files.chunk(&id, index).unwrap().unwrap()),
        }
    }

    /// Returns the indexes of the chunks that the replica lacked.
    fn download(&self, replica: &mut Replica) -> Vec<u32> {
        let files = replica.sync_mut().files_mut();
        let id = self.list.id();
        files.begin(&self.list).unwrap();
        let mut downloaded = Vec::new();
        for (index, chunk) in (0..).zip(&self.chunks) {
            if !files.has_chunk(&id, index).unwrap() {
                files.put_chunk(&id, index, chunk).unwrap();
                downloaded.push(index);
            }
        }
        downloaded
    }
}

#[test]
fn a_pushed_file_leaves_the_cache_and_reading_does_not_bring_it_back() {
    let shared = SharedFolder::new();
    let (_, file) = write_film(&mut shared.replica("a"));
    for client in ["a", "b"] {
        let mut replica = shared.replica(client);
        let files = replica.sync_mut().files_mut();
        assert!(files.ensure_local(&file.reference.id).unwrap());
        assert!(files.has_chunk(&file.reference.id, 1).unwrap());
        assert_eq!(read_file(&mut replica, &file).unwrap(), film());
        assert!(cache(&shared, client).is_empty());
    }
    assert_eq!(copies(&shared).len(), 1);
}

/// Returns the path of the only file in a client's cache.
fn cached_file(shared: &SharedFolder, client: &str) -> PathBuf {
    let mut paths = cache(shared, client).into_keys();
    paths.find(|path| path.extension().is_none()).unwrap()
}

#[test]
fn a_new_file_moves_to_the_folder_without_being_written_again() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    let (_, file) = write_film(&mut replica);
    let cached = fs::File::open(cached_file(&shared, "a")).unwrap();
    replica.sync_mirrors().unwrap();

    let path = copies(&shared).remove(0);
    let copy = path.metadata().unwrap();
    assert_eq!(copy.ino(), cached.metadata().unwrap().ino());
    assert_eq!(copy.nlink(), 1);
    assert_eq!(copy.mode() & 0o777, 0o600);
    // A copy that is newer than its list would be read in full at each check.
    let list = path.with_extension("list").metadata().unwrap();
    assert!((copy.ctime(), copy.ctime_nsec()) <= (list.ctime(), list.ctime_nsec()));
    assert_eq!(read_file(&mut shared.replica("b"), &file).unwrap(), film());
}

#[test]
fn a_move_that_a_crash_interrupts_after_the_link_is_completed() {
    for has_list in [false, true] {
        let shared = SharedFolder::new();
        let mut replica = shared.replica("a");
        let (_, file) = write_film(&mut replica);
        let cached = cached_file(&shared, "a");
        let cached_list = fs::read(cached.with_extension("list")).unwrap();
        drop(replica);
        let copy = copies(&shared).remove(0);
        fs::hard_link(&copy, &cached).unwrap();
        plant(&cached.with_extension("list"), cached_list);
        if !has_list {
            fs::remove_file(copy.with_extension("list")).unwrap();
        }

        shared.replica("a");
        assert!(cache(&shared, "a").is_empty());
        assert_eq!(read_file(&mut shared.replica("b"), &file).unwrap(), film());
    }
}

#[test]
fn a_file_that_was_damaged_in_the_cache_does_not_reach_the_folder() {
    let shared = SharedFolder::new();
    let obstacle = shared.stored("spaces/files");
    let mut replica = shared.replica("a");
    plant(&obstacle, "");
    write_film(&mut replica);
    drop(replica);
    fs::remove_file(obstacle).unwrap();
    let cached = cached_file(&shared, "a");
    let mut bytes = fs::read(&cached).unwrap();
    bytes[0] ^= 1;
    plant(&cached, bytes);

    shared.replica("a");
    assert!(copies(&shared).is_empty());
}

#[test]
fn a_file_stays_cached_while_the_folder_cannot_be_written() {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("a");
    let obstacle = shared.stored("spaces/files");
    plant(&obstacle, "");
    let (_, file) = write_film(&mut replica);
    assert!(replica.sync_mirrors().is_err());
    assert_eq!(read_file(&mut replica, &file).unwrap(), film());

    fs::remove_file(obstacle).unwrap();
    replica.sync_mirrors().unwrap();
    assert!(cache(&shared, "a").is_empty());
    assert_eq!(read_file(&mut replica, &file).unwrap(), film());
}

#[test]
fn a_file_that_a_crash_left_in_the_cache_is_dropped_only_for_an_intact_own_copy() {
    for own_copy in ["intact", "damaged", "under another writer id"] {
        let shared = SharedFolder::new();
        let mut replica = shared.replica("a");
        let (_, file) = write_film(&mut replica);
        let cached = cache(&shared, "a");
        assert_eq!(cached.len(), 2);
        drop(replica);
        for (path, bytes) in cached {
            plant(&path, bytes);
        }
        let copy = copies(&shared).remove(0);
        let other_writer = shared.stored("spaces/files/{id}/0");
        fs::create_dir(&other_writer).unwrap();
        match own_copy {
            "intact" => {}
            "damaged" => damage(&shared),
            _ => fs::rename(copy.parent().unwrap(), &other_writer).unwrap(),
        }
        let leftover = copy.with_extension("tmp");
        plant(&leftover, "");

        let mut replica = shared.replica("a");
        fs::remove_dir_all(other_writer).unwrap();
        assert!(cache(&shared, "a").is_empty(), "{own_copy}");
        assert!(!leftover.exists(), "{own_copy}");
        assert!(read_file(&mut replica, &file).is_ok(), "{own_copy}");
    }
}

#[test]
fn a_damaged_or_deleted_copy_counts_as_absent_until_a_download_replaces_it() {
    let shared = SharedFolder::new();
    let (_, file) = write_film(&mut shared.replica("a"));
    let hosted = HostedFile::upload(&mut shared.replica("a"), &file);
    let repair = || {
        assert!(read_file(&mut shared.replica("a"), &file).is_err());
        let mut replica = shared.replica("a");
        assert_eq!(replica.files().absent_files(), [file.reference]);
        let downloaded = hosted.download(&mut replica);
        replica.sync_mirrors().unwrap();
        assert!(cache(&shared, "a").is_empty());
        assert_eq!(replica.files().absent_files(), []);
        assert_eq!(read_file(&mut replica, &file).unwrap(), film());
        downloaded
    };
    damage(&shared);
    assert_eq!(repair(), [1]);
    fs::remove_file(&copies(&shared)[0]).unwrap();
    assert_eq!(repair(), [0, 1]);
}

#[test]
fn a_copy_that_becomes_readable_again_counts_again() {
    let shared = SharedFolder::new();
    let (_, file) = write_film(&mut shared.replica("a"));
    let intact = snapshot(&shared.stored("spaces/files"));
    damage(&shared);
    assert!(read_file(&mut shared.replica("a"), &file).is_err());
    for (path, bytes) in intact {
        plant(&path, bytes);
    }
    assert_eq!(shared.replica("a").files().absent_files(), []);
    assert!(cache(&shared, "a").is_empty());
}

#[test]
fn a_read_repairs_the_folder_from_an_extra_mirror() {
    let shared = SharedFolder::new();
    shared.open("a").add_mirror(&shared.path("drive")).unwrap();
    let mut replica = shared.replica("a");
    let (_, file) = write_film(&mut replica);
    replica.sync_mirrors().unwrap();
    damage(&shared);
    assert_eq!(read_file(&mut replica, &file).unwrap(), film());
    replica.sync_mirrors().unwrap();
    assert_eq!(read_file(&mut shared.replica("b"), &file).unwrap(), film());
}

#[test]
fn discarding_a_space_keeps_the_files_of_other_clients() {
    let shared = SharedFolder::new();
    let id = shared.entry.space.id();
    write_film(&mut shared.replica("a"));
    let (_, file) = write_film(&mut shared.replica("b"));
    shared.open("a").discard_contents(id).unwrap();
    assert_eq!(copies(&shared).len(), 1);
    assert_eq!(read_file(&mut shared.replica("b"), &file).unwrap(), film());
    shared.open("b").discard_contents(id).unwrap();
    assert!(!shared.stored("spaces/files/{id}").exists());
}

#[test]
fn a_deletion_reaches_a_folder_and_a_mirror_that_were_unavailable() {
    let shared = SharedFolder::new();
    let drive = shared.path("drive");
    let segments = shared.stored("spaces/{id}");
    shared.open("a").add_mirror(&drive).unwrap();
    let (record, _) = write_film(&mut shared.replica("a"));
    fs::rename(&drive, shared.path("unplugged")).unwrap();
    fs::remove_dir_all(&segments).unwrap();
    plant(&segments, "an obstacle");
    shared
        .replica("a")
        .delete(record.key(), UnixTime::now())
        .unwrap();
    assert_eq!(copies(&shared).len(), 1);

    fs::remove_file(segments).unwrap();
    shared.replica("a");
    assert!(copies(&shared).is_empty());
    fs::rename(shared.path("unplugged"), &drive).unwrap();
    assert_eq!(snapshot(&drive.join("files")).len(), 2);
    shared.replica("a");
    assert!(snapshot(&drive.join("files")).is_empty());
}

#[cfg(target_os = "linux")]
#[test]
fn opening_writing_reading_and_deleting_touch_no_other_file() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

    let shared = SharedFolder::new();
    let (_, other) = write_film(&mut shared.replica("a"));
    let other = other.reference.id.to_string();
    let watcher = inotify::init(CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(
        &watcher,
        copies(&shared)[0].parent().unwrap(),
        WatchFlags::ACCESS,
    )
    .unwrap();

    let mut replica = shared.replica("a");
    let (record, file) = write_film(&mut replica);
    replica.sync_mirrors().unwrap();
    read_file(&mut shared.replica("b"), &file).unwrap();
    replica.delete(record.key(), UnixTime::now()).unwrap();
    drop(replica);

    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(&watcher, &mut buffer);
    let mut reads = 0;
    while let Ok(event) = events.next() {
        let name = event.file_name().expect("the directory was listed");
        assert!(!name.to_str().unwrap().starts_with(&other));
        reads += 1;
    }
    assert!(reads > 0);
    assert_eq!(copies(&shared).len(), 1);
}

/// Restores a backup during which a new file moved to the data folder, and loads that file.
async fn load_after_backup(first: &str, second: &str) -> Result<Vec<u8>, ClientError> {
    let shared = SharedFolder::new();
    let mut replica = shared.replica("state");
    let (_, file) = write_film(&mut replica);
    let mut backup = snapshot(&shared.path(first));
    replica.sync_mirrors().unwrap();
    backup.extend(snapshot(&shared.path(second)));
    drop(replica);
    restore(&shared.path(""), &backup);
    shared.handle("state").load_file(&file).await
}

#[tokio::test]
async fn a_backup_that_copies_the_state_first_has_a_moving_file() {
    assert_eq!(load_after_backup("state", "folder").await.unwrap(), film());
}

#[tokio::test]
async fn a_file_that_a_backup_missed_is_reported_as_lost() {
    let error = load_after_backup("folder", "state").await.unwrap_err();
    assert!(error.to_string().contains("no longer has"), "{error}");
}
