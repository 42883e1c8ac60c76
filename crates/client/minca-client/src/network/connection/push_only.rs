//! A lightweight connection for load generation. It pushes pre-signed versions and has no replica.

use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::url::NodeUrl;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::message::{Message as SyncMessage, write_push_update, write_versions, write_want};
use tokio_tungstenite::tungstenite::Message;

use super::dial::{self, DialParams, Socket};
use super::error::{ConnectionError, DialError, check_sync_version, message_or_error};
use crate::replica::protocol::parse_message;

/// Encodes a request for versions (05 §6.4). The request id is constant, so send one at a time.
pub fn want(from: &Did, ids: &[ContentId]) -> Vec<u8> {
    write_sync(from, |out| write_want(out, 1u32.into(), ids))
}

/// Encodes a live push of one version (05 §7) from the session key `from`.
pub fn live_push(from: &Did, version: &[u8]) -> Vec<u8> {
    write_sync(from, |out| write_push_update(out, version))
}

/// Encodes an unsolicited batch (05 §6.3) of at most [`MAX_IDS`](minca_sync::message::MAX_IDS)
/// versions.
pub fn batch<'a>(from: &Did, versions: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    write_sync(from, |out| write_versions(out, None, versions))
}

/// Connects, performs the handshake, and sends `who` with `note`. No hello is sent, so no
/// reconciliation starts.
///
/// # Errors
/// [`DialError`] if connecting or the handshake fails.
pub async fn open(
    url: &NodeUrl,
    params: &DialParams<'_>,
    note: Option<&Value>,
) -> Result<(Pusher, ResponseReader), DialError> {
    let (mut socket, _) = dial::dial(url, params).await?;
    let who = write_who(&params.session.did(), note);
    socket.send(Message::binary(who)).await?;
    let (sink, stream) = socket.split();
    Ok((Pusher { sink }, ResponseReader { stream }))
}

/// The sending half of a push-only connection.
pub struct Pusher {
    sink: SplitSink<Socket, Message>,
}

impl std::fmt::Debug for Pusher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pusher").finish_non_exhaustive()
    }
}

impl Pusher {
    /// Sends one message. Waits for socket backpressure but not for a response.
    ///
    /// # Errors
    /// [`ConnectionError::Closed`] or [`ConnectionError::WebSocket`].
    pub async fn send(&mut self, message: Vec<u8>) -> Result<(), ConnectionError> {
        Ok(self.sink.send(Message::binary(message)).await?)
    }
}

/// A message from the host that concerns the versions in flight.
#[derive(Debug, PartialEq, Eq)]
pub enum Feedback {
    /// The host has stored the versions with these ids.
    Stored(Vec<ContentId>),
    /// The host invites the device to compare sums (05 §6.2). It sends this hello periodically, and
    /// after a change of worker, which may have lost versions or their acknowledgements.
    Announcement,
}

/// The receiving half of a push-only connection. Pings are answered only while it is being read.
pub struct ResponseReader {
    stream: SplitStream<Socket>,
}

impl std::fmt::Debug for ResponseReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResponseReader").finish_non_exhaustive()
    }
}

impl ResponseReader {
    /// Returns the ids in the next `stored` message. Other messages are skipped.
    ///
    /// # Errors
    /// [`ConnectionError::Closed`] or [`ConnectionError::WebSocket`], or
    /// [`ConnectionError::OutdatedHost`].
    pub async fn next_stored(&mut self) -> Result<Vec<ContentId>, ConnectionError> {
        self.next_matching(stored_ids).await
    }

    /// Returns the next `stored` message, or the next hello that is not a reply. Other messages are
    /// skipped.
    ///
    /// # Errors
    /// [`ConnectionError::Closed`] or [`ConnectionError::WebSocket`], or
    /// [`ConnectionError::OutdatedHost`].
    pub async fn next_feedback(&mut self) -> Result<Feedback, ConnectionError> {
        self.next_matching(|message| match message {
            SyncMessage::Stored(stored) => Some(Feedback::Stored(stored.ids)),
            SyncMessage::Hello(hello) if !hello.reply => Some(Feedback::Announcement),
            _ => None,
        })
        .await
    }

    /// Returns the versions up to the end of the next response to a [`want`]. A host may begin a long
    /// response in messages that name no request. Other messages are skipped.
    ///
    /// # Errors
    /// [`ConnectionError::Closed`] or [`ConnectionError::WebSocket`], or
    /// [`ConnectionError::OutdatedHost`].
    pub async fn next_versions(&mut self) -> Result<Vec<Value>, ConnectionError> {
        let mut versions = Vec::new();
        loop {
            let next = self.next_matching(|message| match message {
                SyncMessage::Versions(part) => Some(part),
                _ => None,
            });
            let part = next.await?;
            versions.extend(part.versions);
            if part.id.is_some() {
                return Ok(versions);
            }
        }
    }

    async fn next_matching<T>(
        &mut self,
        select: fn(SyncMessage) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        loop {
            if let Message::Binary(bytes) = message_or_error(self.stream.next().await)?
                && let Some(payload) = sync_payload(&bytes)
            {
                check_sync_version(&payload)?;
                if let Some(selected) = parse_message(payload).ok().and_then(select) {
                    return Ok(selected);
                }
            }
        }
    }
}

fn stored_ids(message: SyncMessage) -> Option<Vec<ContentId>> {
    match message {
        SyncMessage::Stored(stored) => Some(stored.ids),
        _ => None,
    }
}

pub(super) fn parse_sync_message(bytes: &[u8]) -> Option<SyncMessage> {
    parse_message(sync_payload(bytes)?).ok()
}

fn sync_payload(bytes: &[u8]) -> Option<Value> {
    let envelope = Envelope::parse(Frame::Binary(bytes)).ok()??;
    (envelope.kind == Kind::Sync).then_some(envelope.payload)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::model::identity::Account;
    use minca_sync::message::write_stored;

    #[test]
    fn parse_stored_ignores_other_messages() {
        let parse_stored = |bytes: &[u8]| stored_ids(parse_sync_message(bytes)?);
        let did = Account::from_seed([1; 16]).did();
        let id = ContentId::of(b"version");
        let stored = write_sync(&did, |out| write_stored(out, [&id]));
        assert_eq!(parse_stored(&stored), Some(vec![id]));
        let version = format!(r#"{{"collection":"app.load","id":"{id}"}}"#);
        for other in [
            live_push(&did, version.as_bytes()),
            batch(&did, [version.as_bytes()]),
            write_who(&did, None),
            b"no JSON".to_vec(),
        ] {
            assert_eq!(parse_stored(&other), None);
        }
    }

    #[test]
    fn pushes_parse_as_the_expected_message_type() {
        let did = Account::from_seed([1; 16]).did();
        let version: &[u8] = br#"{"collection":"app.load"}"#;
        let parse = |bytes: Vec<u8>| {
            let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
            SyncMessage::from_json(envelope.payload).unwrap()
        };
        assert_matches!(parse(live_push(&did, version)), SyncMessage::PushUpdate(_));
        let SyncMessage::Versions(versions) = parse(batch(&did, [version, version])) else {
            panic!("expected versions");
        };
        assert_eq!((versions.id, versions.versions.len()), (None, 2));
    }
}
