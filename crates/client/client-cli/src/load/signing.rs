//! Signs a run's versions in advance, so that signing does not distort latencies.

use std::time::Duration;

use anyhow::{Result, ensure};
use clock::UnixTime;
use minca_client::advanced::connection::push_only::{batch, live_push};
use minca_client::advanced::identity::Device;
use minca_client::advanced::space::draft::{Draft, Position, new_record_key};
use minca_client::{Randomness, Space};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::version::{LogPosition, Version};
use minca_sync::envelope::MAX_MESSAGE_BYTES;

use super::schedule::Schedule;

/// The collection that all versions are written to.
const COLLECTION: &str = "app.load";

/// How versions are pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushKind {
    /// One at a time, as they are written (`push-update`).
    Live,
    /// In batches, as after a period offline (`versions`).
    Bulk,
}

/// A message that is ready to send.
#[derive(Debug)]
pub struct SignedMessage {
    /// Scheduled time, relative to the start.
    pub due: Duration,
    /// The encoded message.
    pub message: Vec<u8>,
    /// The versions it contains.
    pub ids: Vec<ContentId>,
}

/// Heap memory of a message, in bytes.
fn heap_bytes(signed: &SignedMessage) -> u64 {
    (signed.message.capacity() + signed.ids.capacity() * size_of::<ContentId>()) as u64
}

/// The messages that one device sends.
#[derive(Debug)]
pub struct Script {
    /// How they are pushed.
    pub kind: PushKind,
    /// The author. Each socket needs its own device, because sockets with the same key replace each
    /// other.
    pub device: Device,
    /// The messages, in sending order.
    pub messages: Vec<SignedMessage>,
}

impl Script {
    /// Total number of versions.
    pub fn versions(&self) -> u64 {
        self.messages
            .iter()
            .map(|message| message.ids.len() as u64)
            .sum()
    }
}

/// The parameters of a [`Script`].
#[derive(Clone, Debug)]
pub struct ScriptPlan {
    /// The space to write to.
    pub space: Space,
    /// How versions are pushed.
    pub kind: PushKind,
    /// The author.
    pub device: Device,
    /// The schedule shared by all scripts of this kind.
    pub schedule: Schedule,
    /// This script's index, and the number of scripts.
    pub socket: (u32, u32),
    /// Bytes of text in each body.
    pub text_bytes: usize,
    /// Memory budget for the messages, in bytes.
    pub max_bytes: u64,
}

impl ScriptPlan {
    /// Signs every message.
    ///
    /// # Errors
    /// The memory budget or a size limit (04 §7.1) is exceeded, or randomness is unavailable.
    pub fn sign(mut self, now: UnixTime, randomness: &mut dyn Randomness) -> Result<Script> {
        let root = self.device.account().did();
        let did = self.device.did();
        let note = self.device.note(now, randomness)?;
        let (socket, sockets) = self.socket;

        let mut log_position = LogPosition { n: 0, prev: None };
        let mut messages = Vec::new();
        let mut bytes = 0;
        for number in self.schedule.socket_messages(socket, sockets) {
            let mut ids = Vec::new();
            let mut encoded = Vec::new();
            for _ in 0..self.schedule.versions_in(number) {
                let key = new_record_key(&root, COLLECTION, randomness)?;
                let body = Object::from([("text", random_text(self.text_bytes, randomness)?)]);
                let body =
                    self.space
                        .seal(COLLECTION, &key, body.into(), Vec::new(), randomness)?;

                let id = self.space.id();
                let mut draft =
                    Draft::new(id, COLLECTION, &key, Position::FIRST, log_position, now);
                draft = draft.body(body);
                if let Some(note) = &note {
                    draft = draft.set("proof", note.clone());
                }
                let version = Version::from_json(draft.sign(self.device.key()).into())?;

                log_position = LogPosition {
                    n: log_position.n + 1,
                    prev: Some(version.id()),
                };
                ids.push(version.id());
                encoded.push(version.encode());
            }

            let mut message = match (self.kind, encoded.as_slice()) {
                (PushKind::Live, [version]) => live_push(&did, version),
                _ => batch(&did, encoded.iter().map(Vec::as_slice)),
            };
            ensure!(
                message.len() <= MAX_MESSAGE_BYTES,
                "expected messages of at most {MAX_MESSAGE_BYTES} bytes, got one of {}: lower --batch or --body-size",
                message.len()
            );

            message.shrink_to_fit();
            ids.shrink_to_fit();
            let signed = SignedMessage {
                due: self.schedule.due(number),
                message,
                ids,
            };

            bytes += heap_bytes(&signed);
            ensure!(
                bytes <= self.max_bytes,
                "the pre-signed versions exceed {} bytes per device: lower the rate, --duration or --body-size",
                self.max_bytes
            );
            messages.push(signed);
        }

        Ok(Script {
            kind: self.kind,
            device: self.device,
            messages,
        })
    }
}

/// Random text, which compresses to no less than three quarters of its size.
fn random_text(length: usize, randomness: &mut dyn Randomness) -> Result<String> {
    let mut bytes = vec![0; (length * 3).div_ceil(4)];
    randomness.fill(&mut bytes)?;
    let mut text = base64url::encode(&bytes);
    text.truncate(length);
    Ok(text)
}
