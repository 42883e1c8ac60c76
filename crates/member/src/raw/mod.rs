//! The low-level test client (04 §8). It sends arbitrary WebSocket and HTTP data, valid or not, and
//! reports exactly what the host sends back.

mod frame;
mod hello;

use std::io;
use std::time::Duration;

use minca_record::base64url;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_sync::handshake::Nonce;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::Instant;

pub use frame::{
    BINARY, CLOSE, CONTINUATION, DEFAULT_MASK, PING, PONG, RawFrame, ReceivedFrame, TEXT,
    parse_frame,
};
pub use hello::{RawHello, append_json_field};

/// Maximum size of an HTTP response head.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// An HTTP response other than `101 Switching Protocols`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The reason phrase.
    pub reason: String,
    /// The headers in the order received, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The body, read until it was complete, the host closed the connection or the timeout expired.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the first header called `name`, which must be lowercase.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self
            .headers
            .iter()
            .find(|(header_name, _)| header_name == name);
        found.map(|(_, value)| value.as_str())
    }
}

/// An error opening a raw WebSocket.
#[derive(Debug, Error)]
pub enum RawOpenError {
    /// The connection could not be established, or failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The host rejected the upgrade.
    #[error("the host returned HTTP {} {}", .0.status, .0.reason)]
    Rejected(Box<HttpResponse>),
    /// The response is not HTTP.
    #[error("the response is not HTTP")]
    NotHttp,
    /// No response arrived in time.
    #[error("timed out waiting for a response")]
    TimedOut,
}

/// A WebSocket upgrade request whose method, target and headers can be modified.
#[derive(Clone, Debug)]
pub struct UpgradeRequest {
    /// The method.
    pub method: String,
    /// The path and query, sent verbatim.
    pub target: String,
    /// The headers, in order.
    pub headers: Vec<(String, String)>,
}

impl UpgradeRequest {
    /// Creates a well-formed upgrade request.
    pub fn new(target: &str) -> UpgradeRequest {
        let headers = [
            ("Host", "localhost"),
            ("Connection", "Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        UpgradeRequest {
            method: "GET".to_owned(),
            target: target.to_owned(),
            headers: headers
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .to_vec(),
        }
    }

    /// Creates an upgrade request for a space at `/peer`.
    pub fn for_space(space: &str) -> UpgradeRequest {
        UpgradeRequest::new(&format!("/peer?space={space}"))
    }

    /// Sets a header, replacing any with the same name.
    pub fn header(mut self, name: &str, value: &str) -> UpgradeRequest {
        let without = self.without(name);
        self = without;
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Removes a header.
    pub fn without(mut self, name: &str) -> UpgradeRequest {
        self.headers
            .retain(|(header_name, _)| !header_name.eq_ignore_ascii_case(name));
        self
    }

    /// Returns the request's wire encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut head = format!("{} {} HTTP/1.1\r\n", self.method, self.target);
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        head += "\r\n";
        head.into_bytes()
    }
}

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
    /// A ping. It is answered if [`RawSocket::auto_pong`] is set.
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
    partial_message: Option<(u8, Vec<u8>)>,
    opened_at: Instant,
    /// Whether pings are answered automatically. Defaults to `true`.
    pub auto_pong: bool,
}

impl RawSocket {
    /// Connects over plain TCP and upgrades, without starting the handshake.
    ///
    /// # Errors
    /// [`RawOpenError`].
    pub async fn open(
        address: impl ToSocketAddrs,
        upgrade: &UpgradeRequest,
        timeout: Duration,
    ) -> Result<RawSocket, RawOpenError> {
        let stream = TcpStream::connect(address).await?;
        RawSocket::open_on(stream, upgrade, timeout).await
    }

    /// Like [`open`](RawSocket::open), on an existing TCP connection.
    ///
    /// # Errors
    /// [`RawOpenError`].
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
            partial_message: None,
            opened_at: Instant::now(),
            auto_pong: true,
        })
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send(&mut self, frame: &RawFrame) -> io::Result<()> {
        self.send_bytes(&frame.encode()).await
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

    /// Collects events until the stream ends or stays idle for `idle_timeout`.
    pub async fn recv_all(&mut self, idle_timeout: Duration) -> Vec<TimedEvent> {
        let mut events = Vec::new();
        while let Some(received) = self.recv(idle_timeout).await {
            let is_last = matches!(received.event, SocketEvent::Eof | SocketEvent::Reset);
            events.push(received);
            if is_last {
                break;
            }
        }
        events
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

    /// Returns the TCP stream and the bytes that were read but not yet parsed.
    pub fn into_stream(self) -> (TcpStream, Vec<u8>) {
        (self.stream, self.unread)
    }

    async fn next_event(&mut self) -> SocketEvent {
        loop {
            if let Some((frame, consumed)) = parse_frame(&self.unread) {
                self.unread.drain(..consumed);
                match self.handle_frame(frame) {
                    None => continue,
                    Some(SocketEvent::Ping(payload)) if self.auto_pong => {
                        // A failed send shows up on the next read.
                        let _ = self.send(&RawFrame::new(PONG, payload.clone())).await;
                        return SocketEvent::Ping(payload);
                    }
                    Some(event) => return event,
                }
            }
            match self.stream.read_buf(&mut self.unread).await {
                Ok(0) => return SocketEvent::Eof,
                Ok(_) => {}
                Err(_) => return SocketEvent::Reset,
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

/// Sends raw bytes as an HTTP request and reads the response.
///
/// # Errors
/// Any [`RawOpenError`] except [`Rejected`](RawOpenError::Rejected).
pub async fn http(
    address: impl ToSocketAddrs,
    request: &[u8],
    timeout: Duration,
) -> Result<HttpResponse, RawOpenError> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request).await?;
    let pending = read_response(&mut stream, timeout);
    let response = tokio::time::timeout(2 * timeout, pending).await;
    Ok(response.unwrap_or(Err(RawOpenError::TimedOut))?.0)
}

/// Reads an HTTP response. For a `101`, also returns the bytes read past the head.
async fn read_response(
    stream: &mut TcpStream,
    timeout: Duration,
) -> Result<(HttpResponse, Vec<u8>), RawOpenError> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break end;
        }
        if bytes.len() > MAX_HEAD_BYTES || stream.read_buf(&mut bytes).await? == 0 {
            return Err(RawOpenError::NotHttp);
        }
    };
    let head = std::str::from_utf8(&bytes[..end]).map_err(|_| RawOpenError::NotHttp)?;
    let mut response = parse_head(head).ok_or(RawOpenError::NotHttp)?;
    let mut rest = bytes.split_off(end + 4);
    if response.status == 101 {
        return Ok((response, rest));
    }
    let length = response
        .header("content-length")
        .and_then(|length| length.parse::<usize>().ok());
    let read_body = async {
        while length.is_none_or(|length| rest.len() < length)
            && matches!(stream.read_buf(&mut rest).await, Ok(1..))
        {}
    };
    // A response without a length may keep the connection open, so use what has arrived by then.
    let _ = tokio::time::timeout(timeout / 2, read_body).await;
    response.body = rest;
    Ok((response, Vec::new()))
}

fn parse_head(head: &str) -> Option<HttpResponse> {
    let mut lines = head.split("\r\n");
    let mut status_line = lines.next()?.splitn(3, ' ');
    status_line
        .next()
        .filter(|version| version.starts_with("HTTP/1."))?;
    let status = status_line.next()?.parse().ok()?;
    let reason = status_line.next().unwrap_or_default().to_owned();
    let headers = lines
        .map(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_ascii_lowercase(), value.trim().to_owned()))
        })
        .collect::<Option<_>>()?;
    Some(HttpResponse {
        status,
        reason,
        headers,
        body: Vec::new(),
    })
}

/// Encodes 16 bytes as a `Sec-WebSocket-Key`.
pub fn websocket_key(bytes: [u8; 16]) -> String {
    // Padded standard base64 and base64url differ in two characters and the padding.
    base64url::encode(&bytes)
        .replace('-', "+")
        .replace('_', "/")
        + "=="
}
