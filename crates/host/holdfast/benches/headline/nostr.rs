//! The `tenants` workload on `nostr-rs-relay` with its default settings, for comparison.
//!
//! All events are text notes without tags, which are the cheapest for the relay to store.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use clock::UnixTime;
use k256::schnorr::SigningKey;
use minca_record::hash::sha256;
use minca_record::hex;
use serde_json::json;
use testkit::postgres_server::free_port;
use testkit::raw_client::{RawFrame, RawSocket, TEXT, UpgradeRequest};
use tokio::net::TcpStream;

use crate::client::{self, Client, Request, TIMEOUT};
use crate::host::{Process, Storage};
use crate::report::Report;
use crate::tenant::{parallel_map, random_text};
use crate::writes::{Cost, TENANTS, WARM_UP, WRITES, measure};
use crate::{Run, scaled};

pub(crate) async fn nostr(run: Run, report: &mut Report) {
    let cost = relay_cost(run, TENANTS, WRITES).await;
    cost.report_cpu(report, None);
    cost.report_details(report);
    // The relay copies each event to every connection's task, even without subscriptions.
    let cost = relay_cost(run, 10, 1_000).await;
    report.add("host CPU per write with 10 connections", cost.host, None);
}

async fn relay_cost(run: Run, connections: usize, writes: usize) -> Cost {
    let storage = Storage::empty(run.backend);
    let (relay, address) = start_relay(&storage).await;
    let count = WARM_UP + scaled(writes, run.scale);
    let scripts = parallel_map(&mut vec![(); connections], |()| {
        let key = SigningKey::from_slice(&rand::random::<[u8; 32]>()).unwrap();
        (0..count).map(|_| event(&key)).collect::<Vec<_>>()
    });
    let mut clients = Vec::new();
    for script in scripts {
        let socket = RawSocket::open(address, &UpgradeRequest::new("/"), TIMEOUT).await;
        let socket = socket.unwrap();
        let requests = script.into_iter();
        clients.push(Client { socket, requests });
    }
    client::run(&mut clients, WARM_UP).await;
    measure(&storage, relay.0.id(), &mut clients).await
}

async fn start_relay(storage: &Storage) -> (Process, SocketAddr) {
    let port = free_port();
    let mut config = format!("[network]\naddress = '127.0.0.1'\nport = {port}\n");
    if let Some(server) = &storage.postgres {
        let url = server.url();
        config += &format!("[database]\nengine = 'postgres'\nconnection = '{url}'\n");
    }
    std::fs::write(storage.folder().join("config.toml"), config).unwrap();
    let relay = Command::new("nostr-rs-relay")
        .args(["--config", "config.toml"])
        .current_dir(storage.folder())
        .env("RUST_LOG", "warn")
        .stdout(Stdio::null())
        .spawn()
        .expect("no relay on PATH: install protoc, then run `cargo install nostr-rs-relay`");
    let mut relay = Process(relay);
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    while TcpStream::connect(address).await.is_err() {
        assert!(relay.0.try_wait().unwrap().is_none(), "the relay exited");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    (relay, address)
}

/// Signs an event (NIP-01).
fn event(key: &SigningKey) -> Request {
    let author = hex::encode(&key.verifying_key().to_bytes());
    let now = UnixTime::now().seconds();
    let content = random_text();
    let digest = sha256(
        json!([0, author, now, 1, [], content])
            .to_string()
            .as_bytes(),
    );
    let signature = key.sign_raw(&digest, &rand::random()).unwrap();
    let id = hex::encode(&digest);
    let message = json!(["EVENT", {
        "id": id, "pubkey": author, "created_at": now, "kind": 1, "tags": [], "content": content,
        "sig": hex::encode(&signature.to_bytes()),
    }]);
    Request {
        frame: RawFrame::new(TEXT, message.to_string()).encode(),
        // The empty string distinguishes a stored event from a duplicate.
        response: (r#"["OK","#, format!(r#""{id}",true,"""#)),
        writes: 1,
    }
}
