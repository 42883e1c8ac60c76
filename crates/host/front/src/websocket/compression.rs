//! Negotiates `permessage-deflate` (RFC 7692), and compresses outgoing messages.
//!
//! Each message is compressed on its own, so an idle socket holds no compression state
//! (docs/decisions/0041).

use crate::websocket::frame::TRAILER;
use bytes::Bytes;
use http::header::SEC_WEBSOCKET_EXTENSIONS;
use http::{HeaderMap, HeaderValue};
use minca_sync::message::is_file_message;
use miniz_oxide::DataFormat;
use miniz_oxide::deflate::core::{CompressorOxide, TDEFLFlush, TDEFLStatus, compress_to_output};
use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The sizes of the messages that are compressed, in bytes. Some versions of Node's client refuse
/// to inflate more than 4 MiB.
const SIZES: RangeInclusive<usize> = 16 << 10..=4 << 20;

const LEVEL: u8 = 1;

/// A message that waits this long for a thread is sent uncompressed. Compression saves about
/// as much time on a typical connection.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// The `Sec-WebSocket-Extensions` of the response, if the request has an acceptable offer.
pub(crate) fn negotiate(request: &HeaderMap) -> Option<HeaderValue> {
    let lines = request.get_all(SEC_WEBSOCKET_EXTENSIONS).iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    let accepted = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
    lines
        .flat_map(|line| line.split(','))
        .any(is_acceptable)
        .then_some(HeaderValue::from_static(accepted))
}

/// An offer with `server_max_window_bits` is declined, because the compressor's window is fixed.
fn is_acceptable(offer: &str) -> bool {
    let mut parts = offer.split(';').map(str::trim);
    let mut seen = HashSet::new();
    parts.next() == Some("permessage-deflate")
        && parts.all(|parameter| {
            let (name, value) = match parameter.split_once('=') {
                Some((name, value)) => (name.trim(), Some(value.trim().trim_matches('"'))),
                None => (parameter, None),
            };
            let is_window = |bits: &str| matches!(bits.parse(), Ok(8..=15_u8));
            let is_valid = match name {
                "server_no_context_takeover" | "client_no_context_takeover" => value.is_none(),
                "client_max_window_bits" => value.is_none_or(is_window),
                _ => false,
            };
            is_valid && seen.insert(name)
        })
}

/// Whether compressing `message` is worth its CPU time. File contents are usually encrypted.
pub(crate) fn is_compressible(message: &[u8]) -> bool {
    SIZES.contains(&message.len()) && !is_file_message(message)
}

/// One socket's access to the threads that compress.
#[derive(Clone, Debug)]
pub(crate) struct Compressor {
    /// The address's places in the queue for `threads`. It has few, so addresses take turns.
    turns: Arc<Semaphore>,
    threads: Arc<Semaphore>,
}

impl Compressor {
    pub(crate) fn new(turns: Arc<Semaphore>, threads: Arc<Semaphore>) -> Self {
        Self { turns, threads }
    }

    /// The compressed message. `None` if it is no smaller, or if all threads stay busy.
    pub(crate) async fn compress(self, message: Bytes) -> Option<Bytes> {
        let acquire = async {
            let turn = self.turns.acquire_owned().await.ok()?;
            Some((turn, self.threads.acquire_owned().await.ok()?))
        };
        let permits = timeout(MAX_WAIT, acquire).await.ok()??;
        let compressed = spawn_blocking(move || {
            let _permits = permits;
            deflate(&message)
        });
        compressed.await.ok()?
    }
}

fn deflate(message: &[u8]) -> Option<Bytes> {
    let mut compressor = CompressorOxide::default();
    compressor.set_format_and_level(DataFormat::Raw, LEVEL);
    let mut output = Vec::with_capacity(message.len() / 2);
    let (status, _) = compress_to_output(&mut compressor, message, TDEFLFlush::Sync, |part| {
        output.extend_from_slice(part);
        output.len() < message.len()
    });
    if status != TDEFLStatus::Okay {
        return None;
    }
    output.truncate(output.strip_suffix(&TRAILER)?.len());
    Some(output.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_offers_without_a_server_window_are_accepted() {
        for (offers, is_accepted) in [
            ("permessage-deflate", true),
            ("permessage-deflate; client_max_window_bits", true),
            ("permessage-deflate;client_max_window_bits=\"10\"", true),
            ("permessage-deflate; server_no_context_takeover", true),
            ("x-webkit-deflate-frame, permessage-deflate", true),
            (
                "permessage-deflate; server_max_window_bits=10, permessage-deflate",
                true,
            ),
            ("permessage-deflate; server_max_window_bits=10", false),
            ("permessage-deflate; client_max_window_bits=16", false),
            (
                "permessage-deflate; client_max_window_bits; client_max_window_bits",
                false,
            ),
            ("permessage-deflate; client_no_context_takeover=1", false),
            ("permessage-deflate; unknown", false),
            ("x-webkit-deflate-frame", false),
            ("", false),
        ] {
            let headers = [(SEC_WEBSOCKET_EXTENSIONS, HeaderValue::from_static(offers))];
            let response = negotiate(&headers.into_iter().collect());
            assert_eq!(response.is_some(), is_accepted, "{offers}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_stays_uncompressed_if_all_threads_stay_busy() {
        let [turns, threads] = [1, 0].map(|permits| Arc::new(Semaphore::new(permits)));
        let compressor = Compressor::new(turns, Arc::clone(&threads));
        let message = Bytes::from(vec![0; 1 << 16]);
        assert_eq!(compressor.clone().compress(message.clone()).await, None);
        threads.add_permits(1);
        assert!(compressor.compress(message).await.unwrap().len() < 1 << 10);
    }
}
