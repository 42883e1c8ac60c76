//! Downloads with and without memory reserved for them.

use link::ConnectionId;
use minca_record::files::ChunkList;

use super::*;

/// No download gets memory, and nothing is cached.
fn without_memory() -> WorkerConfig {
    WorkerConfig {
        download_memory: 0,
        file_cache_bytes: 0,
        ..config()
    }
}

impl Fixture {
    async fn with_stored(config: WorkerConfig, files: &[Vec<u8>]) -> Fixture {
        let mut fixture = Fixture::start(config, files).await;
        let names: Vec<FileRef> = files.iter().map(|file| named_file(file)).collect();
        fixture.reference("a", &names).await;
        fixture.wait_until_stored(&names).await;
        // The backup of the version reads from the bucket too.
        eventually!(fixture.host.segments() > 0);
        fixture.provider.take_counts();
        fixture
    }

    /// Connects a device that requests four ranges of a file and never reads.
    async fn stall(&mut self, connection: u64, file: &FileId) {
        let front = &mut self.host.front;
        let device = key(connection).did();
        front.join(connection, self.space.id(), device).await;
        front.stop_reading(ConnectionId(connection));
        for first in [0, 4, 8, 12] {
            let parts = PartSelection::Chunks(first..=first + 3);
            let want = |out: &mut Vec<u8>| write_want_file(out, first.into(), file, &parts);
            front.send_sync(connection, want).await;
        }
    }
}

#[tokio::test]
async fn with_memory_each_byte_is_read_from_the_bucket_once() {
    let file = file_contents((1 << 20) + 1, 1);
    let mut fixture = Fixture::with_stored(config(), std::slice::from_ref(&file)).await;

    assert!(fixture.serves(2, &file).await);

    // One request for the chunk list, and one for each reply.
    let counts = fixture.provider.take_counts();
    assert_eq!(counts.gets, 3);
    assert_eq!(counts.bytes_read, file.len() as u64 + 5 * 32);
    assert_eq!(fixture.host.limit_hits("download_memory"), 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn without_memory_files_are_served_batch_by_batch() {
    let chunk = CHUNK_SIZE as usize;
    let sizes = [1, 96_001, chunk, chunk + 1, 4 * chunk, 5 * chunk + 1];
    let all = sizes.map(|size| file_contents(size, 2));
    let mut fixture = Fixture::with_stored(without_memory(), &all).await;

    for (connection, file) in (2..).zip(&all) {
        assert!(fixture.serves(connection, file).await, "{}", file.len());
        let read = fixture.provider.take_counts().bytes_read;
        assert!(read < 2 * file.len() as u64, "{read} of {}", file.len());

        let list = ChunkList::from_file(file).unwrap();
        let connection = 100 + connection;
        let selection = PartSelection::List;
        fixture.request(connection, &list.id(), &selection).await;
        let reply = fixture.reply(connection).await;
        assert_eq!(reply, (list.as_bytes().to_vec(), Vec::new()));
        fixture.provider.take_counts();
    }
    assert!(fixture.host.limit_hits("download_memory") > 0);
}

#[tokio::test]
async fn without_memory_no_frame_of_a_damaged_chunk_is_sent() {
    let file = file_contents(600_000, 3);
    let mut fixture = Fixture::with_stored(without_memory(), std::slice::from_ref(&file)).await;
    let (objects, _) = fixture.in_bucket();
    let is_file = |path: &&PathBuf| std::fs::read(path).unwrap() == file;
    let mut damaged = file.clone();
    // The last batch of the second chunk.
    damaged[520_000] ^= 1;
    std::fs::write(objects.iter().find(is_file).unwrap(), damaged).unwrap();

    let all = PartSelection::Chunks(0..=2);
    fixture.request(2, &named_file(&file).id, &all).await;
    let (received, missing) = fixture.reply(2).await;

    assert!(received == file[..CHUNK_SIZE as usize]);
    assert_eq!(missing, [Part::Chunk(1), Part::Chunk(2)]);
}

#[tokio::test]
async fn a_closed_download_gives_up_its_turn_at_a_hung_bucket() {
    let files = [file_contents(1_000, 4), file_contents(1_000, 5)];
    let mut fixture = Fixture::with_stored(without_memory(), &files).await;
    let hung = named_file(&files[0]).id;
    fixture.provider.block_reads(&hung.to_string(), 0);

    // These requests take all four turns.
    for connection in 2..6 {
        let selection = PartSelection::Chunks(0..=0);
        fixture.request(connection, &hung, &selection).await;
        fixture.provider.until_hung().await;
    }
    for connection in 2..6 {
        fixture.host.front.disconnect(connection).await;
    }

    assert!(fixture.serves(6, &files[1]).await);
}

#[tokio::test]
#[ignore = "measures memory, so it needs its own process"]
async fn stalled_devices_hold_one_batch_each_and_delay_nobody() {
    const DEVICES: u64 = 200;
    let files = [4 << 20, 1 << 20, 20_000].map(|size| file_contents(size, 6));
    let config = WorkerConfig {
        download_memory: 8 << 20,
        file_cache_bytes: 0,
        ..config()
    };
    let mut fixture = Fixture::with_stored(config, &files).await;
    let ids = [&files[0], &files[1]].map(|file| named_file(file).id);
    let before = crate::memory::heap_bytes();

    for connection in 10..10 + DEVICES {
        fixture
            .stall(connection, &ids[connection as usize % 2])
            .await;
    }
    for connection in 10..10 + DEVICES {
        let front = &mut fixture.host.front;
        let has_data = |message| matches!(message, Message::File(frame) if !frame.bytes.is_empty());
        while !has_data(front.next_sync(connection).await) {}
    }

    let held = crate::memory::heap_bytes() - before;
    assert!(held < (8 << 20) + DEVICES as i64 * 150_000, "{held}");
    assert!(fixture.serves(2, &files[2]).await && fixture.serves(3, &files[0]).await);
}
