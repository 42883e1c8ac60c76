//! Beyond an allowance, traffic is slowed and sockets stay open. Nobody uses up another's
//! allowance.

use billing::subscription::{Pool, Subscription};
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::limits_report::LimitWarning;
use minca_record::files::{FileId, FileRef};
use minca_sync::message::{Message, PartSelection, write_want_file};
use store::SubscriptionChange;
use testkit::signer::{key, space, version_id};
use testkit::sync_client::CopyKind;

use super::device::Device;
use super::{USED_UP, id, skip, start, start_in};
use crate::hosting::fixture::{Account, Fixture};

/// Backlogs at which only urgent traffic passes, and at which none does.
const URGENT_ONLY: u64 = 125;
const NOTHING: u64 = 150;

/// Connects a device, which uploads a file.
async fn upload(
    fixture: &mut Fixture,
    device: &mut Device,
    connection: u64,
    bytes: usize,
) -> FileRef {
    device.connect(fixture, connection).await;
    let id = device.push(fixture, 100, bytes).await;
    device
        .run_until(fixture, async |device, _| device.pending().is_empty())
        .await;
    device.run_until(fixture, Device::has_uploaded).await;
    device.file(&id)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_slowed_download_is_answered_in_whole_chunks_and_finishes() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::with_copy(CopyKind::Full, &account.key, &space);
    let file = upload(&mut fixture, &mut device, 2, 1_000_000).await;
    // One chunk takes a minute at the minimum rate, so the burst has room for two.
    fixture = fixture
        .use_up(&account, Traffic::Egress, &Scope::ALL, 119)
        .await;
    device.connect(&mut fixture, 2).await;
    let (chunks, is_slowed) = device.fetch(&mut fixture, file, 0).await;
    assert!((1..=2).contains(&chunks) && is_slowed, "{chunks}");
    let slowed = LimitWarning::Slowed(Traffic::Egress, Scope::Personal);
    assert!(fixture.warnings(&account).await.contains(&slowed));

    // The backlog outlasts a restart, and the rest arrives once it has shrunk.
    fixture = start_in(fixture.stop().await).await;
    let usage = fixture.store.recent_usage(&id(&account)).await.unwrap();
    assert!(usage.backlog_ms > 119 * 60_000 && usage.hits.slowed_at > 0);
    fixture
        .change_schema("UPDATE payer_usage SET backlog_until = backlog_until - 300000".into())
        .await;
    device.connect(&mut fixture, 2).await;
    assert_eq!(
        device.fetch(&mut fixture, file, chunks).await,
        (4 - chunks, false)
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_waiting_download_holds_back_neither_writes_nor_joining() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::new(&account.key, &space);
    device.connect(&mut fixture, 2).await;
    assert!(device.write(&mut fixture, 200_000, 0).await);
    let padding = minca_record::json::Object::from([("padding", "x".repeat(100_000))]);
    let mut signer = testkit::signer::VersionSigner::new(account.key.clone(), &space);
    let change = signer.define("app.note", padding, &[]);
    fixture.host.front.push(2, &change).await;
    fixture.host.front.next_stored(2).await;

    fixture = fixture
        .use_up(&account, Traffic::Egress, &Scope::ALL, URGENT_ONLY)
        .await;
    let record = device.kept()[0].0;
    let mut writer = Device::new(&account.key, &space);
    writer.connect(&mut fixture, 2).await;
    writer.settle(&mut fixture).await;
    assert!(writer.write(&mut fixture, 100, 0).await);
    let mut invited = Device::new(&key(9), &space);
    invited.connect(&mut fixture, 3).await;
    invited.wait_for(&mut fixture, version_id(&change)).await;
    assert!(!writer.has(&record));

    // The operator raises the allowances, and the download resumes on the same socket.
    fixture
        .change(&account, |subscription| {
            subscription.lifecycle.allowance_size = Some(USED_UP)
        })
        .await;
    writer.wait_for(&mut fixture, record).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn small_messages_are_bounded_too_and_arrive_in_the_end() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    fixture = fixture
        .use_up(&account, Traffic::Egress, &Scope::ALL, NOTHING)
        .await;
    let mut device = Device::new(&account.key, &space);
    device.connect(&mut fixture, 2).await;
    device.push(&mut fixture, 100, 0).await;
    device.settle(&mut fixture).await;
    assert_eq!(device.pending().len(), 1);
    fixture.pay_for(&account, 10).await;
    device
        .run_until(&mut fixture, async |device, _| device.pending().is_empty())
        .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_second_subscription_to_a_carry_space_adds_no_allowance() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let pool = Some(Pool {
        payer: id(&account),
        paid_until: 0,
        unpaid_from: 0,
        lapses_at: 0,
        projection: Default::default(),
        disputed_at: None,
    });
    let mut second = Subscription::new(id(&Account::new(2)), 2);
    second.carry = Some(account.carry());
    second.lifecycle.pool = pool;
    let change = SubscriptionChange::new(&second, None);
    fixture.store.write_subscription(&change).await.unwrap();
    fixture = fixture
        .use_up(&account, Traffic::Egress, &Scope::ALL, NOTHING)
        .await;

    let mut device = Device::new(&account.key, &space);
    device.connect(&mut fixture, 2).await;
    device.push(&mut fixture, 100, 0).await;
    device.settle(&mut fixture).await;
    assert_eq!(device.pending().len(), 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn live_editing_beyond_the_allowance_is_confirmed_and_announced_instead_of_pushed() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let shared = space(&[&account.key, &key(7)], &[]);
    fixture.host_space(&mut account, &shared).await;
    fixture = fixture
        .use_up(&account, Traffic::Egress, &[Scope::Shared], URGENT_ONLY)
        .await;
    let [mut writer, mut watcher] =
        [&account.key, &key(7)].map(|signer| Device::new(signer, &shared));
    watcher.connect(&mut fixture, 3).await;
    watcher.settle(&mut fixture).await;
    writer.connect(&mut fixture, 2).await;
    for _ in 0..10 {
        assert!(writer.write(&mut fixture, 50_000, 0).await);
    }
    watcher.settle(&mut fixture).await;
    assert_eq!(watcher.counters().pushes_received, 0);
    skip(16).await;
    assert!(
        fixture
            .host
            .front
            .next_hello(3)
            .await
            .sums
            .contains_key("app.note")
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn shared_joined_and_public_spaces_never_use_the_personal_allowances() {
    let mut fixture = start().await;
    let mut founder = Account::new(1);
    let mut guest = Account::new(2);
    let (personal, _) = fixture.personal_space(&mut guest, 3).await;
    let mut device = Device::new(&guest.key, &personal);
    let own_file = upload(&mut fixture, &mut device, 2, 100_000).await;
    let joined = space(&[&founder.key], &[&guest.key]);
    fixture.host_space(&mut founder, &joined).await;
    fixture.host_space(&mut guest, &joined).await;
    let mut other = Device::new(&founder.key, &joined);
    let file = upload(&mut fixture, &mut other, 3, 900_000).await;

    // With the founder's allowances used up, its downloads and a stranger's fall to the guest.
    fixture = fixture
        .use_up(&founder, Traffic::Egress, &Scope::ALL, NOTHING)
        .await;
    let personal_use = async |fixture: &Fixture| {
        let usage = fixture.store.recent_usage(&id(&guest)).await.unwrap();
        Scope::ALL.map(|scope| usage.used(Traffic::Egress, scope) / 1_000_000)
    };
    for (connection, key) in [(3, &founder.key), (4, &key(50))] {
        let mut reader = Device::new(key, &joined);
        reader.connect(&mut fixture, connection).await;
        reader.download(&mut fixture, file).await;
    }
    let others = [Scope::Shared, Scope::Joined, Scope::Public];
    fixture = start_in(fixture.stop().await).await;
    assert_eq!(personal_use(&fixture).await, [0, 0, 1, 1]);

    for traffic in Traffic::ALL {
        fixture = fixture.use_up(&guest, traffic, &others, NOTHING).await;
    }
    device.connect(&mut fixture, 2).await;
    device.download(&mut fixture, own_file).await;
    assert!(device.write(&mut fixture, 100, 100_000).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn strangers_in_a_public_space_delay_neither_members_nor_invited_people() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (private, _) = fixture.personal_space(&mut account, 2).await;
    let public = space(&[&account.key], &[]);
    fixture.host_space(&mut account, &public).await;
    let mut files = Vec::new();
    for (connection, space) in [(2, &private), (3, &public)] {
        files.push(
            upload(
                &mut fixture,
                &mut Device::new(&account.key, space),
                connection,
                300_000,
            )
            .await,
        );
    }
    fixture = fixture
        .use_up(&account, Traffic::Egress, &[Scope::Public], 30)
        .await;
    let mut stranger = Device::new(&key(50), &public);
    stranger.connect(&mut fixture, 4).await;
    let wait = std::time::Duration::from_millis(200);
    assert_eq!(fixture.host.front.next_within(4, wait).await, None);

    let mut invited = Device::new(&key(51), &private);
    invited.connect(&mut fixture, 5).await;
    invited.download(&mut fixture, files[0]).await;
    // A device is a stranger until its `who` is checked.
    let session = key(52);
    let connection = link::ConnectionId(6);
    let mut member = Device::new(&session, &public);
    member.connect(&mut fixture, 6).await;
    let note = testkit::signer::note(&account.key, &session.did(), "/");
    let bytes = minca_sync::envelope::write_who(&session.did(), Some(&note)).into();
    fixture
        .host
        .front
        .send(link::ToWorker::Message { connection, bytes })
        .await;
    member.download(&mut fixture, files[1]).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn files_beyond_the_allowance_for_bucket_writes_share_the_minimum_rate() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    // An object takes 28 seconds at the minimum rate.
    fixture = fixture
        .use_up(&account, Traffic::BucketWrites, &Scope::ALL, 117)
        .await;
    let mut device = Device::with_copy(CopyKind::Shallow, &account.key, &space);
    for size in 1..=20 {
        device.write_offline(10, size);
    }
    device.connect(&mut fixture, 2).await;
    let waiting = async |fixture: &Fixture| {
        fixture
            .store
            .files_to_fetch(&space.id(), None, 99)
            .await
            .unwrap()
            .files
            .len()
    };
    device
        .run_until(&mut fixture, async |device, fixture| {
            device.pending().is_empty() && waiting(fixture).await <= 16
        })
        .await;
    let note = device.push(&mut fixture, 10, 0).await;
    device
        .run_until(&mut fixture, async |device, _| {
            !device.pending().contains(&note)
        })
        .await;
    device.settle(&mut fixture).await;
    assert!(waiting(&fixture).await >= 10);

    fixture
        .change(&account, |subscription| {
            subscription.lifecycle.allowance_size = Some(USED_UP << 20)
        })
        .await;
    device.run_until(&mut fixture, Device::has_uploaded).await;
}

#[tokio::test]
async fn a_probe_for_a_file_is_answered_while_downloads_wait() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::new(&account.key, &space);
    let file = upload(&mut fixture, &mut device, 2, 100_000).await;
    fixture = fixture
        .use_up(&account, Traffic::Egress, &Scope::ALL, URGENT_ONLY)
        .await;
    device.connect(&mut fixture, 2).await;
    for (id, missing) in [(file.id, 0), (FileId::from_bytes([1; 32]), 1)] {
        let probe = |out: &mut Vec<u8>| write_want_file(out, 1.into(), &id, &PartSelection::Probe);
        fixture.host.front.send_sync(2, probe).await;
        let done = loop {
            if let Message::FileDone(done) = fixture.host.front.next_sync(2).await {
                break done;
            }
        };
        assert_eq!((done.missing.len(), done.is_slowed), (missing, false));
    }
}
