//! A data folder that any number of clients open, and helpers that inspect it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clock::UnixTime;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::OpenError;
use minca_client::files::{SealedFile, content_length};
use minca_client::{
    Account, Client, DataFolder, MemberFolder, OpenedBody, Space, SpaceHandle, SystemRandomness,
    Visibility,
};
use minca_record::hash::sha256;
use minca_record::hex;
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use parking_lot::Mutex;
use tempfile::TempDir;

/// A data folder with one account and one private space.
pub(crate) struct SharedFolder {
    temp_dir: TempDir,
    pub(crate) account: Account,
    pub(crate) entry: SpaceEntry,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl SharedFolder {
    pub(crate) fn new() -> SharedFolder {
        let account = Account::new(&mut SystemRandomness).unwrap();
        let shared = SharedFolder {
            temp_dir: tempfile::tempdir().unwrap(),
            entry: new_space(&account),
            account,
            warnings: Arc::default(),
        };
        let created = shared
            .data("creator")
            .create("Ada", shared.account.clone(), None);
        created.unwrap().add_space(&shared.entry).unwrap();
        shared
    }

    /// Returns a path next to the data folder, which is `folder`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().canonicalize().unwrap().join(name)
    }

    /// Returns a path below the account's data path, with `{id}` replaced by the space's id.
    pub(crate) fn stored(&self, path: &str) -> PathBuf {
        let path = path.replace("{id}", &self.entry.space.id().to_string());
        stores_dir(&self.path("folder")).join(path)
    }

    pub(crate) fn data(&self, client: &str) -> DataFolder {
        let warnings = Arc::clone(&self.warnings);
        let data = DataFolder::new(&self.path("folder"), &self.path(client)).unwrap();
        data.on_warning(move |message| warnings.lock().push(message.to_owned()))
    }

    /// Opens the folder with the state directory `client`.
    pub(crate) fn open(&self, client: &str) -> MemberFolder {
        let data = self.data(client);
        data.open(&data.select(None).unwrap(), self.account.clone())
            .unwrap()
    }

    pub(crate) fn handle(&self, client: &str) -> SpaceHandle {
        Client::new(self.open(client))
            .space(self.entry.space.id())
            .unwrap()
    }

    pub(crate) fn replica(&self, client: &str) -> Replica {
        let folder = self.open(client);
        folder
            .replica(&folder.space(self.entry.space.id()).unwrap())
            .unwrap()
    }

    /// Returns the paths of the space's segments.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        snapshot(&self.stored("spaces/{id}")).into_keys().collect()
    }

    pub(crate) fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }
}

pub(crate) fn new_space(account: &Account) -> SpaceEntry {
    let founder = account.did().to_string();
    let now = UnixTime::now();
    let space = Space::found(
        "Notes",
        Visibility::Private,
        &founder,
        now,
        &mut SystemRandomness,
    );
    SpaceEntry::new(space.unwrap(), Vec::new())
}

pub(crate) fn write_note(replica: &mut Replica, text: &str) -> Version {
    replica
        .create("app.note", text.into(), UnixTime::now())
        .unwrap()
}

/// Returns the sorted texts of the notes, which must all be readable.
pub(crate) fn notes(replica: &Replica) -> Vec<String> {
    let records = replica.records(Some("app.note")).into_iter();
    let texts = records.map(|record| match record.body {
        OpenedBody::Body(body) => body.as_str().unwrap().to_owned(),
        other => panic!("{other:?}"),
    });
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts
}

/// Returns the content of a file of two different chunks.
pub(crate) fn film() -> Vec<u8> {
    (0..75_000).flat_map(u32::to_le_bytes).collect()
}

pub(crate) fn write_film(replica: &mut Replica) -> (Version, SealedFile) {
    write_file_record(
        replica,
        "app.file",
        "film",
        &mut &film()[..],
        UnixTime::now(),
    )
}

/// Creates a record with an attached file, as `SpaceHandle::write_file` does.
pub(crate) fn write_file_record(
    replica: &mut Replica,
    collection: &str,
    name: &str,
    content: &mut dyn std::io::Read,
    now: UnixTime,
) -> (Version, SealedFile) {
    let file = replica.files_mut().add_file(content).unwrap();
    let body = Object::from([("name", Value::from(name)), ("file", file.to_body_json())]);
    (replica.create(collection, body.into(), now).unwrap(), file)
}

pub(crate) fn read_file(replica: &mut Replica, file: &SealedFile) -> Result<Vec<u8>, OpenError> {
    let range = 0..content_length(file.reference.size);
    let mut bytes = Vec::new();
    replica
        .files_mut()
        .read_file(file, &range, &mut bytes)
        .map(|()| bytes)
}

/// Returns the contents of all regular files below a directory.
pub(crate) fn snapshot(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let entry = entry.unwrap();
        let path = entry.path();
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            files.extend(snapshot(&path));
        } else if kind.is_file() {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

/// Writes a file and creates its directory.
pub(crate) fn plant(path: &Path, bytes: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// Writes a segment by the rules of 05 §16.3, without the client's code. Returns its path.
pub(crate) fn plant_segment(writer: &Path, counter: u64, versions: &[Vec<u8>]) -> PathBuf {
    let bytes = [br#"{"v":8,"versions":["#, &versions.join(&b',')[..], b"]}"].concat();
    let path = writer.join(format!(
        "{counter:06}-{}.seg",
        hex::encode(&sha256(&bytes)[..8])
    ));
    plant(&path, bytes);
    path
}

/// Exchanges the writes of two devices through their data folder.
pub(crate) fn exchange(one: &SpaceHandle, other: &SpaceHandle) {
    for space in [one, other, one] {
        space.sync_folder().unwrap();
    }
}

/// Replaces a directory with a [`snapshot`] of it.
pub(crate) fn restore(directory: &Path, backup: &BTreeMap<PathBuf, Vec<u8>>) {
    fs::remove_dir_all(directory).unwrap();
    backup.iter().for_each(|(path, bytes)| plant(path, bytes));
}

/// Returns the number of bytes that this thread has read so far.
#[cfg(target_os = "linux")]
pub(crate) fn bytes_read() -> usize {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Runs `damage` on a client's closed database, and makes the next start rebuild it.
pub(crate) fn force_rebuild(shared: &SharedFolder, client: &str, damage: &str) {
    let directory = shared.open(client).state_path().unwrap().join("database");
    let database = rusqlite::Connection::open(directory.join("store.sqlite")).unwrap();
    database.execute_batch(damage).unwrap();
    plant(&directory.join("damaged"), "");
}

/// Returns the directory with the only account's registry and spaces.
pub(crate) fn stores_dir(folder: &Path) -> PathBuf {
    let account = fs::read_dir(folder.join("accounts")).unwrap().next();
    account.unwrap().unwrap().path().join("stores")
}
