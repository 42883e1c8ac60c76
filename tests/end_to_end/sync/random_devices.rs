//! Three devices use the library's API at random, with cancelled calls, crashes, restored
//! directories and a removal.
//!
//! Every write that returned `Ok` must reach all devices, unless it was replaced, its author was
//! removed, or its only copy was rolled back. `SEEDS=10..20` selects the seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use minca_client::files::content_length;
use minca_client::json::Object;
use minca_client::{
    Client, ContentId, DataFolder, Edit, HostInfo, LossCause, Record, ReduceOptions, SpaceHandle,
    Visibility,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::support::{FREE_HOSTING, Kit};

const NOTES: &str = "app.note";
const STEPS: usize = 80;

/// The founder has the first two devices.
const LAPTOP: usize = 0;
const GUEST: usize = 2;

/// A write that returned `Ok`. Its index is the `name` in its body, and the content of its file.
#[derive(Debug)]
struct Write {
    key: String,
    kind: Kind,
    /// The write that the device showed before this one.
    replaces: Option<usize>,
    may_be_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Body,
    File,
    Delete,
}

struct Device {
    directory: PathBuf,
    /// `None` during a restart.
    open: Option<(Client, SpaceHandle)>,
    /// The writes that neither a sync nor the backup is known to have.
    only_here: Vec<usize>,
}

impl Device {
    fn client(&self) -> &Client {
        &self.open.as_ref().unwrap().0
    }

    fn space(&self) -> &SpaceHandle {
        &self.open.as_ref().unwrap().1
    }

    fn start(&mut self, space: ContentId) {
        let client = Client::open_or_create(&self.directory, None).unwrap();
        let handle = client.space(space).unwrap();
        self.open = Some((client, handle));
    }

    fn back_up(&mut self) {
        self.open = None;
        replace_tree(&self.directory, &self.directory.with_extension("backup"));
        self.only_here.clear();
    }

    /// During a panic, the library saves nothing to the data folder.
    fn crash(&mut self) {
        let open = self.open.take();
        let _ = catch_unwind(AssertUnwindSafe(move || {
            let _open = open;
            resume_unwind(Box::new(()))
        }));
    }

    async fn sync(&mut self) {
        for outcome in self.space().sync().await.unwrap() {
            outcome.result.unwrap();
        }
        self.only_here.clear();
    }
}

fn replace_tree(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            replace_tree(&path, &target);
        } else {
            std::fs::copy(path, target).unwrap();
        }
    }
}

/// Returns the index of the write that a record shows, or `None` if it has no content.
fn shown_write(record: &Record) -> Option<usize> {
    record.body.as_object()?.str_member("name")?.parse().ok()
}

struct World {
    rng: StdRng,
    space: ContentId,
    devices: Vec<Device>,
    writes: Vec<Write>,
}

impl World {
    async fn new(seed: u64, root: &Path, host: &HostInfo) -> World {
        let directories = ["laptop", "phone", "guest"].map(|name| root.join(name));
        let laptop = Client::open_or_create(&directories[LAPTOP], None).unwrap();
        let notes = laptop.found("Notes", Visibility::Private).unwrap();
        Box::pin(laptop.hosts().subscribe(host)).await.unwrap();
        let invite = notes.members().invite(Some("editor")).unwrap();
        notes.until_synced().await.unwrap();
        let data = DataFolder::new(&root.join("phone/data"), &root.join("phone/state")).unwrap();
        let phone = Client::new(data.create("Me", laptop.account().clone(), None).unwrap());
        Box::pin(phone.hosts().recover(host)).await.unwrap();
        let guest = Client::open_or_create(&directories[GUEST], None).unwrap();
        guest.join(&invite.text).await.unwrap();
        let space = notes.id();
        drop((notes, laptop, phone, guest));
        let devices = directories.map(|directory| {
            let mut device = Device {
                directory,
                open: None,
                only_here: Vec::new(),
            };
            device.back_up();
            device.start(space);
            device
        });
        World {
            rng: StdRng::seed_from_u64(seed),
            space,
            devices: devices.into(),
            writes: Vec::new(),
        }
    }

    async fn step(&mut self) {
        let index = self.rng.random_range(0..self.devices.len());
        let device = &mut self.devices[index];
        match self.rng.random_range(0..20) {
            0..4 => self.create(index),
            4..9 => self.change(index),
            9..13 => device.sync().await,
            13 => {
                let patience = Duration::from_millis(self.rng.random_range(0..200));
                let _ = tokio::time::timeout(patience, device.client().sync()).await;
            }
            14 | 15 => device.client().start_syncing().unwrap(),
            16 => {
                device.crash();
                device.start(self.space);
            }
            17 => {
                device.back_up();
                device.start(self.space);
            }
            _ => {
                device.crash();
                replace_tree(
                    &device.directory.with_extension("backup"),
                    &device.directory,
                );
                for write in device.only_here.drain(..) {
                    self.writes[write].may_be_lost = true;
                }
                device.start(self.space);
                self.create(index);
            }
        }
    }

    fn create(&mut self, device: usize) {
        let space = self.devices[device].space();
        let name = self.writes.len().to_string();
        if self.rng.random_bool(0.5) {
            let (version, _) = space
                .write_file(NOTES, &name, &mut name.as_bytes())
                .unwrap();
            self.record(device, version.key(), Kind::File, None);
        } else {
            let version = space
                .create(NOTES, Object::from([("name", name)]).into())
                .unwrap();
            self.record(device, version.key(), Kind::Body, None);
        }
    }

    /// Edits or deletes a record through a handle of its own.
    fn change(&mut self, device: usize) {
        let space = self.devices[device].client().space(self.space).unwrap();
        let mut records = space.records(NOTES).unwrap();
        records.retain(|record| shown_write(record).is_some());
        records.sort_by_key(shown_write);
        let Some(record) = records.choose(&mut self.rng) else {
            return;
        };
        let (kind, result) = if self.rng.random_bool(0.2) {
            (Kind::Delete, space.delete(&record.key))
        } else {
            let mut body = record.body.as_object().unwrap().clone();
            body.insert("name", self.writes.len().to_string());
            (Kind::Body, space.edit(&record.key, Edit::new().body(body)))
        };
        match result {
            Ok(_) => self.record(device, &record.key, kind, shown_write(record)),
            // The background sync may just have delivered another change.
            Err(error) => assert_ne!(
                space.record(&record.key).unwrap().as_ref(),
                Some(record),
                "{error}"
            ),
        }
    }

    fn record(&mut self, device: usize, key: &str, kind: Kind, replaces: Option<usize>) {
        self.devices[device].only_here.push(self.writes.len());
        self.writes.push(Write {
            key: key.to_owned(),
            kind,
            replaces,
            may_be_lost: false,
        });
    }

    async fn sync_all(&mut self) {
        for _ in 0..2 {
            for device in &mut self.devices {
                device.sync().await;
            }
        }
    }

    /// Removes the guest after changes that the laptop has not seen.
    async fn remove_guest(&mut self) {
        self.sync_all().await;
        self.devices[LAPTOP].client().stop_syncing();
        let first_unseen = self.writes.len();
        for _ in 0..4 {
            self.change(GUEST);
        }
        let mut guest = self.devices.remove(GUEST);
        guest.sync().await;
        let options = ReduceOptions {
            skip_sync: self.rng.random_bool(0.7),
            ..ReduceOptions::default()
        };
        let members = self.devices[LAPTOP].space().members();
        members
            .remove(&guest.client().account().did(), options)
            .await
            .unwrap();
        for write in &mut self.writes[first_unseen..] {
            write.may_be_lost = options.skip_sync;
        }
        self.sync_all().await;
        // The devices restore their own account's content, and only offer the guest's.
        for edit in self.devices[LAPTOP].space().lost_edits().unwrap() {
            if edit.cause() == LossCause::Hidden {
                assert_eq!(edit.record().author, guest.client().account().did());
                edit.restore().unwrap();
            }
        }
        self.sync_all().await;
    }

    async fn check(&mut self) {
        self.sync_all().await;
        let mut replaced = BTreeSet::new();
        let mut by_key: BTreeMap<&str, BTreeMap<usize, &Write>> = BTreeMap::new();
        for (index, write) in self.writes.iter().enumerate() {
            by_key.entry(&write.key).or_default().insert(index, write);
            if !write.may_be_lost {
                replaced.extend(std::iter::successors(write.replaces, |earlier| {
                    self.writes[*earlier].replaces
                }));
            }
        }
        by_key.retain(|_, writes| writes.values().any(|write| !write.may_be_lost));
        assert!(!by_key.is_empty());
        let expected = self.devices[LAPTOP].space().records(NOTES).unwrap();
        for space in self.devices.iter().map(Device::space) {
            assert_eq!(space.records(NOTES).unwrap(), expected);
            for (key, writes) in &by_key {
                let has_delete = writes.values().any(|write| write.kind == Kind::Delete);
                let Some(record) = space.record(key).unwrap() else {
                    assert!(has_delete, "a record is gone: {writes:?}");
                    continue;
                };
                let is_latest = |shown| writes.contains_key(&shown) && !replaced.contains(&shown);
                assert!(
                    shown_write(&record).is_some_and(is_latest),
                    "{record:?} is outdated: {writes:?}"
                );
                // A delete frees the file, even if a concurrent edit later brings the record back.
                let (index, first) = writes.first_key_value().unwrap();
                if first.kind == Kind::File && !first.may_be_lost && !has_delete {
                    assert_eq!(
                        read_file(space, &record).await,
                        index.to_string().as_bytes()
                    );
                }
            }
        }
    }
}

async fn read_file(space: &SpaceHandle, record: &Record) -> Vec<u8> {
    let file = space
        .attached_files(record)
        .unwrap()
        .pop()
        .expect("the record has lost its file");
    space.download_file(file.reference).await.unwrap();
    let mut content = Vec::new();
    space
        .read_file(
            &file,
            &(0..content_length(file.reference.size)),
            &mut content,
        )
        .unwrap();
    content
}

fn seeds() -> Range<u64> {
    let text = std::env::var("SEEDS").unwrap_or_else(|_| "3..7".to_owned());
    let (start, end) = text.split_once("..").unwrap();
    start.parse().unwrap()..end.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_successful_write_reaches_all_devices() {
    for seed in seeds() {
        eprintln!("seed {seed}");
        let kit = Kit::start_with(FREE_HOSTING).await;
        let host = HostInfo::fetch(&kit.http_url()).await.unwrap();
        let root = tempfile::tempdir().unwrap();
        let mut world = Box::pin(World::new(seed, root.path(), &host)).await;
        for step in 0..STEPS {
            if step == STEPS * 3 / 4 {
                world.check().await;
                world.remove_guest().await;
            }
            world.step().await;
        }
        world.check().await;
    }
}
