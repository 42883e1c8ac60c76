//! Two devices that are never online together exchange records through a host.

use minca_record::constitution::Visibility;
use server::roles::LinkKind;

use crate::support::{
    Initiator, Kit, WAIT, body, exchange_records_on, new_account_with_space, now,
};

async fn exchange_records(visibility: Visibility, initiator: Initiator, link: LinkKind) {
    exchange_records_on(Kit::start_with_link(link, &[]).await, visibility, initiator).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_private_space_when_the_device_initiates() {
    exchange_records(Visibility::Private, Initiator::Device, LinkKind::Channel).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_private_space_when_the_host_initiates() {
    exchange_records(Visibility::Private, Initiator::Host, LinkKind::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_public_space_when_the_device_initiates() {
    exchange_records(Visibility::Public, Initiator::Device, LinkKind::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_a_public_space_when_the_host_initiates() {
    exchange_records(Visibility::Public, Initiator::Host, LinkKind::Channel).await;
}

/// While both devices are connected, a write reaches the other one without a new hello.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_forwarded_to_a_connected_device_immediately() {
    for link in [LinkKind::Channel, LinkKind::Grpc] {
        let mut kit = Kit::start_with_link(link, &[]).await;
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.host_space(&space).await;
        let mut a = kit.device(&account, &space, Initiator::Device);
        let mut b = kit.device(&account, &space, Initiator::Host);
        let mut to_a = kit.connect(&mut a).await;
        let mut to_b = kit.connect(&mut b).await;
        to_a.sync_until_level(&mut a, WAIT).await.unwrap();
        to_b.sync_until_level(&mut b, WAIT).await.unwrap();
        let version = a.create("app.note", body("live"), now()).unwrap();
        to_a.push(&mut a, &version).await.unwrap();
        let id = version.id();
        to_b.drive(&mut b, WAIT, |b| b.store().contains(&id))
            .await
            .unwrap();
        let host = kit.host().did();
        to_a.drive(&mut a, WAIT, |a| {
            a.store().confirmations().is_stored_by(&id, &host)
        })
        .await
        .unwrap();
        to_a.close(&mut a).await;
        to_b.close(&mut b).await;
        kit.finish().await;
    }
}
