//! A thousand devices download from a worker that has the Helm chart's memory limit. They read
//! slowly or not at all.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId};
use minca_record::json::{Object, Value};
use minca_sync::message::{
    MAX_FILE_BYTES, Message, Part, PartSelection, write_file_bytes, write_file_done,
    write_want_file,
};
use testkit::cluster::{Cluster, Node, Role};
use testkit::signer::{Draft, VersionSigner, key};
use tokio::time::{sleep, timeout};

use super::peak_memory;
use super::peer::{Origin, Outcome, Peer, Tenant};
use crate::cluster::{TIMEOUT, log, until};
use crate::support::BINARY;

const DEVICES: usize = 1_000;
const PAYERS: usize = 4;
const MIB: usize = 1 << 20;

/// Each payer has a file of 4 MiB, and this many of 1 MiB. The cache holds about half of the
/// latter.
const CACHEABLE_FILES: usize = 10;

/// This many devices read slowly. The others stop after their first frame.
const SLOW_DEVICES: usize = 100;

/// A slow device reads this many bytes of files. The kernel's buffers hold fewer.
const SLOW_BYTES: usize = 400_000;

/// The time that a link of 256 kbit/s takes for one full frame.
const FRAME_TIME: Duration = Duration::from_secs(1);

/// A file whose contents depend on `seed`.
fn contents(size: usize, seed: usize) -> Vec<u8> {
    let mut bytes = vec![7; size];
    bytes[..size_of::<usize>()].copy_from_slice(&seed.to_le_bytes());
    bytes
}

/// Signs up a tenant, and returns once the worker has stored `files` in the tenant's only space.
async fn upload(origin: Origin, worker: &Node, files: &[Vec<u8>]) -> (Tenant, Vec<FileId>) {
    const STORED: &str = r#"minca_host_file_fetches_total{result="stored"}"#;
    let lists: Vec<ChunkList> = files
        .iter()
        .map(|file| ChunkList::from_file(file).unwrap())
        .collect();
    let ids: Vec<FileId> = lists.iter().map(ChunkList::id).collect();
    let entry = |list: &ChunkList| {
        Value::from(Object::from([
            ("hash", Value::from(list.id().to_string())),
            ("size", Value::from(list.size())),
        ]))
    };
    let entries: Vec<Value> = lists.iter().map(entry).collect();

    let tenant = Tenant::sign_up(origin, 1).await.unwrap();
    let space = &tenant.spaces[0];
    let mut signer = VersionSigner::new(tenant.key.clone(), space);
    let version = signer.write_with(&Draft::first("files", ""), |version| {
        version.insert("files", entries);
    });
    let expected = worker.metric(STORED).await + files.len() as f64;
    let mut peer = origin.dial(space, &tenant.key, None).await.unwrap();
    peer.push(&version).await.unwrap();

    let stored = until("the files are stored", async || {
        worker.metric(STORED).await >= expected
    });
    tokio::select! {
        () = stored => {}
        outcome = answer_requests(&mut peer, files, &lists) => panic!("{outcome:?}"),
    }
    (tenant, ids)
}

/// Answers the host's requests for `files` until the socket fails.
async fn answer_requests(peer: &mut Peer, files: &[Vec<u8>], lists: &[ChunkList]) -> Outcome {
    loop {
        let Some(Message::WantFile(want)) = peer.receive(TIMEOUT).await? else {
            continue;
        };
        let index = lists.iter().position(|list| list.id() == want.file);
        let index = index.unwrap();

        for part in want.selection.parts() {
            let mut chunks = files[index].chunks(CHUNK_SIZE as usize);
            let bytes = match part {
                Part::List => lists[index].as_bytes(),
                Part::Chunk(chunk) => chunks.nth(chunk as usize).unwrap(),
            };
            for (number, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
                let offset = (number * MAX_FILE_BYTES) as u64;
                peer.send(|out| write_file_bytes(out, want.id, &want.file, part, offset, piece))
                    .await?;
            }
        }
        peer.send(|out| write_file_done(out, want.id, &want.file, &[]))
            .await?;
    }
}

/// A device that keeps its requests open, by repeating each one that ends.
struct Reader {
    peer: Peer,
    /// Each request's file and first chunk, by the request's id.
    requests: HashMap<u32, (FileId, u32)>,
    last_id: u32,
}

impl Reader {
    /// Connects an anonymous device to the tenant's space.
    async fn connect(origin: Origin, tenant: &Tenant) -> Outcome<Reader> {
        let session = key(100_000 + origin.number);
        Ok(Reader {
            peer: origin.dial(&tenant.spaces[0], &session, None).await?,
            requests: HashMap::new(),
            last_id: 0,
        })
    }

    /// Requests four chunks.
    async fn request(&mut self, file: FileId, first: u32) -> Outcome {
        self.last_id += 1;
        self.requests.insert(self.last_id, (file, first));
        let id = self.last_id.into();
        let chunks = PartSelection::Chunks(first..=first + 3);
        let want = |out: &mut Vec<u8>| write_want_file(out, id, &file, &chunks);
        self.peer.send(want).await
    }

    /// Returns the data of the next frame that has any.
    async fn next_data(&mut self) -> Outcome<Vec<u8>> {
        loop {
            match self.peer.receive(TIMEOUT).await?.ok_or("no message")? {
                Message::File(frame) if !frame.bytes.is_empty() => return Ok(frame.bytes),
                Message::FileDone(done) => {
                    assert!(done.is_slowed || done.missing.is_empty(), "{done:?}");
                    let mut ids = self.requests.keys().copied();
                    let id = ids.find(|id| done.id == (*id).into()).unwrap();
                    let (file, first) = self.requests.remove(&id).unwrap();
                    self.request(file, first).await?;
                }
                _ => {}
            }
        }
    }

    /// Requests all of the large file, or four files of 1 MiB, and reads one frame.
    async fn start(&mut self, files: &[FileId], number: usize) -> Outcome {
        for range in 0..4 {
            if number.is_multiple_of(2) {
                self.request(files[0], 4 * range as u32).await?;
            } else {
                let small = &files[1..];
                let file = small[(number / 2 + range) % small.len()];
                self.request(file, 0).await?;
            }
        }
        self.next_data().await.map(drop)
    }

    async fn read_slowly(&mut self) -> Outcome {
        let mut bytes = 0;
        while bytes < SLOW_BYTES {
            bytes += self.next_data().await?.len();
            sleep(FRAME_TIME).await;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_worker_serves_a_thousand_slow_or_stalled_downloads_as_root() {
    server::config::raise_descriptor_limit();
    let flags = [
        "--hosting-free=false",
        "--billing-price-per-gb=0.10",
        "--free-tier-enabled=true",
        "--proxy-addresses=127.0.0.1",
        // A stalled device answers no ping.
        "--limits-ping-interval=5m",
        // No lease may expire on a busy machine.
        "--lease-ttl=120s",
    ];
    let mut cluster = Cluster::direct(BINARY, &flags);
    let nodes @ [front, worker] = [Role::Front, Role::Worker].map(|role| cluster.define(role));
    cluster.limit_memory(front, 512 << 20);
    cluster.limit_memory(worker, 1 << 30);
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let address = cluster[front].address();
    let origin = |number: usize| Origin {
        front: address,
        number: number as u64,
    };

    let mut payers = Vec::new();
    for payer in 1..=PAYERS {
        let sizes = std::iter::once(4 * MIB).chain([MIB; CACHEABLE_FILES]);
        let files: Vec<Vec<u8>> = sizes
            .enumerate()
            .map(|(index, size)| contents(size, 100 * payer + index))
            .collect();
        payers.push(upload(origin(payer), &cluster[worker], &files).await);
    }
    let mut readers = Vec::new();
    for device in 0..DEVICES {
        let (tenant, _) = &payers[device % PAYERS];
        readers.push(Reader::connect(origin(100 + device), tenant).await.unwrap());
    }
    log("connected");

    let starts = readers.iter_mut().enumerate().map(|(device, reader)| {
        let (_, files) = &payers[device % PAYERS];
        reader.start(files, device / PAYERS)
    });
    let started = timeout(TIMEOUT, try_join_all(starts)).await;
    cluster.assert_healthy();
    started.unwrap().unwrap();
    log("every device has data");

    let other_tenant = async {
        let document = [contents(20_000, 0)];
        let origin = origin(PAYERS + 1);
        let (tenant, files) = upload(origin, &cluster[worker], &document).await;
        let mut reader = Reader::connect(origin, &tenant).await.unwrap();
        reader.request(files[0], 0).await.unwrap();
        assert!(reader.next_data().await.unwrap() == document[0]);
        log("the other tenant has uploaded and downloaded its file");
    };
    let slow = readers.iter_mut().rev().take(SLOW_DEVICES);
    let slow = slow.map(Reader::read_slowly);
    let ((), outcomes) = tokio::join!(other_tenant, timeout(TIMEOUT, join_all(slow)));
    log("the slow devices have read");

    cluster.assert_healthy();
    let outcomes: Outcome = outcomes.unwrap().into_iter().collect();
    outcomes.unwrap();
    let refusals = r#"minca_host_sync_limit_hits_total{limit="download_memory"}"#;
    assert!(cluster[worker].metric(refusals).await > 0.0);

    // On a busy machine, the first stalled devices reach the front-end's send timeout. No device
    // may be disconnected for its memory.
    for metric in [
        r#"minca_host_socket_closes_total{code="1013"}"#,
        r#"minca_host_connection_limit_hits_total{limit="message_memory"}"#,
    ] {
        assert_eq!(cluster[front].metric(metric).await as u64, 0, "{metric}");
    }
    for node in nodes.map(|node| &cluster[node]) {
        let name = node.process_name();
        log(format_args!("{name} peaked at {} MiB", peak_memory(node)));
    }
}
