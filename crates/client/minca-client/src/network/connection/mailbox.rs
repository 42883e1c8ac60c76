//! A client for a relay's mailbox, which stores the sealed invites of short links (07 §5).

use std::time::Duration;

use futures::SinkExt;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::url::{NodeUrl, RelayUrl};
use thiserror::Error;
use tokio_tungstenite::tungstenite::Message;

use super::DialError;
use super::dial::{Socket, next_message, upgrade, with_timeout};

/// Timeout for one call, including all pages of a fetch.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A relay's messages are at most this long.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// A full topic fills 16 pages, and hosted links may add one.
const MAX_PAGES: usize = 17;

/// An error calling a mailbox.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MailboxError {
    /// The relay is unreachable, has no mailbox or did not answer.
    #[error(transparent)]
    Connection(#[from] DialError),
    /// The relay refused the request, for this reason.
    #[error("the mailbox refused the request: {0:?}")]
    Refused(String),
    /// The URL is that of another kind of relay, such as a Nostr relay.
    #[error("relays of this kind are not supported")]
    UnsupportedKind,
}

/// Returns the relay that a host runs at the root of its sync endpoint's origin.
pub(crate) fn relay_of(node: &str) -> Option<RelayUrl> {
    let node = NodeUrl::parse_user_input(node).ok()?;
    let (scheme, rest) = node.address().split_once("://")?;
    let authority = rest.split(['/', '?']).next()?;
    format!("{scheme}://{authority}").parse().ok()
}

/// Stores `blob` under `topic` for `ttl`, or for the relay's maximum if that is shorter.
///
/// # Errors
/// [`MailboxError`] if the relay cannot be reached or refuses the blob.
pub async fn store(
    relay: &RelayUrl,
    topic: &str,
    blob: &str,
    ttl: Duration,
) -> Result<(), MailboxError> {
    let mut request = Object::from([("type", "drop"), ("topic", topic), ("blob", blob)]);
    // A `ttl` of 0 would publish the blob without storing it.
    request.insert("ttl", ttl.as_secs().max(1));
    let call = async {
        let mut socket = connect(relay).await?;
        call(&mut socket, &request, "dropped").await.map(drop)
    };
    with_timeout(TIMEOUT, "the mailbox", call).await
}

/// Returns the blobs stored under `topic`.
///
/// # Errors
/// [`MailboxError`] if the relay cannot be reached or refuses the request.
pub async fn fetch(relay: &RelayUrl, topic: &str) -> Result<Vec<String>, MailboxError> {
    let mut request = Object::from([("type", "fetch"), ("topic", topic)]);
    let pages = async {
        let mut socket = connect(relay).await?;
        let mut blobs = Vec::new();
        for _ in 0..MAX_PAGES {
            let page = call(&mut socket, &request, "mail").await?;
            let items = page.get("items").and_then(Value::as_array);
            for item in items.into_iter().flatten().filter_map(Value::as_object) {
                blobs.extend(item.str_member("blob").map(str::to_owned));
                if let Some(seq) = item.get("seq").and_then(Value::as_u64) {
                    request.insert("after", seq);
                }
            }
            if page.get("more") != Some(&Value::from(true)) {
                break;
            }
        }
        Ok(blobs)
    };
    with_timeout(TIMEOUT, "the mailbox", pages).await
}

async fn connect(relay: &RelayUrl) -> Result<Socket, MailboxError> {
    if relay.kind().is_some() {
        return Err(MailboxError::UnsupportedKind);
    }
    Ok(upgrade(relay.address(), &[], MAX_MESSAGE_BYTES).await?)
}

/// Sends a request and returns the first message of the type `expected`.
async fn call(
    socket: &mut Socket,
    request: &Object,
    expected: &str,
) -> Result<Object, MailboxError> {
    let text = String::from_utf8_lossy(&request.canonical()).into_owned();
    let sent = socket.send(Message::text(text)).await;
    sent.map_err(DialError::from)?;
    loop {
        let bytes = next_message(socket).await?.into_data();
        let Ok(Value::Object(message)) = from_slice(&bytes, MAX_MESSAGE_DEPTH) else {
            continue;
        };
        match message.str_member("type") {
            Some("refused") => {
                let reason = message.str_member("reason").unwrap_or_default();
                return Err(MailboxError::Refused(reason.chars().take(200).collect()));
            }
            Some(kind) if kind == expected => return Ok(message),
            _ => {}
        }
    }
}
