//! A host with a device that uploads and downloads files.

use std::path::PathBuf;

use clock::UnixTime;
use minca_client::advanced::connection::Connection;
use minca_client::advanced::replica::Replica;
use minca_client::files::SealedFile;
use minca_client::{Account, Space};
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use super::devices::{Initiator, new_account_with_space, now};
use super::kit::Kit;
use super::settings::WAIT;
use super::storage::files_below;

/// Deterministic file content.
pub fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at / 251 + at) as u8).collect()
}

/// A host with a connected device that uploads files.
pub struct FileFixture {
    pub kit: Kit,
    pub account: Account,
    pub space: Space,
    pub device: Replica,
    pub connection: Connection,
}

impl FileFixture {
    pub async fn start(flags: &[&str]) -> FileFixture {
        FileFixture::start_on(Kit::start_with(flags).await).await
    }

    pub async fn start_on(mut kit: Kit) -> FileFixture {
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.host_space(&space).await;
        let mut device = kit.device(&account, &space, Initiator::Device);
        let connection = kit.connect(&mut device).await;
        FileFixture {
            kit,
            account,
            space,
            device,
            connection,
        }
    }

    /// Writes a record with a file, and waits until the host has the file.
    pub async fn upload(&mut self, mut bytes: &[u8]) -> SealedFile {
        let (version, file) =
            write_file_record(&mut self.device, "app.file", "a file", &mut bytes, now());
        self.push(&version, &file).await;
        file
    }

    /// Pushes a version that references a file, and waits until the host has the file.
    pub async fn push(&mut self, version: &Version, file: &SealedFile) {
        self.kit.register_secret(file.reference.id.to_string());
        self.connection
            .push(&mut self.device, version)
            .await
            .unwrap();
        self.until_stored(file).await;
    }

    /// Reconnects the device and waits until the host has the file.
    pub async fn resume_upload(&mut self, file: &SealedFile) {
        self.connection = self.kit.connect(&mut self.device).await;
        self.until_stored(file).await;
    }

    async fn until_stored(&mut self, file: &SealedFile) {
        self.connection
            .serve_until_stored(&mut self.device, &[file.reference], WAIT, |_| {})
            .await
            .unwrap();
    }

    /// Downloads and decrypts a file on a new device.
    pub async fn download(&mut self, file: &SealedFile) -> Vec<u8> {
        let mut other = self.kit.device(&self.account, &self.space, Initiator::Host);
        let mut connection = self.kit.connect(&mut other).await;
        connection.sync_until_level(&mut other, WAIT).await.unwrap();
        let fetched = connection.fetch_file(&mut other, file.reference, None, WAIT, |_| {});
        fetched.await.unwrap();
        let mut out = Vec::new();
        let length = minca_client::files::content_length(file.reference.size);
        other
            .files_mut()
            .read_file(file, &(0..length), &mut out)
            .unwrap();
        connection.close(&mut other).await;
        out
    }

    /// The files in the bucket's folder, without their chunk lists.
    pub fn bucket_files(&self) -> Vec<PathBuf> {
        let mut files = files_below(&self.kit.bucket().join("files"));
        files.retain(|path| path.extension().is_none());
        files
    }
}

/// Creates a record with an attached file, as `SpaceHandle::write_file` does.
pub fn write_file_record(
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
