//! The relay mailbox at `/` (04 §1.4, 07 §5), through a raw WebSocket client.

mod client;
mod limits;
mod links;

use std::assert_matches;

use minca_record::base64url;
use minca_record::signing::SigningKey;
use minca_sync::relay::{inbox_topic, mail_id, purge_label, turn_credential};
use serde_json::{Value, json};
use server::roles::{Host, LinkKind};
use testkit::postgres_server::Server;
use testkit::raw_client::SocketEvent;

use crate::support::{Kit, WAIT, config_from_flags, migrate_with_shards};
use client::{Client, blob, blobs, topic};

const VECTORS: &str = include_str!("../../data/vectors/upstream/04-05-07.json");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_published_exchanges_get_the_published_replies() {
    let kit = Kit::start().await;
    let mut client = Client::connect(kit.host(), 1).await;
    let vectors: Value = serde_json::from_str(VECTORS).unwrap();
    let cases = vectors["cases"].as_array().unwrap().iter();
    let cases: Vec<_> = cases
        .filter(|case| case["kind"] == "relayExchange")
        .collect();
    assert_eq!(cases.len(), 2);
    for case in cases {
        assert_eq!(client.call(case["send"].clone()).await, case["expect"]);
    }
    // These get no reply.
    client
        .send(json!({"type": "fetch", "topic": "short"}))
        .await;
    client.send(json!({"type": "ice"})).await;
    client
        .socket
        .send_binary(br#"{"type":"ping"}"#)
        .await
        .unwrap();
    client.assert_idle().await;

    let page = reqwest::Client::new().get(kit.http_url());
    let page = page.header("accept", "text/html").send().await.unwrap();
    assert!(page.text().await.unwrap().contains("<html"));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mail_is_paged_and_survives_a_restart() {
    let mut kit = Kit::start().await;
    let topic = topic(1);
    kit.register_secret(&topic);
    let mut client = Client::connect(kit.host(), 1).await;
    let stored: Vec<_> = (0..6).map(|number| blob(number, 12_000)).collect();
    for blob in stored.iter().chain(&stored) {
        let expected = json!({"type": "dropped", "topic": topic, "id": mail_id(blob)});
        assert_eq!(client.drop(&topic, blob).await, expected);
    }
    let refused = client.drop(&topic, &blob(9, 12_001)).await;
    assert!(refused["reason"].as_str().unwrap().contains("12000"));

    let closed = async move { client.socket.recv_close(WAIT).await };
    let (closed, ()) = tokio::join!(closed, kit.restart());
    assert_matches!(closed, Some(SocketEvent::Close(Some(1001), _)));

    let mut client = Client::connect(kit.host(), 1).await;
    let first = client.fetch(&topic, 0).await;
    assert_eq!(blobs(&first), stored[..4]);
    assert_eq!(first["more"], true);
    assert_eq!(first["items"][0]["id"], mail_id(&stored[0]));
    let after = first["items"][3]["seq"].as_u64().unwrap();
    let second = client.fetch(&topic, after).await;
    assert_eq!(blobs(&second), stored[4..]);
    assert_eq!(second["more"], false);
    drop(client);
    kit.finish().await;
}

/// `watcher` gets the drops and publishes of `sender`, which does not get its own.
async fn check_watching(mut sender: Client, mut watcher: Client) {
    let other = topic(2);
    let topic = topic(1);
    watcher.watch(&topic).await;
    watcher.watch(&other).await;
    // Ignored, because the sender does not watch the topic yet.
    sender.publish(&topic, "early").await;
    sender.watch(&topic).await;

    let published = blob(1, 12_000);
    let stored = blob(2, 12_000);
    sender.publish(&topic, &published).await;
    let expected =
        json!({"type": "mail", "topic": topic, "items": [{"blob": published}], "more": false});
    assert_eq!(watcher.receive().await, expected);
    assert_eq!(sender.drop(&topic, &stored).await["type"], "dropped");
    let delivered = watcher.receive().await;
    assert_eq!(blobs(&delivered), [stored]);
    assert_eq!(watcher.fetch(&topic, 0).await, delivered);

    watcher.publish(&topic, "answer").await;
    assert_eq!(blobs(&sender.receive().await), ["answer"]);

    watcher
        .send(json!({"type": "unwatch", "topic": topic}))
        .await;
    watcher.assert_idle().await;
    sender.drop(&topic, "unwatched").await;
    sender.drop(&other, "watched").await;
    assert_eq!(blobs(&watcher.receive().await), ["watched"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_get_drops_and_publishes() {
    let kit = Kit::start().await;
    let sender = Client::connect(kit.host(), 1).await;
    check_watching(sender, Client::connect(kit.host(), 2).await).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_get_mail_from_another_front_end_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 4).await;
    let root = tempfile::tempdir().unwrap();
    let url = format!("--store-url={}", server.url());
    let mut hosts = Vec::new();
    for index in 0..2 {
        let path = |name: &str| format!("--{name}={}/{name}", root.path().display());
        let config = config_from_flags(&[
            &url,
            &format!("{}{index}", path("data")),
            &path("host-key"),
            &path("bucket-folder"),
            "--listen=127.0.0.1:0",
            "--metrics-listen=127.0.0.1:0",
        ]);
        let started = Box::pin(Host::start(&config, LinkKind::Channel)).await;
        hosts.push(started.unwrap());
    }
    let sender = Client::connect(&hosts[0], 1).await;
    check_watching(sender, Client::connect(&hosts[1], 2).await).await;

    // These writes send no notification, and are more than a front-end reads at once.
    let mut watcher = Client::connect(&hosts[1], 2).await;
    watcher.watch(&topic(3)).await;
    let options = store::postgres::PostgresOptions::new(&server.url(), 1, WAIT).unwrap();
    let database = store::Store::open_postgres(&options).await.unwrap();
    for number in 0..40 {
        let post = minca_sync::relay::Post {
            topic: topic(3),
            blob: blob(number, 10),
            sender: 0,
        };
        let mail = store::NewMail {
            post,
            source: number.into(),
            ttl: 3600,
        };
        let stored = store::Store::store_mail(&database, &mail, 1 << 20, clock::unix_seconds());
        stored.await.unwrap().unwrap();
    }
    for number in 0..40 {
        assert_eq!(blobs(&watcher.receive().await), [blob(number, 10)]);
    }
    drop(watcher);
    for host in hosts {
        host.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owner_of_an_inbox_can_purge_it() {
    let kit = Kit::start().await;
    let [owner, stranger] = [1, 2].map(|byte| SigningKey::from_scalar(&[byte; 32]).unwrap());
    let sign = |key: &SigningKey| base64url::encode(key.did().point());
    let topic = inbox_topic(&sign(&owner));
    let purge = |key: &SigningKey, challenge: &Value, ids: Option<&[String]>| {
        let label = purge_label(&topic, challenge["nonce"].as_str().unwrap(), ids);
        let sig = base64url::encode(&key.sign(label.as_bytes()));
        json!({"type": "purge", "topic": topic, "sign": sign(key), "sig": sig, "ids": ids})
    };
    let mut client = Client::connect(kit.host(), 1).await;
    for blob in ["one", "two", "three"] {
        client.drop(&topic, blob).await;
    }
    let challenge = json!({"type": "challenge"});
    let nonce = client.call(challenge.clone()).await;
    for key in [&stranger, &owner] {
        // The stranger's attempt uses up the nonce.
        assert_eq!(
            client.call(purge(key, &nonce, None)).await["type"],
            "refused"
        );
    }

    let nonce = client.call(challenge.clone()).await;
    let purged = client
        .call(purge(&owner, &nonce, Some(&[mail_id("two")])))
        .await;
    assert_eq!(
        purged,
        json!({"type": "purged", "topic": topic, "count": 1})
    );
    assert_eq!(blobs(&client.fetch(&topic, 0).await), ["one", "three"]);
    let nonce = client.call(challenge).await;
    assert_eq!(client.call(purge(&owner, &nonce, None)).await["count"], 2);
    drop(client);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_are_offered_turn_credentials() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "turn-s3cret\n").unwrap();
    let file = format!("--mailbox-turn-secret-file={}", secret.path().display());
    let mut kit =
        Kit::start_with(&["--mailbox-turn-urls=turn:a.example,turns:b.example", &file]).await;
    kit.register_secret("turn-s3cret");
    let mut client = Client::connect(kit.host(), 1).await;
    client.send(json!({"type": "ice"})).await;
    client.assert_idle().await;

    let offer = client.watch(&topic(1)).await;
    let server = &offer["payload"]["servers"][0];
    assert_eq!(server["urls"], json!(["turn:a.example", "turns:b.example"]));
    let username = server["username"].as_str().unwrap();
    assert_eq!(
        server["credential"],
        turn_credential(b"turn-s3cret", username)
    );
    assert_eq!(client.receive().await["type"], "mail");
    assert_eq!(client.call(json!({"type": "ice"})).await["type"], "ice");
    drop(client);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mailbox_that_is_turned_off_answers_404() {
    let kit = Kit::start_with(&["--mailbox-enabled=false"]).await;
    assert_eq!(Client::try_connect(kit.host(), 1).await.err(), Some(404));
    kit.finish().await;
}
