//! The low-level test client (04 §8). It sends arbitrary WebSocket and HTTP data, valid or not, and
//! reports exactly what the host sends back.

mod frame;
mod hello;
mod http;

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_sync::handshake::Nonce;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::Instant;

pub use frame::{
    BINARY, CLOSE, CONTINUATION, DEFAULT_MASK, PING, PONG, RawFrame, ReceivedFrame, TEXT,
    parse_frame,
};
pub use hello::RawHello;
use http::read_response;
pub use http::{HttpResponse, RawOpenError, UpgradeRequest, http};

/// A node's challenge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawChallenge {
    /// The node's claimed DID.
    pub node: Did,
    /// The node's nonce.
    pub nonce: Nonce,
}

/// A [`SocketEvent`] and its arrival time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// The time since the upgrade.
    pub at: Duration,
    /// The event.
    pub event: SocketEvent,
}

/// Something received on a [`RawSocket`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketEvent {
    /// A complete text message, not validated as UTF-8.
    Text(Vec<u8>),
    /// A complete binary message.
    Binary(Vec<u8>),
    /// A ping. It is answered automatically.
    Ping(Vec<u8>),
    /// A pong.
    Pong(Vec<u8>),
    /// A close frame with its optional code and its reason.
    Close(Option<u16>, String),
    /// A frame that a server must not send: masked, with an unexpected opcode, or with reserved
    /// bits.
    InvalidFrame(ReceivedFrame),
    /// The stream ended.
    Eof,
    /// The stream was reset or failed.
    Reset,
}

/// An upgraded WebSocket connection.
#[derive(Debug)]
pub struct RawSocket {
    stream: TcpStream,
    unread: Vec<u8>,
    queued: BytesMut,
    partial_message: Option<(u8, Vec<u8>)>,
    opened_at: Instant,
}

impl RawSocket {
    /// Connects over plain TCP and upgrades, without starting the handshake.
    pub async fn open(
        address: impl ToSocketAddrs,
        upgrade: &UpgradeRequest,
        timeout: Duration,
    ) -> Result<RawSocket, RawOpenError> {
        let stream = TcpStream::connect(address).await?;
        RawSocket::open_on(stream, upgrade, timeout).await
    }

    /// Like [`open`](RawSocket::open), on an existing TCP connection.
    pub async fn open_on(
        mut stream: TcpStream,
        upgrade: &UpgradeRequest,
        timeout: Duration,
    ) -> Result<RawSocket, RawOpenError> {
        stream.set_nodelay(true)?;
        stream.write_all(&upgrade.encode()).await?;
        let read_head = read_response(&mut stream, timeout);
        let (response, unread) = tokio::time::timeout(timeout, read_head)
            .await
            .unwrap_or(Err(RawOpenError::TimedOut))?;
        if response.status != 101 {
            return Err(RawOpenError::Rejected(Box::new(response)));
        }
        Ok(RawSocket {
            stream,
            unread,
            queued: BytesMut::new(),
            partial_message: None,
            opened_at: Instant::now(),
        })
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send(&mut self, frame: &RawFrame) -> io::Result<()> {
        self.send_bytes(&frame.encode()).await
    }

    /// Queues a frame, which is written while the socket [receives](RawSocket::recv). Pongs wait
    /// behind it.
    pub fn queue(&mut self, frame: &RawFrame) {
        self.queued.extend_from_slice(&frame.encode());
    }

    /// Sends an unfragmented text message.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send_text(&mut self, text: &str) -> io::Result<()> {
        self.send(&RawFrame::new(TEXT, text)).await
    }

    /// Sends an unfragmented binary message.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send_binary(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.send(&RawFrame::new(BINARY, bytes)).await
    }

    /// Writes raw bytes to the TCP stream.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// Sends bytes one by one, with a pause after each.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send_byte_by_byte(&mut self, bytes: &[u8], pause: Duration) -> io::Result<()> {
        for byte in bytes {
            self.stream.write_all(&[*byte]).await?;
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Returns the next event, or `None` after `timeout`. The socket is read only during these
    /// calls.
    pub async fn recv(&mut self, timeout: Duration) -> Option<TimedEvent> {
        let event = tokio::time::timeout(timeout, self.next_event())
            .await
            .ok()?;
        Some(TimedEvent {
            at: self.opened_at.elapsed(),
            event,
        })
    }

    /// Returns the next text message within `timeout`, skipping other events.
    pub async fn recv_text(&mut self, timeout: Duration) -> Option<String> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.recv(remaining).await?.event {
                SocketEvent::Text(text) => return String::from_utf8(text).ok(),
                SocketEvent::Eof | SocketEvent::Reset | SocketEvent::Close(..) => return None,
                _ => {}
            }
        }
    }

    /// Returns the node's challenge, or `None` if the next text message is invalid or does not
    /// arrive within `timeout`.
    pub async fn recv_challenge(&mut self, timeout: Duration) -> Option<RawChallenge> {
        let text = self.recv_text(timeout).await?;
        let object = from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH)
            .ok()?
            .into_object()?;
        let field = |name| object.get(name).and_then(Value::as_str);
        Some(RawChallenge {
            node: Did::parse(field("did")?).ok()?,
            nonce: Nonce::parse(field("nonce")?)?,
        })
    }

    /// Receives the challenge, sends the hello built by `hello`, and returns the text of the
    /// welcome without verifying it.
    ///
    /// # Errors
    /// The event that ended the connection, or `None` on timeout.
    pub async fn handshake(
        &mut self,
        timeout: Duration,
        hello: impl FnOnce(&RawChallenge) -> RawHello,
    ) -> Result<String, Option<SocketEvent>> {
        let challenge = self.recv_challenge(timeout).await.ok_or(None)?;
        let sent = self.send_text(&hello(&challenge).to_json()).await;
        sent.map_err(|_| Some(SocketEvent::Reset))?;
        loop {
            match self.recv(timeout).await.ok_or(None)?.event {
                SocketEvent::Text(text) => return Ok(String::from_utf8_lossy(&text).into_owned()),
                end @ (SocketEvent::Close(..) | SocketEvent::Eof | SocketEvent::Reset) => {
                    return Err(Some(end));
                }
                _ => {}
            }
        }
    }

    /// Waits up to `timeout` for a close frame or the end of the stream, skipping other events.
    pub async fn recv_close(&mut self, timeout: Duration) -> Option<SocketEvent> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let event = self.recv(remaining).await?.event;
            if matches!(
                event,
                SocketEvent::Close(..) | SocketEvent::Eof | SocketEvent::Reset
            ) {
                return Some(event);
            }
        }
    }

    async fn next_event(&mut self) -> SocketEvent {
        loop {
            if let Some((frame, consumed)) = parse_frame(&self.unread) {
                self.unread.drain(..consumed);
                match self.handle_frame(frame) {
                    None => continue,
                    Some(SocketEvent::Ping(payload)) => {
                        let pong = RawFrame::new(PONG, payload.clone());
                        if self.queued.is_empty() {
                            // A failed send shows up on the next read.
                            let _ = self.stream.write_all(&pong.encode()).await;
                        } else {
                            self.queue(&pong);
                        }
                        return SocketEvent::Ping(payload);
                    }
                    Some(event) => return event,
                }
            }
            let (mut reader, mut writer) = self.stream.split();
            let has_queued = !self.queued.is_empty();
            tokio::select! {
                biased;
                written = writer.write_buf(&mut self.queued), if has_queued => {
                    if written.is_err() {
                        self.queued.clear();
                    }
                }
                read = reader.read_buf(&mut self.unread) => match read {
                    Ok(0) => return SocketEvent::Eof,
                    Ok(_) => {}
                    Err(_) => return SocketEvent::Reset,
                },
            }
        }
    }

    /// Converts a frame to an event. Returns `None` for a non-final fragment.
    fn handle_frame(&mut self, frame: ReceivedFrame) -> Option<SocketEvent> {
        let is_invalid = frame.was_masked || frame.reserved != 0;
        match (frame.opcode, self.partial_message.take()) {
            _ if is_invalid => Some(SocketEvent::InvalidFrame(frame)),
            (TEXT | BINARY, None) => self.reassemble(frame.fin, frame.opcode, frame.payload),
            (CONTINUATION, Some((opcode, mut payload))) => {
                payload.extend_from_slice(&frame.payload);
                self.reassemble(frame.fin, opcode, payload)
            }
            (PING, message) => {
                self.partial_message = message;
                Some(SocketEvent::Ping(frame.payload))
            }
            (PONG, message) => {
                self.partial_message = message;
                Some(SocketEvent::Pong(frame.payload))
            }
            (CLOSE, _) => Some(match frame.payload.split_first_chunk() {
                None => SocketEvent::Close(None, String::new()),
                Some((code, reason)) => SocketEvent::Close(
                    Some(u16::from_be_bytes(*code)),
                    String::from_utf8_lossy(reason).into_owned(),
                ),
            }),
            _ => Some(SocketEvent::InvalidFrame(frame)),
        }
    }

    fn reassemble(&mut self, fin: bool, opcode: u8, payload: Vec<u8>) -> Option<SocketEvent> {
        if !fin {
            self.partial_message = Some((opcode, payload));
            return None;
        }
        Some(if opcode == TEXT {
            SocketEvent::Text(payload)
        } else {
            SocketEvent::Binary(payload)
        })
    }
}
