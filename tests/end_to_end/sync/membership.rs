//! The host enforces access changes as members join and are removed.

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::identity::randomness::random_bytes;
use minca_client::advanced::replica::{Replica, cutoff};
use minca_client::{Account, SystemRandomness, Write, access};
use minca_record::constitution::Visibility;
use minca_record::derive::invite_key;
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use server::roles::LinkKind;
use server::storage::recovery;

use crate::support::{
    Initiator, Kit, WAIT, assert_not_a_reader, body, delete_database, new_account_with_space,
    new_device, now, texts, write_unchecked_note,
};

async fn push_all(connection: &mut Connection, replica: &mut Replica, versions: &[Version]) {
    for version in versions {
        connection.push(replica, version).await.unwrap();
    }
    connection.sync_until_level(replica, WAIT).await.unwrap();
}

async fn write_access_change(connection: &mut Connection, replica: &mut Replica, write: Write) {
    let version = replica.write(write, now()).unwrap();
    push_all(connection, replica, &[version]).await;
}

async fn write_note(connection: &mut Connection, replica: &mut Replica, text: &str) {
    let version = replica.create("app.note", body(text), now()).unwrap();
    push_all(connection, replica, &[version]).await;
}

/// Waits until the device has exactly these notes.
async fn until_notes_are(connection: &mut Connection, replica: &mut Replica, notes: &[&str]) {
    let all = |replica: &Replica| texts(replica) == notes;
    connection.drive(replica, WAIT, all).await.unwrap();
}

/// Two members join by invite. One is removed, and is rejected after the key change. The other
/// stays connected and continues under the new key.
async fn join_and_remove(link: LinkKind) {
    let mut kit = Kit::start_with_link(link, &[]).await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut founder = kit.device(&account, &space, Initiator::Device);
    let mut to_founder = kit.connect(&mut founder).await;
    let secret = random_bytes(&mut SystemRandomness).unwrap();
    let invite = invite_key(&secret).did().to_string();
    let opened = access::invite(&invite, "editor", true);
    write_access_change(&mut to_founder, &mut founder, opened).await;

    let mut members = Vec::new();
    for initiator in Initiator::BOTH {
        let account = Account::new(&mut SystemRandomness).unwrap();
        let mut member = kit.device(&account, &space, initiator);
        let mut connection = kit.connect(&mut member).await;
        connection
            .sync_until_level(&mut member, WAIT)
            .await
            .unwrap();
        let join = access::join(space.id(), &account.did(), "editor", &secret);
        write_access_change(&mut connection, &mut member, join).await;
        let key = member
            .key_writer()
            .publish_member_key(now())
            .unwrap()
            .unwrap();
        push_all(&mut connection, &mut member, &[key]).await;
        members.push((member, connection));
    }
    let (mut leaver, mut to_leaver) = members.pop().unwrap();
    let (mut remaining, mut to_remaining) = members.pop().unwrap();
    write_note(&mut to_leaver, &mut leaver, "by the removed member").await;
    until_notes_are(&mut to_founder, &mut founder, &["by the removed member"]).await;
    until_notes_are(
        &mut to_remaining,
        &mut remaining,
        &["by the removed member"],
    )
    .await;

    let removed = leaver.device().account().did();
    let cutoff = cutoff::for_account(&founder, &removed);
    let remove = access::remove(&removed.to_string(), cutoff);
    write_access_change(&mut to_founder, &mut founder, remove).await;
    // A write made without knowing of the removal does not stand.
    let late = leaver.create("app.note", body("too late"), now()).unwrap();
    to_leaver.push(&mut leaver, &late).await.unwrap();
    assert!(founder.gatekeeper().history().is_key_due());
    let closed = to_leaver.drive(&mut leaver, WAIT, |_| false).await;
    let closed = closed.unwrap_err().to_string();
    assert!(closed.contains("code 1000"), "{closed}");
    let early = Connection::open(&kit.url(), &mut leaver, Options::default()).await;
    assert!(early.is_err_and(|error| error.is_admission_denied()));
    let changed = founder.key_writer().change_key(now()).unwrap();
    push_all(&mut to_founder, &mut founder, &changed).await;
    let again = Connection::open(&kit.url(), &mut leaver, Options::default()).await;
    let refused = again.err().unwrap().to_string();
    assert!(refused.contains("4003"), "{refused}");

    write_note(&mut to_founder, &mut founder, "under the new key").await;
    let both = ["by the removed member", "under the new key"];
    until_notes_are(&mut to_remaining, &mut remaining, &both).await;
    write_note(&mut to_remaining, &mut remaining, "with the new key").await;
    let all = [
        "by the removed member",
        "under the new key",
        "with the new key",
    ];
    until_notes_are(&mut to_founder, &mut founder, &all).await;
    to_remaining.close(&mut remaining).await;
    to_founder.close(&mut founder).await;

    // A new device with the founder's current keys reads every version that stands, even after a
    // restart.
    kit.restart().await;
    let card = founder.space().clone();
    let mut second = kit.device(&account, &card, Initiator::Device);
    let mut to_second = kit.connect(&mut second).await;
    to_second.sync_until_level(&mut second, WAIT).await.unwrap();
    assert_eq!(texts(&second), all);
    to_second.close(&mut second).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_are_removed_over_a_channel_link() {
    Box::pin(join_and_remove(LinkKind::Channel)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_are_removed_over_a_grpc_link() {
    Box::pin(join_and_remove(LinkKind::Grpc)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_many_key_changes_behind_admits_a_member() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut founder = kit.device(&account, &space, Initiator::Device);
    // In the second round the host's key is neither the oldest nor among the newest.
    for changes in [1, 7] {
        for _ in 0..changes {
            founder.key_writer().change_key(now()).unwrap();
        }
        let mut connection = kit.connect(&mut founder).await;
        push_all(&mut connection, &mut founder, &[]).await;
        connection.close(&mut founder).await;
    }
    kit.finish().await;
}

/// Assigns a new account to the founder's space, and returns its synced device.
async fn add_member(kit: &mut Kit, founder: &mut Replica) -> Replica {
    let account = Account::new(&mut SystemRandomness).unwrap();
    let assignment = access::assign(&account.did().to_string(), "editor");
    founder.write(assignment, now()).unwrap();
    kit.sync(founder).await;
    let mut member = kit.device(&account, founder.space(), Initiator::Device);
    kit.sync(&mut member).await;
    member.key_writer().publish_member_key(now()).unwrap();
    kit.sync(&mut member).await;
    kit.sync(founder).await;
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_missed_two_key_changes_syncs_and_a_removed_one_gets_nothing() {
    for hides_key in [false, true] {
        let flag = format!("--challenge-read-key={}", !hides_key);
        let mut kit = Kit::start_with(&[&flag]).await;
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.host_space(&space).await;
        let mut founder = kit.device(&account, &space, Initiator::Device);
        let mut offline = add_member(&mut kit, &mut founder).await;
        let mut removed = add_member(&mut kit, &mut founder).await;

        let did = removed.device().account().did();
        let removal = access::remove(&did.to_string(), cutoff::for_account(&founder, &did));
        founder.write(removal, now()).unwrap();
        for text in ["first", "second"] {
            founder.key_writer().change_key(now()).unwrap();
            founder.create("app.note", body(text), now()).unwrap();
        }
        kit.sync(&mut founder).await;
        kit.restart().await;

        // A key that the space never had does not open it.
        let (_, other) = new_account_with_space(Visibility::Private);
        let options = Options {
            read_keys: Some(vec![other.read_key().unwrap().clone()]),
            ..Options::default()
        };
        let stranger = Connection::open(&kit.url(), &mut offline, options).await;
        assert!(stranger.is_err_and(|error| error.is_admission_denied()));
        let no_opens = "minca_host_space_opens_total{result=\"ok\"} 0\n";
        assert!(kit.metrics().await.contains(no_opens));

        let late = removed.create("app.note", body("late"), now()).unwrap();
        let mut connection = kit.connect(&mut removed).await;
        let versions = removed.store().len();
        // The close may interrupt the push.
        let ended = match connection.push(&mut removed, &late).await {
            Ok(()) => connection.drive(&mut removed, WAIT, |_| false).await,
            closed => closed,
        };
        let ended = ended.unwrap_err().to_string();
        assert!(ended.contains("4003"), "{ended}");
        assert_eq!(removed.store().len(), versions);
        let again = Connection::open(&kit.url(), &mut removed, Options::default()).await;
        assert!(again.is_err_and(|error| error.is_admission_denied()));
        let viewer = Account::new(&mut SystemRandomness).unwrap();
        assert_not_a_reader(&kit.url(), &mut new_device(&viewer, &space)).await;

        kit.sync(&mut offline).await;
        assert_eq!(texts(&offline), ["first", "second"]);
        offline.create("app.note", body("third"), now()).unwrap();
        kit.sync(&mut offline).await;
        kit.sync(&mut founder).await;
        assert_eq!(texts(&founder), ["first", "second", "third"]);
        assert!(!founder.store().contains(&late.id()));
        kit.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_of_fifty_earlier_keys_is_admitted_after_a_restore() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut founder = kit.device(&account, &space, Initiator::Device);
    let mut devices = Vec::new();
    for change in 0..50 {
        if change % 25 == 0 {
            devices.push(kit.device(&account, founder.space(), Initiator::Host));
        }
        founder.key_writer().change_key(now()).unwrap();
    }
    // This device's newest key is unknown to the host.
    devices[0].key_writer().change_key(now()).unwrap();
    founder.create("app.note", body("latest"), now()).unwrap();
    kit.sync(&mut founder).await;
    kit.stop().await;
    delete_database(&kit);
    recovery::restore(&kit.config(), false).await.unwrap();
    kit.restart().await;
    kit.until_restored(1).await;
    for device in devices.iter_mut().rev() {
        kit.sync(device).await;
        assert_eq!(texts(device), ["latest"]);
    }
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_level_with_a_host_that_stores_a_version_it_refuses() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, Initiator::Device);
    let definition = Object::from([
        ("name", Value::from("app.note")),
        ("version", 1_u32.into()),
        ("schema", Object::from([("type", "object")]).into()),
        ("topics", vec![Value::from("text")].into()),
    ]);
    writer
        .write(access::define_collection(definition), now())
        .unwrap();
    writer.create("app.note", body("tagged"), now()).unwrap();
    write_unchecked_note(&mut writer, "untagged");
    kit.sync(&mut writer).await;
    for initiator in Initiator::BOTH {
        let mut reader = kit.device(&account, &space, initiator);
        for _ in 0..2 {
            kit.sync(&mut reader).await;
            assert_eq!(texts(&reader), ["tagged"]);
        }
    }
    kit.finish().await;
}
