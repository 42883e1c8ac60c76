//! Two devices that are never online together exchange records through a host.

use holdfast::roles::LinkKind;
use minca_record::constitution::Visibility;

use crate::support::kit::{Kit, WAIT, body, new_account_with_space, now, texts};

const RECORDS: usize = 500;

/// The first device creates, edits and deletes records, and the host restarts. The second device
/// then syncs and edits some records, and the first reconnects and receives those edits.
async fn exchange_records(visibility: Visibility, initiates: bool, link: LinkKind) {
    exchange_records_on(Kit::start_with_link(link, &[]).await, visibility, initiates).await;
}

/// Like [`exchange_records`], on a host that is already running.
pub async fn exchange_records_on(mut kit: Kit, visibility: Visibility, initiates: bool) {
    let (account, space) = new_account_with_space(visibility);
    kit.carry(&space).await;
    kit.register_secret("written by the first");
    let mut first = kit.device(&account, &space, initiates);
    let mut connection = kit.connect(&mut first).await;
    let mut keys = Vec::new();
    for n in 0..RECORDS {
        let version = first
            .create(
                "app.note",
                body(&format!("written by the first {n:03}")),
                now(),
            )
            .unwrap();
        keys.push(version.key().to_owned());
        if n % 2 == 0 {
            connection.push(&mut first, &version).await.unwrap();
        }
    }
    connection.sync_until_level(&mut first, WAIT).await.unwrap();
    for key in &keys[..40] {
        let version = first
            .edit(key, body(&format!("edited {key}")), now())
            .unwrap();
        connection.push(&mut first, &version).await.unwrap();
    }
    for key in &keys[30..60] {
        let version = first.delete(key, now()).unwrap();
        connection.push(&mut first, &version).await.unwrap();
    }
    connection.sync_until_level(&mut first, WAIT).await.unwrap();
    connection.close(&mut first).await;
    assert_eq!(texts(&first).len(), RECORDS - 30);

    kit.restart().await;

    let mut second = kit.device(&account, &space, !initiates);
    let mut connection = kit.connect(&mut second).await;
    connection
        .sync_until_level(&mut second, WAIT)
        .await
        .unwrap();
    assert_eq!(texts(&second), texts(&first));
    assert_eq!(
        second.store().len(),
        first.store().len(),
        "stubs are synced too"
    );
    for key in &keys[100..110] {
        let version = second
            .edit(key, body(&format!("by the second {key}")), now())
            .unwrap();
        connection.push(&mut second, &version).await.unwrap();
    }
    connection
        .sync_until_level(&mut second, WAIT)
        .await
        .unwrap();
    connection.abort(&mut second);

    let mut connection = kit.connect(&mut first).await;
    connection.sync_until_level(&mut first, WAIT).await.unwrap();
    connection.close(&mut first).await;
    assert_eq!(texts(&first), texts(&second));
    assert_eq!(
        texts(&first)
            .iter()
            .filter(|text| text.starts_with("by the second"))
            .count(),
        10
    );
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_private_space_when_the_device_initiates() {
    exchange_records(Visibility::Private, true, LinkKind::Channel).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_private_space_when_the_host_initiates() {
    exchange_records(Visibility::Private, false, LinkKind::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_public_space_when_the_device_initiates() {
    exchange_records(Visibility::Public, true, LinkKind::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_public_space_when_the_host_initiates() {
    exchange_records(Visibility::Public, false, LinkKind::Channel).await;
}

/// While both devices are connected, a write reaches the other one without a new hello.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_forwarded_to_a_connected_device_immediately() {
    for link in [LinkKind::Channel, LinkKind::Grpc] {
        let mut kit = Kit::start_with_link(link, &[]).await;
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.carry(&space).await;
        let (mut a, mut b) = (
            kit.device(&account, &space, true),
            kit.device(&account, &space, false),
        );
        let (mut to_a, mut to_b) = (kit.connect(&mut a).await, kit.connect(&mut b).await);
        to_a.sync_until_level(&mut a, WAIT).await.unwrap();
        to_b.sync_until_level(&mut b, WAIT).await.unwrap();
        let version = a.create("app.note", body("live"), now()).unwrap();
        to_a.push(&mut a, &version).await.unwrap();
        let id = version.id();
        to_b.drive(&mut b, WAIT, |b| b.store().contains(&id))
            .await
            .unwrap();
        let host = kit.host().did();
        to_a.drive(&mut a, WAIT, |a| a.store().is_stored_by(&id, &host))
            .await
            .unwrap();
        to_a.close(&mut a).await;
        to_b.close(&mut b).await;
        kit.finish().await;
    }
}
