//! Restoring an account from a directory, and keeping the registry in a mirror current.

mod damage;
mod import;
mod own_copy;
mod registry;
mod sources;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use minca_client::files::content_length;
use minca_client::restore::{Backup, RestoreReport};
use minca_client::{
    Account, Client, ContentId, DataFolder, OpenedBody, SpaceHandle, SystemRandomness, Visibility,
};
use tempfile::TempDir;

use crate::support::cli::{folder_flags, open_folder, run_with_flags, state_dir};
use crate::support::clients::{NOTES, note};

const FILES: &str = "app.file";

/// The body and the file contents of each record, by space and key.
type Contents = BTreeMap<(ContentId, String), (OpenedBody, Vec<u8>)>;

/// An account, and a directory for its devices and mirrors.
struct Setup {
    root: TempDir,
    account: Account,
}

impl Setup {
    fn new() -> Setup {
        Setup {
            root: tempfile::tempdir().unwrap(),
            account: Account::new(&mut SystemRandomness).unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn data_folder(&self, device: &str) -> DataFolder {
        let folder = self.path(device);
        DataFolder::new(&folder, &state_dir(&folder)).unwrap()
    }

    /// Opens or creates a device.
    fn device(&self, name: &str) -> Client {
        if self.path(name).exists() {
            return Client::new(open_folder(&self.path(name)));
        }
        Client::new(
            self.data_folder(name)
                .create("Me", self.account.clone(), None)
                .unwrap(),
        )
    }

    /// Returns the device `old`, which uses the mirror `mirror`.
    fn mirrored_device(&self) -> Client {
        let client = self.device("old");
        client.folder().add_mirror(&self.path("mirror")).unwrap();
        client
    }

    fn restore(&self, device: &str, source: &str) -> (Client, RestoreReport) {
        let backup = Backup::open(self.path(source), &self.account).unwrap();
        let client = self.device(device);
        let report = client.restore(&backup).unwrap();
        (client, report)
    }

    /// Runs a command that can read the recovery code.
    async fn run(&self, device: &str, arguments: &[&str]) -> (String, anyhow::Result<()>) {
        let code = self.path("code");
        fs::write(&code, self.account.recovery_code()).unwrap();
        let [folder, state, _] = folder_flags(&self.path(device));
        let secret = format!("--passphrase-file={}", code.display());
        run_with_flags(&[folder, state, secret], arguments).await
    }
}

/// Founds a private space with notes, files of two chunks, and a key change after half of the
/// notes.
fn fill_space(client: &Client, notes: usize, files: u8) -> SpaceHandle {
    let space = client.found("Notes", Visibility::Private).unwrap();
    for number in 0..notes {
        if number == notes / 2 {
            space.members().change_key().unwrap();
        }
        space.create(NOTES, note(&number.to_string())).unwrap();
    }
    for number in 0..files {
        let content = vec![number; 300_000];
        space.write_file(FILES, "file", &mut &content[..]).unwrap();
    }
    space.sync_folder().unwrap();
    space
}

fn contents(client: &Client) -> Contents {
    let mut contents = Contents::new();
    for space in client.spaces().unwrap() {
        let space = client.space(space.id()).unwrap();
        for record in [NOTES, FILES]
            .map(|name| space.records(name).unwrap())
            .concat()
        {
            let mut bytes = Vec::new();
            for file in &record.files {
                let range = 0..content_length(file.reference.size);
                space.read_file(file, &range, &mut bytes).unwrap();
            }
            contents.insert((space.id(), record.key), (record.body, bytes));
        }
    }
    contents
}

fn read_tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = testkit::files_below(root).into_iter();
    files
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}
