//! Parked sockets outlive a killed worker, and notice a rollback of the database.

use std::time::Duration;

use futures::future::join_all;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_sync::message::Message;
use testkit::cluster::{Cluster, NodeId, Role};

use super::reattachment::{host_new_space, until_detached};
use super::sum_metric;
use crate::cluster::device::{
    Device, assert_never_disconnected, idle_during, push_note, settle, until_received,
};
use crate::cluster::{log, until};
use crate::support::BINARY;

const SPACES_PER_VISIBILITY: usize = 2;

/// How long the test watches for a reply that must not come.
const NO_REPLY_WAIT: Duration = Duration::from_secs(1);

/// Syncs `devices`, and lets them idle until all are parked and `worker` has no open space.
async fn park(cluster: &Cluster, front: NodeId, worker: NodeId, devices: &mut [Device]) {
    Box::pin(settle(devices)).await;
    let count = devices.len();
    let parked = until("all sockets are parked and all spaces closed", async || {
        sum_metric(cluster, &[front], "minca_host_sockets_parked").await == count
            && sum_metric(cluster, &[worker], "minca_host_open_spaces").await == 0
    });
    idle_during(devices, Box::pin(parked)).await;
}

/// Has the first device of each pair push a note, and waits until the second has it. Returns the
/// ids of the notes.
async fn exchange_notes(devices: &mut [Device]) -> Vec<ContentId> {
    let exchanges = devices.chunks_mut(2).map(|pair| async move {
        let note = Box::pin(push_note(&mut pair[0])).await;
        until_received(pair, note).await;
        note
    });
    join_all(exchanges).await
}

/// The number of messages that `device` has received, and of the times that its socket has closed.
fn count_events(device: &Device) -> usize {
    device.count_received(|_| true) + device.disconnects().len()
}

fn count_replies(device: &Device) -> usize {
    device.count_received(|message| matches!(message, Message::Hello(hello) if hello.reply))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_sockets_move_without_opening_a_space_and_repair_a_rollback() {
    Box::pin(kill_the_worker_and_roll_back()).await;
}

async fn kill_the_worker_and_roll_back() {
    let mut cluster = Cluster::new(BINARY, &["--space-idle-timeout=1s"]);
    let [front, first, second] =
        [Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&[front, first]).await;
    cluster.until_balanced().await;
    let urls = [cluster[front].url()];
    // Two devices of each space connect now, and a third one after the rollback.
    let mut devices = Vec::new();
    let mut newcomers = Vec::new();
    for visibility in [Visibility::Private, Visibility::Public] {
        for _ in 0..SPACES_PER_VISIBILITY {
            let (account, space) = host_new_space(&cluster, front, visibility);
            devices.push(Device::new(&account, &space, &urls, 0));
            devices.push(Device::new(&account, &space, &urls, 0));
            newcomers.push(Device::new(&account, &space, &urls, 0));
        }
    }
    Box::pin(settle(&mut devices)).await;
    exchange_notes(&mut devices).await;
    Box::pin(park(&cluster, front, first, &mut devices)).await;

    log("the worker is killed, and hellos go unanswered");
    cluster.kill(first);
    let sockets = devices.len();
    until_detached(&cluster, front, &mut devices, sockets).await;
    let replies: Vec<_> = devices.iter().map(count_replies).collect();
    devices.iter_mut().for_each(Device::send_hello);
    idle_during(&mut devices, tokio::time::sleep(NO_REPLY_WAIT)).await;
    let replies_while_detached: Vec<_> = devices.iter().map(count_replies).collect();
    assert_eq!(replies_while_detached, replies);

    log("a new worker confirms the stamps, and the front-end answers the hellos");
    idle_during(&mut devices, Box::pin(cluster.start(second))).await;
    let answered = devices.iter_mut().zip(replies).map(|(device, before)| {
        device.idle_until("the hello is answered", move |device| {
            count_replies(device) > before
        })
    });
    join_all(answered).await;
    let opens = sum_metric(&cluster, &[second], "minca_host_space_opens_total").await;
    assert_eq!(opens, 0);

    log("all spaces wake at once, for writes that the backup lacks");
    cluster.postgres().base_backup();
    let notes = exchange_notes(&mut devices).await;
    Box::pin(park(&cluster, front, second, &mut devices)).await;
    assert_never_disconnected(&devices);
    cluster.assert_healthy();

    // The newcomers connect only afterwards, because their admissions would wake the sockets too.
    log("the database is rolled back, and the devices notice without sending anything");
    let events: Vec<_> = devices.iter().map(count_events).collect();
    cluster.postgres().fail_over();
    let noticed = devices.iter_mut().zip(events).map(|(device, before)| {
        device.idle_until("the device is woken or disconnected", move |device| {
            count_events(device) > before
        })
    });
    join_all(noticed).await;

    log("the devices upload the lost notes again");
    let downloads = newcomers.iter_mut().zip(notes).map(|(newcomer, note)| {
        newcomer.idle_until("a lost note returns", move |newcomer| newcomer.has(&note))
    });
    idle_during(&mut devices, join_all(downloads)).await;
}
