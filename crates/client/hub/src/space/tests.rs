//! Stores on in-memory replicas that exchange versions and packs directly.

mod times;
mod verdicts;

use std::assert_matches;
use std::fs;
use std::io::{self, Read};

use hub_core::{Checkpoint, Draft, Kind, MAX_COUNTER_GAP, ROOT, RefMove};
use minca_client::advanced::replica::cutoff;
use minca_client::advanced::storage::files::DiskFileStore;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::Effect;
use minca_client::{Account, Grant, Role, Space, SystemRandomness, Visibility, Write, access};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::files::{FileRef, file_refs};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::version::Version;
use miniz_oxide::deflate::compress_to_vec;
use tempfile::TempDir;

use super::format::{COLLECTION, CompactOp, Manifest, Record, encode};
use super::pack::{Block, MAX_BLOCK_SIZE};
use super::write::{Limits, to_write};
use super::*;

const SMALL: Limits = Limits {
    pack_size: 4096,
    record_size: 1024,
};

/// The effect of a refresh on the folder's latest version.
#[derive(Debug, Default, PartialEq)]
struct HeadChanges {
    head_changed: bool,
    /// Whether that version has lost operations.
    head_shrank: bool,
}

fn now() -> UnixTime {
    UnixTime::now()
}

fn account(number: u8) -> Account {
    Account::from_seed([number; 16])
}

/// Returns incompressible bytes.
fn noise(seed: u8, length: usize) -> Vec<u8> {
    let block = |index: usize| *BlobId::of(format!("{seed} {index}").as_bytes()).as_bytes();
    (0..).flat_map(block).take(length).collect()
}

struct Peer {
    replica: Replica,
    store: Store,
    directory: TempDir,
}

impl Peer {
    fn new(replica: Replica) -> Peer {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().join("snapshot"), &replica, &[]).unwrap();
        Peer {
            replica,
            store,
            directory,
        }
    }

    /// Returns devices of the accounts 1, 2, …. The first is the founder and the others are
    /// editors.
    fn group<const N: usize>() -> [Peer; N] {
        let founder = account(1).did().to_string();
        let randomness = &mut SystemRandomness;
        let space = Space::found("hub", Visibility::Private, &founder, now(), randomness).unwrap();
        let mut peers: [Peer; N] = std::array::from_fn(|index| {
            Peer::new(Replica::in_memory(&space, &account(index as u8 + 1)).unwrap())
        });
        let (founder, editors) = peers.split_first_mut().unwrap();
        for editor in editors.iter() {
            founder.write(access::assign(&editor.account(), "editor"));
        }
        editors.iter_mut().for_each(|editor| {
            editor.pull(founder);
        });
        peers
    }

    /// Returns a new device of the same account, with the access changes only.
    fn new_device(&self) -> Peer {
        let account = self.replica.device().account();
        let mut peer = Peer::new(Replica::in_memory(self.replica.space(), account).unwrap());
        for version in self.replica.store().versions_in("sys.assign") {
            peer.receive(&version);
        }
        peer
    }

    fn account(&self) -> String {
        self.replica.device().account().did().to_string()
    }

    fn write(&mut self, write: Write) -> Version {
        self.replica.write(write, now()).unwrap()
    }

    fn receive(&mut self, version: &Version) {
        // Any replica can encode the push, including the receiver.
        let peer = account(99).did();
        self.replica.on_connected(peer);
        for effect in self.replica.push(version) {
            if let Effect::Send { payload, .. } = effect {
                let message = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
                self.replica.on_message(peer, message).unwrap();
            }
        }
    }

    fn pull_versions(&mut self, from: &Peer) -> HeadChanges {
        for version in from.replica.store().versions() {
            self.receive(&version);
        }
        self.refresh()
    }

    fn copy_pack(&mut self, from: &mut Peer, pack: &FileRef) {
        let source = from.replica.sync_mut().files_mut();
        let chunks = (0..).map_while(|index| source.chunk(&pack.id, index).unwrap());
        let target = self.replica.sync_mut().files_mut();
        target.adder()(&mut chunks.map(Ok)).unwrap();
    }

    /// Copies the packs that `from` would upload to a host.
    fn pull_packs(&mut self, from: &mut Peer) {
        for pack in from.replica.files().unconfirmed_files(&account(99).did()) {
            self.copy_pack(from, &pack);
        }
    }

    fn pull(&mut self, from: &mut Peer) -> HeadChanges {
        self.pull_packs(from);
        self.pull_versions(from)
    }

    fn refresh(&mut self) -> HeadChanges {
        let previous = self.store.head().clone();
        self.store.refresh(&self.replica).unwrap();
        let is_kept =
            |op: &hub_core::OpId| self.store.batch(op.replica).is_some_and(Batch::is_in_head);
        HeadChanges {
            head_changed: previous != *self.store.head(),
            head_shrank: !previous.iter().all(is_kept),
        }
    }

    fn save(&mut self) {
        self.store.unsaved_work = u64::MAX;
        assert!(self.store.save_snapshot().unwrap());
    }

    fn reopen(&mut self) {
        self.reopen_retaining(&[]);
    }

    fn reopen_retaining(&mut self, ops: &[OpId]) {
        let path = self.directory.path().join("snapshot");
        self.store = Store::open(path, &self.replica, ops).unwrap();
    }

    /// Creates files on head.
    fn record(&mut self, files: &[(&str, &[u8])]) -> Vec<Version> {
        self.record_on(&self.store.head().clone(), files)
    }

    fn record_on(&mut self, base: &Frontier, files: &[(&str, &[u8])]) -> Vec<Version> {
        let Peer { replica, store, .. } = self;
        let mut batch = store.begin(replica, base).unwrap();
        let tree = store.history().tree(base).unwrap();
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        for &(name, mut content) in files {
            let size = content.len() as u64;
            let blob = store
                .add_blob(replica, &mut batch, &mut content, size)
                .unwrap();
            let node = draft.create(ROOT, name, Kind::File).unwrap();
            draft.set_content(node, blob).unwrap();
        }
        let sealed = store.seal(replica, batch, draft.finish()).unwrap();
        let replica_id = sealed.replica_id();
        let versions = store.commit(replica, sealed, now()).unwrap();
        assert!(store.batch(replica_id).is_some());
        versions
    }

    /// Returns the files of head.
    fn files(&mut self) -> BTreeMap<String, Vec<u8>> {
        let history = self.store.history();
        let tree = history.tree(self.store.head()).unwrap();
        let mut reader = self.store.reader(&mut self.replica);
        let mut files = BTreeMap::new();
        for op in history.closure(self.store.head()).unwrap() {
            if let hub_core::Payload::SetContent { node, blob, .. } = &op.payload {
                let mut content = Vec::new();
                let size = reader.read(blob, &mut content).unwrap();
                assert_eq!(self.store.blob_size(blob), Some(size));
                files.insert(tree.node(*node).unwrap().name.to_owned(), content);
            }
        }
        files
    }

    fn names(&mut self) -> Vec<String> {
        self.files().into_keys().collect()
    }

    fn defects(&self) -> BTreeMap<RecordId, Defect> {
        self.store.state.excluded.clone()
    }

    fn missing(&self) -> Vec<MissingInput> {
        let waiting = self.store.waiting();
        waiting.iter().map(|waiting| waiting.missing).collect()
    }

    /// Returns the number of head's contents that this device must download.
    fn missing_blobs(&mut self) -> usize {
        let tree = self.store.history().tree(self.store.head()).unwrap();
        let blobs = tree.nodes().map(|node| node.blob);
        self.store
            .missing_blobs(&mut self.replica, blobs)
            .unwrap()
            .len()
    }

    fn read(&mut self, content: &[u8]) -> Result<u64, SpaceError> {
        self.store
            .reader(&mut self.replica)
            .read(&BlobId::of(content), &mut io::sink())
    }

    fn add_pack(&mut self, mut content: &[u8]) -> PackFile {
        PackFile::new(&self.replica.files_mut().add_file(&mut content).unwrap())
    }

    /// Returns everything that must not depend on the order of arrival or on the snapshot.
    fn summary(&mut self) -> impl PartialEq + std::fmt::Debug + use<> {
        let files = self.files();
        let store = &self.store;
        let batches: Vec<_> = store
            .batches()
            .map(|batch| (batch.id(), batch.is_standing(), batch.is_in_head()))
            .collect();
        let frontiers = (store.head().clone(), store.history().frontier());
        let reports = (store.warnings(), store.waiting());
        (files, batches, frontiers, store.labels().clone(), reports)
    }

    /// Writes a record without checking it.
    fn forge(&mut self, salt: u8, manifest: &Manifest, inline: &[u8]) -> Version {
        let write = to_write(&last_record(salt, manifest, inline), &manifest.packs);
        self.write(write.unwrap())
    }
}

fn last_record(salt: u8, manifest: &Manifest, inline: &[u8]) -> Record {
    Record {
        salt: [salt; 16],
        parts: Some(Vec::new()),
        data: encode(manifest).unwrap(),
        inline: inline.to_vec(),
    }
}

/// Returns a valid manifest that creates a directory in the empty version.
fn mkdir(name: &str) -> Manifest {
    Manifest {
        first_counter: 1,
        replicas: vec![ROOT.replica],
        ops: vec![CompactOp::Create(Kind::Directory, (0, 0), name.into())],
        ..Manifest::default()
    }
}

fn block(offset: u32, stored_length: usize, length: usize) -> Block {
    Block {
        pack: 0,
        offset,
        stored_length: stored_length as u32,
        length: length as u32,
        fingerprint: 0,
    }
}

fn with_blob(content: &[u8], blocks: Vec<Block>) -> Manifest {
    Manifest {
        blobs: vec![(BlobId::of(content), blocks)],
        ..mkdir("d")
    }
}

fn checkpoint(frontier: &Frontier) -> Checkpoint {
    Checkpoint {
        message: "release".into(),
        frontier: frontier.clone(),
        author: ReplicaId::ZERO,
        note: None,
    }
}

fn file_count(versions: &[Version]) -> usize {
    let files = versions.iter().map(file_refs);
    files.flatten().count()
}

#[test]
fn a_batch_beyond_every_limit_applies_only_when_complete() {
    let [mut a, mut b] = Peer::group();
    a.store.limits = SMALL;
    let mut files: BTreeMap<String, Vec<u8>> = (0..100)
        .map(|number| (format!("file {number}"), noise(number, number.into())))
        .collect();
    files.extend((200..240).map(|seed| (format!("pack {seed}"), noise(seed, SMALL.pack_size))));
    files.insert("text".into(), b"line\n".repeat(5000));
    let list: Vec<_> = files.iter().map(|(n, c)| (&**n, &c[..])).collect();
    let versions = a.record(&list);
    assert!(versions.len() > 3 && file_count(&versions) > 40);
    assert_eq!(a.files(), files);

    // This is also the state after a crash before the last record.
    let (last, parts) = versions.split_last().unwrap();
    parts[1..].iter().for_each(|part| b.receive(part));
    assert_eq!(b.refresh(), HeadChanges::default());
    assert_eq!((b.missing(), b.store.warnings()), (vec![], vec![]));
    b.receive(last);
    b.refresh();
    assert_eq!(b.missing(), [MissingInput::Part]);
    b.receive(&parts[0]);
    assert!(b.refresh().head_changed);
    assert_eq!(
        b.missing_blobs(),
        files.len() - 1 - usize::from(b.read(&files["text"]).is_ok())
    );
    assert_matches!(b.read(&files["pack 200"]), Err(SpaceError::NotDownloaded));
    b.pull_packs(&mut a);
    assert_eq!(b.missing_blobs(), 0);
    assert_eq!(b.summary(), a.summary());
    assert_eq!(b.store.history().ops(), a.store.history().ops());
    assert_eq!(b.store.batches().next().unwrap().author(), a.account());
}

#[test]
#[ignore = "slow: ./test core"]
fn records_of_the_default_size_fit_in_a_version() {
    let [mut a, mut b] = Peer::group();
    let name = "n".repeat(2 * Limits::default().record_size - 4000);
    let small = noise(1, 2000);
    let large = noise(2, 300_000).repeat(4);
    assert_eq!(a.record(&[(&name, &small)]).len(), 2);
    a.record(&[("large", &large)]);
    b.pull(&mut a);
    assert!(b.files() == BTreeMap::from([(name, small), ("large".into(), large)]));
}

#[test]
fn content_is_inlined_compressed_and_deduplicated() {
    let [mut a, mut b] = Peer::group();
    let text = b"line\n".repeat(2000);
    let random = noise(1, 50_000);
    assert_eq!(file_count(&a.record(&[("4 KiB", &noise(2, 4096))])), 1);
    assert_eq!(file_count(&a.record(&[("text", &text), ("empty", b"")])), 0);
    let first = a.record(&[("one", &random), ("two", &random)]);
    let packs = file_refs(&first[0]);
    assert_matches!(packs[..], [pack] if pack.size < 51_000);
    let copies = a.record_on(&Frontier::default(), &[("3", &random), ("4", &text)]);
    assert_eq!(file_refs(&copies[0]), packs);

    // The copies need none of the earlier batches.
    b.receive(&copies[0]);
    b.pull_packs(&mut a);
    b.refresh();
    assert!(b.files() == BTreeMap::from([("3".into(), random), ("4".into(), text)]));
}

#[test]
fn a_duplicate_or_unreadable_large_blob_leaves_the_batch_intact() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::Other.into())
        }
    }
    let [mut a, mut b] = Peer::group();
    a.store.limits = SMALL;
    let large = noise(1, 110_000).repeat(20);
    a.record(&[("1", &large), ("2", b"x"), ("3", &large), ("4", b"y")]);
    let mut batch = a.store.begin(&mut a.replica, a.store.head()).unwrap();
    let mut content = large.as_slice().chain(Broken);
    let result = a
        .store
        .add_blob(&mut a.replica, &mut batch, &mut content, 3 << 20);
    assert_matches!(result, Err(SpaceError::Io(_)));
    b.pull(&mut a);
    let contents: Vec<_> = b.files().into_values().collect();
    assert!(contents == [&large[..], b"x", &large, b"y"]);
}

#[test]
fn the_state_does_not_depend_on_the_order_of_arrival() {
    let [mut a, mut b] = Peer::group();
    b.store.limits = SMALL;
    let mut versions = a.record(&[("a", &noise(1, 40_000))]);
    b.pull(&mut a);
    versions.extend(b.record(&[(&"b".repeat(1500), b"b")]));
    versions.extend(a.record(&[("c", b"c")]));
    let head = b.store.head().clone();
    let published = b.store.publish_ref(&mut b.replica, "r", Some(&head));
    versions.extend(published.unwrap());
    // Reusing a salt displaces no batch, and repeating a batch adds no ops.
    let twins = ["x", "y", "y"].map(|name| b.forge(1, &mkdir(name), b""));
    b.refresh();
    let dependents = [0, 1, 2].map(|index| {
        let twin = &b.store.state.batches[&twins[index].id().into()];
        let manifest = Manifest {
            deps: vec![twin.id()],
            base: twin.frontier(),
            first_counter: 2,
            ..mkdir("z")
        };
        b.forge(2 + index as u8, &manifest, b"")
    });
    versions.extend(twins.iter().chain(&dependents).cloned());
    a.pull(&mut b);
    assert_eq!(a.defects(), [].into());
    assert_eq!((a.store.head().len(), a.store.batches().count()), (5, 8));

    for round in 0..8 {
        match round % 2 {
            0 => versions.sort_by_key(|v| BlobId::of(format!("{round}{}", v.id()).as_bytes())),
            _ => versions.reverse(),
        }
        let mut c = a.new_device();
        for (index, version) in versions.iter().enumerate() {
            c.receive(version);
            if index == round {
                c.pull_packs(&mut a);
            }
            c.refresh();
            if index % 3 == round % 3 {
                c.save();
                c.reopen();
            }
        }
        assert_eq!(c.summary(), a.summary());
    }
}

#[test]
fn removal_shrinks_head_except_for_dependencies_whose_packs_are_adopted() {
    let [mut founder, mut removed, mut editor] = Peer::group();
    removed.record(&[("used", &noise(1, 40_000))]);
    editor.pull(&mut removed);
    editor.record(&[("dependent", b"d")]);
    removed.record(&[("unused", b"u")]);
    editor.pull(&mut removed);
    assert_eq!(editor.names(), ["dependent", "unused", "used"]);
    assert_eq!(editor.store.adopt(&mut editor.replica).unwrap(), []);

    founder.write(access::remove(&removed.account(), Object::new()));
    assert!(editor.pull(&mut founder).head_shrank);
    assert_eq!(editor.names(), ["dependent", "used"]);
    assert_eq!(editor.store.batches().count(), 3);
    let author = removed.account();
    let batches = 1;
    let warnings = [Warning::Withdrawn { author, batches }];
    assert_eq!(editor.store.warnings(), warnings);

    founder.pull(&mut editor);
    assert_eq!(founder.missing_blobs(), 1);
    let mut adopt = || editor.store.adopt(&mut editor.replica).unwrap();
    assert_eq!((adopt().len(), adopt().len()), (1, 0));
    founder.pull(&mut editor);
    editor.reopen();
    assert_eq!(founder.summary(), editor.summary());

    removed.pull(&mut founder);
    let plan = removed.store.rescue_plan(&removed.replica);
    assert_matches!(plan.batches[..], [(_, 2, WithdrawalCause::Removal)]);
    assert!(removed.store.rescue(&mut removed.replica, &plan).is_err());
}

#[test]
fn a_damaged_local_pack_is_fetched_again_without_blaming_its_author() {
    let [mut a, mut b] = Peer::group();
    let directory = b.directory.path().join("files");
    let files = DiskFileStore::open(directory.clone()).unwrap();
    b.replica.sync_mut().set_file_store(Box::new(files));
    let packs = file_refs(&a.record(&[("a", &noise(1, 40_000))])[0]);
    let damage = || {
        let path = directory.join(packs[0].id.to_string());
        fs::write(path, noise(2, packs[0].size as usize)).unwrap();
    };
    b.pull(&mut a);
    damage();
    assert_matches!(b.read(&noise(1, 40_000)), Err(SpaceError::DamagedPack(_)));
    assert_eq!((b.store.warnings(), b.missing_blobs()), (vec![], 1));
    b.pull(&mut a);
    assert!(b.summary() == a.summary() && b.missing_blobs() == 0);
}

#[test]
fn a_damaged_pack_that_no_host_has_confirmed_is_kept() {
    let [mut a] = Peer::group();
    let directory = a.directory.path().join("files");
    let files = DiskFileStore::open(directory.clone()).unwrap();
    a.replica.sync_mut().set_file_store(Box::new(files));
    let content = noise(1, 4000);
    let pack = file_refs(&a.record(&[("a", &content)])[0])[0];
    let path = directory.join(pack.id.to_string());
    fs::write(&path, noise(2, pack.size as usize)).unwrap();
    let result = a
        .store
        .reader(&mut a.replica)
        .read(&BlobId::of(&content), &mut io::sink());
    assert!(matches!(result, Err(SpaceError::DamagedPack(_))) && path.exists());
}

#[test]
fn a_withdrawn_batch_is_loaded_only_while_it_is_needed() {
    let [mut founder, mut removed, mut editor] = Peer::group();
    removed.record(&[("first", &noise(1, 4000))]);
    removed.record(&[("second", b"2")]);
    let base = removed.store.head().clone();
    editor.pull(&mut removed);
    editor.save();
    founder.pull_versions(&removed);
    assert_eq!(founder.missing_blobs(), 1);
    founder.write(access::remove(&removed.account(), Object::new()));
    founder.refresh();
    assert_eq!(founder.missing_blobs(), 0);
    founder.pull(&mut removed);
    founder.reopen();
    assert!(founder.store.history().ops().is_empty());

    // The snapshot has the batches at first, and lacks them later.
    editor.pull(&mut founder);
    for _ in 0..2 {
        editor.reopen_retaining(&base);
        assert!(editor.store.history().has_version(&base) && editor.store.head().is_empty());
        assert_eq!(editor.store.warnings(), founder.store.warnings());
        editor.save();
        editor.reopen();
        assert_eq!(editor.summary(), founder.summary());
        assert!(editor.store.save_snapshot().unwrap());
    }

    editor.reopen_retaining(&base);
    editor.record_on(&base, &[("third", b"3")]);
    founder.pull(&mut editor);
    assert_eq!(founder.names(), ["first", "second", "third"]);
}

#[test]
fn a_published_label_keeps_its_withdrawn_target_in_head() {
    for is_ref in [true, false] {
        let [mut founder, mut removed, mut editor] = Peer::group();
        removed.record(&[("a", &noise(1, 4000))]);
        editor.pull(&mut removed);
        let Peer { store, replica, .. } = &mut editor;
        let target = store.head().clone();
        let published = if is_ref {
            store.publish_ref(replica, "release", Some(&target))
        } else {
            store.publish_checkpoint(replica, &checkpoint(&target))
        };
        published.unwrap();
        founder.write(access::remove(&removed.account(), Object::new()));
        editor.pull(&mut founder);
        editor.reopen();
        assert_eq!(*editor.store.head(), target);
        let adopted = editor.store.adopt(&mut editor.replica).unwrap();
        assert_eq!(file_count(&adopted), 1);
    }
}

#[test]
fn a_false_location_is_never_read_and_never_replaces_a_content() {
    let [mut honest, mut hostile, mut third] = Peer::group();
    let pack = hostile.add_pack(b"else");
    let zeros = vec![0; MAX_BLOCK_SIZE + 1];
    let mut wrong_key = encode(&hostile.add_pack(b"kept")).unwrap();
    *wrong_key.last_mut().unwrap() ^= 1;
    let in_pack = |pack, content| Manifest {
        packs: vec![pack],
        ..with_blob(content, vec![block(0, 4, 4)])
    };
    let bomb = compress_to_vec(&zeros, 6);
    let claims: [(&[u8], Manifest, &[u8]); 5] = [
        (b"lies", with_blob(b"lies", vec![block(0, 4, 4)]), b"data"),
        (b"data", with_blob(b"data", vec![block(0, 4, 5)]), b"data"),
        (b"true", in_pack(pack, b"true"), b""),
        (
            b"kept",
            in_pack(format::decode(&wrong_key).unwrap(), b"kept"),
            b"",
        ),
        (
            &zeros,
            with_blob(&zeros, vec![block(0, bomb.len(), MAX_BLOCK_SIZE)]),
            &bomb,
        ),
    ];
    for (content, manifest, inline) in &claims {
        hostile.forge(0, manifest, inline);
        honest.pull(&mut hostile);
        assert_matches!(honest.read(content), Err(SpaceError::InvalidBlob));
        honest.record(&[("genuine", content)]);
        // The genuine location is used whether it arrives before or after a false one.
        third.pull(&mut honest);
        hostile.forge(1, &with_blob(content, vec![block(1, 2, 2)]), b"fake");
        third.pull(&mut hostile);
        assert_eq!(third.read(content).unwrap(), content.len() as u64);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_edit_of_a_large_content_stores_only_the_blocks_around_it() {
    let [mut a, mut b] = Peer::group();
    let old = noise(1, 3 << 20);
    let packs = file_refs(&a.record(&[("old", &old)])[0]);
    b.pull(&mut a);
    let new = [&old[..1 << 20], b"inserted", &old[1 << 20..]].concat();
    let mut added = file_refs(&b.record(&[("new", &new)])[0]);
    added.retain(|pack| !packs.contains(pack));
    assert_matches!(added[..], [pack] if pack.size < 5 * MAX_BLOCK_SIZE as u64);
    a.pull(&mut b);
    assert!(a.files()["new"] == new);

    let [mut other] = Peer::group();
    other.record(&[("old", &old)]);
    let sizes = |peer: &Peer| {
        let mut locations = peer.store.state.index.locations(&BlobId::of(&old));
        locations
            .next()
            .unwrap()
            .iter()
            .map(|block| block.length)
            .collect::<Vec<_>>()
    };
    assert_ne!(
        sizes(&a),
        sizes(&other),
        "each space has its own boundaries"
    );
}

#[test]
fn a_record_waits_for_its_key() {
    let [mut founder, mut editor] = Peer::group();
    editor
        .replica
        .key_writer()
        .publish_member_key(now())
        .unwrap();
    founder.pull(&mut editor);
    founder.replica.key_writer().change_key(now()).unwrap();
    founder.record(&[("a", b"a")]);
    founder.replica.key_writer().share_key(now()).unwrap();
    for version in founder.replica.store().versions() {
        if version.collection() != minca_access::BOXES {
            editor.receive(&version);
        }
    }
    editor.refresh();
    assert_eq!(editor.missing(), [MissingInput::Key]);
    editor.pull(&mut founder);
    assert_eq!(editor.summary(), founder.summary());
}

#[test]
fn a_copied_device_rescues_both_branches_and_their_labels() {
    let [mut founder, mut original] = Peer::group();
    let space = original.replica.space();
    let device = original.replica.device();
    let store = LocalStore::in_memory();
    let randomness = Box::new(SystemRandomness);
    let mut copy = Peer::new(Replica::new(
        space.clone(),
        device.clone(),
        store,
        randomness,
    ));
    copy.pull(&mut founder);
    original.record(&[("original", &noise(1, 40_000))]);
    copy.record(&[("copy", &noise(2, 40_000))]);
    let mut label = checkpoint(copy.store.head());
    label.author = checkpoint_author(&founder.account());
    copy.store
        .publish_checkpoint(&mut copy.replica, &label)
        .unwrap();
    founder.pull_versions(&original);
    founder.pull_versions(&copy);
    founder.replica.maintain(now()).unwrap();

    for peer in [&mut original, &mut copy] {
        assert!(peer.pull(&mut founder).head_shrank);
        assert!(
            peer.store
                .labels()
                .checkpoints(peer.store.history())
                .is_empty()
        );
        let plan = peer.store.rescue_plan(&peer.replica);
        assert!(plan.needs_new_key);
        peer.replica.rotate_device_key().unwrap();
        let plan = plan.unasked(&mut peer.replica);
        assert_eq!(plan.batches.len(), 3);
        peer.store.rescue(&mut peer.replica, &plan).unwrap();
        let plan = peer.store.rescue_plan(&peer.replica);
        assert!(plan.batches.is_empty() && !plan.needs_new_key);
    }
    founder.pull(&mut original);
    founder.pull(&mut copy);
    assert_eq!(founder.names(), ["copy", "original"]);
    assert_eq!(founder.store.warnings(), []);
    // The signer replaces the claimed author.
    label.author = checkpoint_author(&copy.account());
    let checkpoints = founder.store.labels().checkpoints(founder.store.history());
    assert_eq!(checkpoints, [(&label, hub_core::Visibility::Published)]);
}

#[test]
fn a_batch_that_a_demotion_stopped_is_rescued_only_on_request() {
    for (grants, rescued) in [(vec![], 0), (vec![Grant::new("/record")], 1)] {
        let [mut founder, mut editor] = Peer::group();
        editor.record(&[("before", b"1")]);
        founder.pull(&mut editor);
        editor.record(&[("offline", b"2")]);
        let space = founder.replica.space().id();
        let role = Role::new("other", grants);
        let role = access::define_role(space, &account(1).did(), &role, &mut SystemRandomness);
        founder.write(role.unwrap());
        founder.write(access::assign(&editor.account(), "other"));
        let cutoff = cutoff::for_account(&founder.replica, &account(2).did());
        founder.write(access::unassign(&editor.account(), "editor", cutoff));
        founder.write(access::assign(&editor.account(), "editor"));
        editor.pull(&mut founder);
        let plan = editor.store.rescue_plan(&editor.replica);
        assert_eq!(plan.batches.len(), 1);
        assert_eq!(plan.unasked(&mut editor.replica).batches.len(), rescued);
    }
}

#[test]
fn a_revoked_device_is_rescued_only_on_request() {
    let [mut kept] = Peer::group();
    let mut lost = kept.new_device();
    lost.record(&[("before", b"1")]);
    kept.pull(&mut lost);
    lost.record(&[("after", b"2")]);
    let key = lost.replica.device().did();
    let cutoff = cutoff::for_key(&kept.replica, &key);
    kept.write(access::revoke(&key, &account(1).did(), cutoff));
    lost.pull(&mut kept);
    assert_eq!(lost.names(), ["before"]);
    let plan = lost.store.rescue_plan(&lost.replica);
    assert!(
        matches!(plan.batches[..], [(_, 2, WithdrawalCause::Revocation)]) && plan.needs_new_key
    );
    assert_eq!(plan.clone().unasked(&mut lost.replica).batches, []);
    lost.replica.rotate_device_key().unwrap();
    lost.store.rescue(&mut lost.replica, &plan).unwrap();
    kept.pull(&mut lost);
    assert_eq!(kept.names(), ["after", "before"]);
}

#[test]
fn a_ref_survives_the_withdrawal_of_a_move_that_it_supersedes() {
    let [mut founder, mut removed] = Peer::group();
    let publish = |peer: &mut Peer, target: &Frontier| {
        peer.store
            .publish_ref(&mut peer.replica, "main", Some(target))
    };
    publish(&mut removed, &Frontier::default()).unwrap();
    founder.pull(&mut removed);
    founder.record(&[("a", b"a")]);
    let head = founder.store.head().clone();
    publish(&mut founder, &head).unwrap();
    let backwards = publish(&mut founder, &Frontier::default());
    assert_matches!(backwards, Err(SpaceError::Label(_)));
    founder.write(access::remove(&removed.account(), Object::new()));
    founder.refresh();
    let labels = founder.store.labels();
    let history = founder.store.history();
    assert_eq!(labels.resolve_ref(history, "main"), Some(head));
}

#[test]
fn editing_or_deleting_a_record_has_no_effect() {
    let [mut a, mut b] = Peer::group();
    let edited = a.record(&[("a", &noise(1, 40_000))]).remove(0);
    let deleted = a.record(&[("b", b"b")]).remove(0);
    let before = a.summary();
    a.replica
        .edit(edited.key(), Value::from("x"), now())
        .unwrap();
    a.replica.delete(deleted.key(), now()).unwrap();
    a.reopen();
    b.pull(&mut a);
    assert_eq!(a.summary(), before);
    assert_eq!(b.summary(), before);
}

#[test]
fn hostile_batches_are_excluded_without_blocking_others() {
    let [mut honest, mut hostile] = Peer::group();
    honest.store.limits = SMALL;
    let good = honest.record(&[(&"g".repeat(1500), b"good")]);
    hostile.pull(&mut honest);
    let head = honest.store.head().clone();
    let good_id = good[1].id().into();
    let on_head = |deps, first_counter| Manifest {
        deps,
        base: head.clone(),
        first_counter,
        ..mkdir("d")
    };
    let with_op = |op| Manifest {
        ops: vec![op],
        ..mkdir("d")
    };
    let unknown_base = Manifest {
        base: OpId::new(7, head[0].replica).into(),
        ..on_head(vec![good_id], 8)
    };
    let foreign_move = Manifest {
        label: Some(Label::Move(RefMove {
            name: "main".into(),
            target: None,
            stamp: head[0],
            supersedes: Vec::new(),
        })),
        ..Manifest::default()
    };
    let undeclared_label = Manifest {
        label: Some(Label::Checkpoint(checkpoint(&head))),
        ..Manifest::default()
    };
    let zeros = vec![0; MAX_BLOCK_SIZE + 1];
    let bomb = compress_to_vec(&zeros, 6);
    let in_pack = Manifest {
        packs: vec![hostile.add_pack(b"data")],
        ..with_blob(b"data", vec![block(0, 4, 4)])
    };

    let invalid_ops = [
        (on_head(vec![good_id], 1), Defect::LamportViolation),
        (on_head(vec![good_id], u64::MAX), Defect::CounterTooHigh),
        (on_head(Vec::new(), 3), Defect::UndeclaredDependency),
        (unknown_base, Defect::UndeclaredDependency),
        (with_op(CompactOp::Delete((1, 9))), Defect::Malformed),
        (
            with_op(CompactOp::SetContent((0, 0), 0, Vec::new())),
            Defect::Malformed,
        ),
        (undeclared_label, Defect::UndeclaredDependency),
        (foreign_move, Defect::ForeignReplicaId),
    ];
    let invalid_blobs: [(Manifest, &[u8]); 4] = [
        (with_blob(b"data", vec![block(u32::MAX, 4, 4)]), b"data"),
        (
            with_blob(b"data", vec![block(0, 2, 2), block(2, 2, 2)]),
            b"data",
        ),
        (with_blob(b"", vec![block(0, 0, 0)]), b""),
        (
            with_blob(&zeros, vec![block(0, bomb.len(), zeros.len())]),
            &bomb,
        ),
    ];
    let mut expected: BTreeMap<RecordId, Defect> = BTreeMap::new();
    let cases = invalid_ops
        .map(|(manifest, defect)| (manifest, &b""[..], defect))
        .into_iter();
    let cases = cases.chain(invalid_blobs.map(|(m, inline)| (m, inline, Defect::InvalidBlob)));
    for (salt, (manifest, inline, defect)) in (0..).zip(cases) {
        expected.insert(hostile.forge(salt, &manifest, inline).id().into(), defect);
    }

    let raw = |body: Value| Write {
        retain: true,
        ..Write::new(COLLECTION, None, Some(body))
    };
    let valid = |salt| last_record(salt, &mkdir("d"), b"");
    let unattached = |record| to_write(&record, &[]).unwrap();
    let with_part = |part: ContentId| Record {
        parts: Some(vec![part.into()]),
        ..valid(102)
    };
    let unretained = Write {
        retain: false,
        ..unattached(valid(100))
    };
    let in_pack = last_record(101, &in_pack, b"");
    for (write, defect) in [
        (raw(Object::new().into()), Defect::Malformed),
        (raw(base64url::encode(&[1, 2]).into()), Defect::Malformed),
        (unretained, Defect::NotRetained),
        (unattached(in_pack), Defect::UnattachedPack),
        (unattached(with_part(good[0].id())), Defect::Malformed),
    ] {
        expected.insert(hostile.write(write).id().into(), defect);
    }
    let part = Record {
        parts: None,
        data: Vec::new(),
        ..valid(102)
    };
    let part = hostile.write(unattached(part)).id();
    let [_, sharing] = [0, 1].map(|_| hostile.write(unattached(with_part(part))));
    expected.insert(sharing.id().into(), Defect::Malformed);
    // The highest valid counter must not push an author on an older base over the limit.
    hostile.forge(104, &on_head(vec![good_id], 2 + MAX_COUNTER_GAP), b"");

    honest.pull(&mut hostile);
    honest.record_on(&Frontier::default(), &[("later", b"later")]);
    assert_eq!(honest.defects(), expected);
    assert_eq!((honest.store.head().len(), honest.names().len()), (3, 2));
    let warnings = honest.store.warnings();
    assert_eq!(warnings.len(), expected.len());
    assert!(
        warnings
            .iter()
            .all(|warning| warning.to_string().contains(&hostile.account()))
    );
}

/// Returns records with a later format version, an unknown op, and an added field in the manifest
/// and in the record.
fn records_of_a_newer_version() -> [Write; 4] {
    let with_bytes = |bytes: &[u8]| Write {
        retain: true,
        ..Write::new(COLLECTION, None, Some(base64url::encode(bytes).into()))
    };
    let valid = || last_record(0, &mkdir("d"), b"");
    let with_data = |data| to_write(&Record { data, ..valid() }, &[]).unwrap();
    let Manifest { deps, base, .. } = mkdir("d");
    // The fields before the ops, and then one op with the tag 99.
    let unknown_op = encode(&(deps, base, 1_u64, vec![ROOT.replica], vec![99_u32])).unwrap();
    [
        with_bytes(&[2, 0]),
        with_data(unknown_op),
        with_data([valid().data, vec![1]].concat()),
        with_bytes(&encode(&(1_u8, valid(), 1_u8)).unwrap()),
    ]
}

#[test]
fn a_batch_of_an_unknown_format_and_its_dependents_wait_for_an_upgrade() {
    for write in records_of_a_newer_version() {
        let [mut old, mut newer] = Peer::group();
        let dependent = Manifest {
            deps: vec![newer.write(write).id().into()],
            ..mkdir("d")
        };
        newer.forge(1, &dependent, b"");
        old.pull(&mut newer);
        old.record(&[("own", b"own")]);
        old.save();
        old.reopen();
        let missing = old.missing();
        assert!(
            missing.contains(&MissingInput::Upgrade) && missing.contains(&MissingInput::Dependency)
        );
        assert!(old.defects().is_empty());
        assert_eq!(old.names(), ["own"]);
    }
}

#[test]
fn the_snapshot_of_another_version_is_replaced_without_a_warning() {
    for format in ["hub/snapshot/1", "hub/snapshot/2 0.4.0"] {
        let [mut a, mut b] = Peer::group();
        let refused = a.record(&[("refused", b"1")])[0].id().into();
        b.store.state.excluded = [(refused, Defect::Malformed)].into();
        b.pull(&mut a);
        b.save();
        b.reopen();
        assert!(b.names().is_empty(), "this version trusts its own snapshot");

        let saved = (&b.store.state, b.store.history.ops());
        crate::fs::write_state(&b.store.snapshot_path, format, &saved).unwrap();
        b.reopen();
        assert_eq!(b.names(), ["refused"]);
        assert_eq!(b.store.warnings(), []);
        assert!(b.store.save_snapshot().unwrap());
    }
}

#[test]
fn nothing_waits_for_the_batches_of_a_removed_member() {
    let [mut founder, mut hostile] = Peer::group();
    for write in records_of_a_newer_version() {
        hostile.write(write);
    }
    let dangling = Manifest {
        deps: vec![ContentId::from_digest([7; 32]).into()],
        ..mkdir("d")
    };
    hostile.forge(1, &dangling, b"");
    founder.pull(&mut hostile);
    assert_eq!(founder.missing().len(), 5);

    // The founder has seen the batches, so the removal leaves them standing.
    let seen = cutoff::for_account(&founder.replica, &account(2).did());
    founder.write(access::remove(&hostile.account(), seen));
    founder.refresh();
    assert_eq!(founder.missing(), []);
    let warnings = founder.store.warnings();
    assert_eq!(warnings.len(), 5);
    assert!(
        warnings
            .iter()
            .all(|warning| matches!(warning, Warning::Abandoned(_)))
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn the_snapshot_is_saved_when_due_and_ignored_when_unusable() {
    let [mut a, mut b] = Peer::group();
    let path = b.directory.path().join("snapshot");
    a.record(&[("small", b"s")]);
    b.pull(&mut a);
    assert!(!b.store.save_snapshot().unwrap());
    let names: Vec<_> = (0..2100).map(|number| number.to_string()).collect();
    a.record(
        &names
            .iter()
            .map(|name| (&**name, name.as_bytes()))
            .collect::<Vec<_>>(),
    );
    b.pull(&mut a);
    assert!(b.store.save_snapshot().unwrap() && !b.store.save_snapshot().unwrap());
    b.reopen();
    assert_eq!(b.store.unsaved_work, 0);
    assert!(b.summary() == a.summary());

    // A replica without the snapshot's records.
    let store = Store::open(path.clone(), &a.new_device().replica, &[]).unwrap();
    assert_eq!(store.warnings(), [Warning::SnapshotIgnored]);
    assert_eq!(store.batches().count(), 0);

    fs::write(&path, "damaged").unwrap();
    b.reopen();
    assert_eq!(b.store.warnings(), [Warning::SnapshotIgnored]);
    assert!(b.files() == a.files());
    assert!(b.store.save_snapshot().unwrap());
    b.reopen();
    assert_eq!(b.store.warnings(), []);
}
