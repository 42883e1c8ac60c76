//! Checks that files are streamed, never fully loaded, when encrypted, served, fetched and read.

#![cfg(target_os = "linux")]

use std::io::{self, Read};

use clock::UnixTime;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::DiskFileStore;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::Effect;
use minca_client::files::content_length;
use minca_client::{Account, Space, Visibility};
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};

use crate::support::folders::write_file_record;

const MEBIBYTE: u64 = 1024 * 1024;

/// Returns the process's peak resident set size in bytes.
fn peak_rss() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = line.unwrap().trim().trim_end_matches(" kB");
    kibibytes.parse::<u64>().unwrap() * 1024
}

/// Delivers messages in both directions until neither replica has more to send.
fn exchange(pair: &mut [Replica; 2], mut effects: [Vec<Effect>; 2]) {
    let dids = [pair[0].device().did(), pair[1].device().did()];
    loop {
        let mut is_idle = true;
        for side in 0..2 {
            let other = 1 - side;
            let sent = std::mem::take(&mut effects[side]).into_iter();
            let mut sent: Vec<Vec<u8>> = sent
                .filter_map(|effect| match effect {
                    Effect::Send { payload, .. } => Some(payload),
                    Effect::Event(_) => None,
                })
                .collect();
            sent.extend(pair[side].sync_mut().next_file_message(dids[other]));
            for payload in sent {
                is_idle = false;
                let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
                effects[other].extend(pair[other].on_message(dids[side], payload).unwrap());
            }
        }
        if is_idle {
            return;
        }
    }
}

#[test]
#[ignore = "measures memory, so it needs its own process"]
fn large_file_transfer_uses_bounded_memory() {
    let folder = tempfile::tempdir().unwrap();
    let account = Account::from_seed([5; 16]);
    let founder = account.did().to_string();
    let now = UnixTime::now();
    let mut randomness = SeededRandomness::new(1);
    let space = Space::found("Films", Visibility::Private, &founder, now, &mut randomness).unwrap();
    let mut pair = [1, 2].map(|number| {
        let mut randomness = SeededRandomness::new(number);
        let device = account.new_device(&mut randomness).unwrap();
        let store = LocalStore::in_memory();
        let mut replica = Replica::new(space.clone(), device, store, Box::new(randomness));
        let files = DiskFileStore::open(folder.path().join(number.to_string())).unwrap();
        replica.sync_mut().set_file_store(Box::new(files));
        replica
    });
    let dids = [pair[0].device().did(), pair[1].device().did()];
    let before = peak_rss();

    let length = 48 * MEBIBYTE;
    let mut content = io::repeat(7).take(length);
    let (_, file) = write_file_record(&mut pair[0], "app.film", "film", &mut content, now);
    let hellos = [pair[0].on_connected(dids[1]), pair[1].on_connected(dids[0])];
    exchange(&mut pair, hellos);
    let wants = pair[1]
        .files_mut()
        .fetch_file(dids[0], file.reference, None);
    exchange(&mut pair, [Vec::new(), wants]);
    assert!(pair[1].sync().files().is_complete(&file.reference.id));
    assert_eq!(content_length(file.reference.size), length);
    pair[1]
        .files_mut()
        .read_file(&file, &(0..length), &mut io::sink())
        .unwrap();

    let growth = peak_rss() - before;
    assert!(growth < 8 * MEBIBYTE, "peak memory grew by {growth} bytes");
}
