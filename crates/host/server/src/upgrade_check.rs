//! Opens a WebSocket through the public address, and checks that this host answers it.
//!
//! The request names no space, so the host closes the socket at once, without a worker (04 §5.3).
//! Every release does that, so the check also passes during a rolling upgrade.

use std::time::Duration;

use front::HOST_DID_HEADER;
use futures::{SinkExt, StreamExt};
use minca_record::did::Did;
use minca_sync::close::Close;
use reqwest::header::{
    ACCESS_CONTROL_EXPOSE_HEADERS, CONNECTION, HeaderMap, HeaderName, RETRY_AFTER,
    SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use reqwest::{Client, Response, StatusCode};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

/// The largest payload of a control frame (RFC 6455 §5.5). The check expects no other frame.
const MAX_FRAME_BYTES: usize = 125;

/// The ways in which a host closes a socket that names no space. It may also be stopping or busy.
const HOST_CLOSES: [Close; 3] = [
    Close::MissingSpace,
    Close::ShuttingDown,
    Close::TryAgainLater,
];

/// What happened to an upgrade, instead of the host's answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpgradeError {
    #[error("the upgrade got no answer in time")]
    Timeout,
    #[error("the upgrade failed: {}", outbound::describe(.0))]
    Request(#[from] reqwest::Error),
    #[error("the upgrade was answered with {0}")]
    Status(StatusCode),
    #[error("the upgrade reached another host")]
    OtherHost,
    #[error("the answer to the upgrade lacks the headers that accept it")]
    InvalidHeaders,
    #[error("the socket opened, but the host's answer did not arrive on it")]
    NoHostFrame,
}

/// Succeeds if the host `did` accepts an upgrade at `url` within `limit`, or refuses it because of
/// one of its own limits.
pub(crate) async fn check_upgrade(
    client: &Client,
    url: &str,
    did: &Did,
    limit: Duration,
) -> Result<(), UpgradeError> {
    let checked = timeout(limit, upgrade(client, url, did)).await;
    checked.unwrap_or(Err(UpgradeError::Timeout))
}

async fn upgrade(client: &Client, url: &str, did: &Did) -> Result<(), UpgradeError> {
    let key = generate_key();
    let request = client
        .get(format!("{url}/peer"))
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_KEY, &key)
        .header(SEC_WEBSOCKET_VERSION, "13");
    let response = request.send().await?;

    // A host names no DID if it refuses a connection without reading it, or if a proxy has removed
    // the check's user agent.
    let headers = response.headers();
    let named_did = headers.get(HOST_DID_HEADER);
    if named_did.is_some_and(|named| *named != did.to_string()) {
        return Err(UpgradeError::OtherHost);
    }

    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS if accepts(headers, &key) => receive_close(response).await,
        StatusCode::SWITCHING_PROTOCOLS => Err(UpgradeError::InvalidHeaders),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
            if named_did.is_some() || is_host_refusal(headers) =>
        {
            Ok(())
        }
        status => Err(UpgradeError::Status(status)),
    }
}

/// Whether a browser would accept a `101` with these headers (RFC 6455 §4.1).
fn accepts(headers: &HeaderMap, key: &str) -> bool {
    let accept = headers.get(SEC_WEBSOCKET_ACCEPT);
    accept.is_some_and(|accept| *accept == derive_accept_key(key.as_bytes()))
        && has_token(headers, UPGRADE, "websocket")
        && has_token(headers, CONNECTION, "upgrade")
}

/// Whether a refusal has the headers of every refusal by a host (08 §6.3). A proxy may send
/// `Retry-After` too, but it does not expose that header to web pages.
fn is_host_refusal(headers: &HeaderMap) -> bool {
    headers.contains_key(RETRY_AFTER)
        && has_token(headers, ACCESS_CONTROL_EXPOSE_HEADERS, "retry-after")
}

fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let lines = headers.get_all(name).into_iter();
    lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|entry| entry.trim().eq_ignore_ascii_case(token))
}

/// Waits for the host's close frame. A `101` alone proves little, because a proxy may send its own,
/// or forward the host's and nothing after it.
async fn receive_close(response: Response) -> Result<(), UpgradeError> {
    let io = response.upgrade().await?;
    let config = WebSocketConfig::default()
        .max_frame_size(Some(MAX_FRAME_BYTES))
        .max_message_size(Some(MAX_FRAME_BYTES));
    let mut socket = WebSocketStream::from_raw_socket(io, Role::Client, Some(config)).await;

    let frame = loop {
        match socket.next().await {
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
            Some(Ok(Message::Close(Some(frame)))) => break frame,
            _ => return Err(UpgradeError::NoHostFrame),
        }
    };
    // Sends the reply to the close frame. The result is already known, so a failure is ignored.
    let _ = socket.flush().await;

    let received = (u16::from(frame.code), frame.reason.as_str());
    let is_from_host = HOST_CLOSES
        .iter()
        .any(|close| (close.code(), close.reason()) == received);
    is_from_host.then_some(()).ok_or(UpgradeError::NoHostFrame)
}
