//! Stalled uploads block neither a payer's personal spaces nor, if they are free, a paying account.

use minca_record::files::{CHUNK_SIZE, ChunkList, FileRef};
use minca_record::signing::SigningKey;
use minca_sync::message::{Message, Part, write_file_bytes, write_file_done};
use testkit::eventually_eq;
use testkit::signer::{Draft, VersionSigner, key, space};

use super::device::Device;
use super::*;
use crate::support::file_source::{file_contents, named_file, version_with_files};

const CHUNK: usize = CHUNK_SIZE as usize;
const PART: usize = 20 * CHUNK;

/// The upload memory holds five parts and 16 chunks. Free accounts may take four and 12.
async fn start_with(policy: Policy) -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let objects = crate::support::objects(&folder).await;
    let config = WorkerConfig {
        lease: Duration::from_secs(86_400),
        file_memory: 32 << 20,
        ..config()
    };
    Fixture::launch(folder, config, Some(policy), objects).await
}

fn with_prices() -> Policy {
    let mut policy = policy();
    policy.free_tier.as_mut().unwrap().account_bytes = 250_000_000;
    policy
}

/// Hosts `space` for `payer`. Then `author` names a file of one part and a file of one chunk, and
/// sends only the former's chunk list.
async fn stall(
    fixture: &mut Fixture,
    connection: u64,
    payer: &mut Account,
    author: &SigningKey,
    space: &Constitution,
) {
    fixture.attach(payer).await;
    let pass = payer.pass(space, None);
    fixture.write(2_000 + connection, payer, &pass).await;

    let list = ChunkList::from_digests(PART as u64, vec![0; 20 * 32]).unwrap();
    let large = FileRef {
        id: list.id(),
        size: list.size(),
    };
    let files = [large, named_file(&file_contents(CHUNK, 1))];
    let mut signer = VersionSigner::new(author.clone(), space);
    let version = version_with_files(&mut signer, &Draft::first("files", "text"), &files);

    let front = &mut fixture.host.front;
    front.join(connection, space.id(), author.did()).await;
    front.push(connection, &version).await;
    let want = loop {
        match front.next_sync(connection).await {
            Message::WantFile(want) if want.file == large.id => break want,
            _ => {}
        }
    };

    let bytes = |out: &mut Vec<u8>| {
        write_file_bytes(out, want.id, &want.file, Part::List, 0, list.as_bytes());
    };
    front.send_sync(connection, bytes).await;
    let done = |out: &mut Vec<u8>| write_file_done(out, want.id, &want.file, &[]);
    front.send_sync(connection, done).await;
}

/// Lets `count` accounts each stall in a space of their own.
async fn stall_accounts(fixture: &mut Fixture, count: u8) {
    for number in 10..10 + count {
        let mut account = Account::new(number);
        let space = space(&[&account.key], &[]);
        let author = account.key.clone();
        stall(fixture, number.into(), &mut account, &author, &space).await;
    }
}

/// Connects a device to a new personal space of `account`.
async fn personal_device(fixture: &mut Fixture, account: &mut Account, number: u8) -> Device {
    let (space, _) = fixture.personal_space(account, number).await;
    let mut device = Device::new(&account.key, &space);
    device.connect(fixture, number.into()).await;
    device
}

async fn upload(fixture: &mut Fixture, device: &mut Device, bytes: usize) {
    device.push(fixture, 10, bytes).await;
    device.finish_upload(fixture).await;
}

/// The stalled uploads that the host has given up, which frees their memory.
fn timeouts(fixture: &Fixture) -> u64 {
    let fetches = &fixture.host.metrics.file_fetches;
    fetches.with_label_values(&["timeout"]).get()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn stalled_uploads_in_joined_spaces_leave_a_personal_space_its_memory() {
    // The joined spaces get two of eight parts, and five or six of eight chunks.
    for (policy, waits) in [(with_prices(), 9), (Policy::free(None), 8)] {
        let mut fixture = start_with(policy).await;
        let mut ann = Account::new(1);
        for number in 10..18 {
            let founder = key(100 + number);
            let joined = space(&[&founder], &[&ann.key]);
            stall(&mut fixture, number, &mut ann, &founder, &joined).await;
        }
        eventually_eq!(fixture.host.limit_hits("upload_memory"), waits);

        let mut device = personal_device(&mut fixture, &mut ann, 2).await;
        upload(&mut fixture, &mut device, PART).await;
        upload(&mut fixture, &mut device, CHUNK).await;

        assert_eq!(fixture.host.limit_hits("upload_memory"), waits);
        assert_eq!(timeouts(&fixture), 0);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn free_accounts_leave_memory_to_those_that_pay_or_start_to_pay() {
    let mut fixture = start_with(with_prices()).await;
    stall_accounts(&mut fixture, 16).await;
    let waits = (16 - 4) + (16 - 12);
    eventually_eq!(fixture.host.limit_hits("upload_memory"), waits);

    let mut ann = Account::new(1);
    fixture.attach(&ann).await;
    fixture.pay_for(&ann, 30).await;
    let mut device = personal_device(&mut fixture, &mut ann, 2).await;
    upload(&mut fixture, &mut device, PART).await;
    upload(&mut fixture, &mut device, CHUNK).await;
    assert_eq!(fixture.host.limit_hits("upload_memory"), waits);
    assert_eq!(timeouts(&fixture), 0);

    let mut bob = Account::new(3);
    let mut device = personal_device(&mut fixture, &mut bob, 4).await;
    device.push(&mut fixture, 10, PART).await;
    let is_waiting =
        async |_: &Device, fixture: &Fixture| fixture.host.limit_hits("upload_memory") > waits;
    device.run_until(&mut fixture, is_waiting).await;
    fixture.pay_for(&bob, 30).await;
    skip(61).await;
    device.finish_upload(&mut fixture).await;
    // The last four stalled accounts have taken the free accounts' share, and still hold it.
    assert_eq!(timeouts(&fixture), 12);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_host_without_prices_gives_its_accounts_all_the_memory() {
    let mut fixture = start_with(Policy::free(None)).await;
    stall_accounts(&mut fixture, 4).await;

    let mut device = personal_device(&mut fixture, &mut Account::new(1), 2).await;
    upload(&mut fixture, &mut device, PART).await;

    assert_eq!(fixture.host.limit_hits("upload_memory"), 0);
}
