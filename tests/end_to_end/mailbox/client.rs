//! A raw mailbox client.

use serde_json::{Value, json};
use server::roles::Host;
use testkit::raw_client::{RawOpenError, RawSocket, UpgradeRequest};
use tokio::net::TcpSocket;

use crate::support::WAIT;

pub struct Client {
    pub socket: RawSocket,
}

/// A distinct topic for each number.
pub fn topic(number: u32) -> String {
    format!("t{number:042}")
}

/// A distinct blob of `length` characters for each number.
pub fn blob(number: u32, length: usize) -> String {
    format!("{number:_>length$}")
}

/// The blobs of a `mail` message.
pub fn blobs(mail: &Value) -> Vec<String> {
    let items = mail["items"].as_array().unwrap_or_else(|| panic!("{mail}"));
    let blob = |item: &Value| item["blob"].as_str().unwrap().to_owned();
    items.iter().map(blob).collect()
}

impl Client {
    /// Connects from the address `127.0.1.<address>`.
    pub async fn connect(host: &Host, address: u8) -> Client {
        Client::try_connect(host, address).await.unwrap()
    }

    /// Returns the status if the upgrade is refused.
    pub async fn try_connect(host: &Host, address: u8) -> Result<Client, u16> {
        Client::open(host, address, UpgradeRequest::new("/")).await
    }

    /// Connects as `client` through a proxy at `127.0.1.1`.
    pub async fn try_connect_as(host: &Host, client: &str) -> Result<Client, u16> {
        let request = UpgradeRequest::new("/").header("X-Forwarded-For", client);
        Client::open(host, 1, request).await
    }

    async fn open(host: &Host, address: u8, request: UpgradeRequest) -> Result<Client, u16> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 1, address], 0).into()).unwrap();
        let stream = socket.connect(host.address()).await.unwrap();
        match RawSocket::open_on(stream, &request, WAIT).await {
            Ok(socket) => Ok(Client { socket }),
            Err(RawOpenError::Rejected(response)) => Err(response.status),
            Err(error) => panic!("{error}"),
        }
    }

    pub async fn send(&mut self, message: Value) {
        self.socket.send_text(&message.to_string()).await.unwrap();
    }

    pub async fn receive(&mut self) -> Value {
        serde_json::from_str(&self.socket.recv_text(WAIT).await.unwrap()).unwrap()
    }

    /// Sends a request and returns the next message.
    pub async fn call(&mut self, message: Value) -> Value {
        self.send(message).await;
        self.receive().await
    }

    pub async fn drop(&mut self, topic: &str, blob: &str) -> Value {
        self.call(json!({"type": "drop", "topic": topic, "blob": blob}))
            .await
    }

    pub async fn fetch(&mut self, topic: &str, after: u64) -> Value {
        self.call(json!({"type": "fetch", "topic": topic, "after": after}))
            .await
    }

    pub async fn watch(&mut self, topic: &str) -> Value {
        self.call(json!({"type": "fetch", "topic": topic, "watch": true}))
            .await
    }

    pub async fn publish(&mut self, topic: &str, blob: &str) {
        self.send(json!({"type": "drop", "topic": topic, "blob": blob, "ttl": 0}))
            .await;
    }

    /// Asserts that all earlier requests are handled and no message is waiting.
    pub async fn assert_idle(&mut self) {
        assert_eq!(
            self.call(json!({"type": "ping"})).await,
            json!({"type": "pong"})
        );
    }
}
