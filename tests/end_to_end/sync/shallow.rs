//! A running host serves shallow sets (05 §5.1).

use minca_client::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::{base64url, hex};
use minca_sync::handshake::Nonce;
use minca_sync::item::Item;
use minca_sync::negentropy::{SortedItems, initiate};
use serde_json::{Value, json};
use testkit::raw_client::{RawHello, RawSocket, SocketEvent, UpgradeRequest};

use crate::support::{Initiator, Kit, WAIT, body, new_account_with_space, now};

/// Sends a sync message and returns the first message that `is_response` accepts.
async fn request(socket: &mut RawSocket, payload: Value, is_response: fn(&Value) -> bool) -> Value {
    let message = json!({"type": "sync", "from": "", "payload": payload}).to_string();
    socket.send_binary(message.as_bytes()).await.unwrap();
    loop {
        match socket.recv(WAIT).await.unwrap().event {
            SocketEvent::Binary(bytes) => {
                let payload = serde_json::from_slice::<Value>(&bytes).unwrap()["payload"].take();
                if is_response(&payload) {
                    return payload;
                }
            }
            other => panic!("no response: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shallow_set_is_the_first_and_current_version_before_and_after_a_restart() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, Initiator::Device);
    let first = writer.create("app.note", body("first"), now()).unwrap();
    let mut connection = kit.connect(&mut writer).await;
    let mut current = first.item();
    for _ in 0..5 {
        let edit = writer.edit(first.key(), body("edited"), now()).unwrap();
        connection.push(&mut writer, &edit).await.unwrap();
        connection
            .sync_until_level(&mut writer, WAIT)
            .await
            .unwrap();
        current = edit.item();
    }
    connection.close(&mut writer).await;
    let items = [first.item(), current].map(|(timestamp, id)| Item { timestamp, id });
    let items: SortedItems = items.into_iter().collect();

    let id = space.id().to_string();
    let device = account.new_device(&mut SystemRandomness).unwrap();
    for _ in 0..2 {
        let upgrade = UpgradeRequest::for_space(&id);
        let mut socket = RawSocket::open(kit.host().address(), &upgrade, WAIT)
            .await
            .unwrap();
        let handshake = socket.handshake(WAIT, |challenge| {
            RawHello::new(
                &id,
                &challenge.node,
                &challenge.nonce,
                device.key(),
                &Nonce([7; 16]),
            )
        });
        handshake.await.unwrap();

        // Without `checksFiles`, the host would reverse the reconciliation.
        let hello = json!({
            "v": 9, "type": "hello", "sums": {}, "shallow": true, "checksFiles": true,
        });
        let reply = request(&mut socket, hello, |message| message["reply"] == true).await;
        assert_eq!(
            reply["sums"]["app.note"],
            hex::encode(&items.total().fingerprint())
        );

        // An empty id list is answered with the host's id list.
        let round = json!({
            "v": 9, "type": "reconcile", "id": 1,
            "collection": "app.note", "message": "YQAAAgA", "shallow": true,
        });
        let response = request(&mut socket, round, |message| {
            message["type"] == "reconciled"
        })
        .await;
        assert_eq!(
            response["message"],
            base64url::encode(&initiate(&items).unwrap())
        );
        drop(socket);
        kit.restart().await;
    }
    kit.finish().await;
}
