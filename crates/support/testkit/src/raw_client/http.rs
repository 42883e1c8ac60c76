//! Hand-written HTTP/1.1 requests and responses, including the WebSocket upgrade.

use std::io;
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};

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
        self = self.without(name);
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
pub(super) async fn read_response(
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
