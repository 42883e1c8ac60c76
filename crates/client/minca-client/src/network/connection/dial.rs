//! Opens a connection to a node: TCP and TLS, the WebSocket upgrade, and the handshake (04 §5.2).

use std::time::Duration;

use clock::UnixTime;
use futures::{SinkExt, StreamExt};
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use minca_sync::close::Close;
use minca_sync::envelope::MAX_MESSAGE_BYTES;
use minca_sync::frame::Frame;
use minca_sync::handshake::{
    ClientView, HELLO_TIMEOUT_MS, Nonce, WelcomeError, check_welcome, parse_challenge, write_hello,
};
use rustls::pki_types::CertificateDer;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketConfig};

use super::error::{DialError, code_and_reason};
use super::stream::{Counted, Route, SEND_BUFFER_BYTES};

/// Limit on a socket's unsent bytes. Pongs bypass the send queue, so a host that pings without
/// reading could otherwise grow this buffer without bound.
const MAX_WRITE_BUFFER_BYTES: usize = 2 * MAX_MESSAGE_BYTES;

/// Timeout for the steps between the TCP connection and the end of the upgrade, and for closing.
const IO_TIMEOUT: Duration = Duration::from_millis(HELLO_TIMEOUT_MS);

/// Timeout for each handshake step. It exceeds the time for which a host may delay the handshake
/// while no worker owns the space's shard.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) type Socket = WebSocketStream<Counted>;

/// The client's credentials and TLS settings for one connection attempt.
#[derive(Clone, Debug)]
pub struct DialParams<'a> {
    /// The space id to put in the request.
    pub space: &'a str,
    /// The session key.
    pub session: &'a SigningKey,
    /// The read keys to prove for a private space, newest first.
    pub read_keys: Vec<&'a SigningKey>,
    /// A fresh nonce.
    pub nonce: Nonce,
    /// Certificates to trust in addition to the system's CAs.
    pub extra_roots: Vec<CertificateDer<'static>>,
}

/// Connects and performs the client side of the handshake. Returns the socket, on which no further
/// message has been sent, and the node's DID.
pub(super) async fn dial(
    url: &NodeUrl,
    params: &DialParams<'_>,
) -> Result<(Socket, Did), DialError> {
    let address = url.url_for_space(params.space);
    let mut socket = upgrade(&address, &params.extra_roots, MAX_MESSAGE_BYTES).await?;
    let did = params.session.did();
    let pin = url.pin();
    let view = ClientView {
        did: &did,
        space: params.space,
        nonce: &params.nonce,
        pin: pin.as_ref(),
    };

    let message = with_timeout(
        HANDSHAKE_TIMEOUT,
        "the challenge",
        next_message(&mut socket),
    )
    .await?;
    let challenge = match parse_challenge(as_frame(&message), &view) {
        Ok(challenge) => challenge,
        Err(close) => {
            close_with(&mut socket, close).await;
            return Err(DialError::InvalidChallenge);
        }
    };
    let hello = write_hello(&view, &challenge, params.session, &params.read_keys, None);
    socket.send(Message::text(hello)).await?;

    let welcome = with_timeout(HANDSHAKE_TIMEOUT, "the welcome", next_message(&mut socket)).await;
    let message = welcome.map_err(|error| match (error, pin) {
        // Another host's denial says nothing about this device's access.
        (DialError::Closed { code, .. }, Some(pin))
            if code == Some(Close::NotAReader.code()) && pin != challenge.node =>
        {
            DialError::PinMismatch {
                pin: Box::new(pin),
                found: Box::new(challenge.node),
            }
        }
        (error, _) => error,
    })?;
    let now = UnixTime::now().seconds();
    if let Err(error) = check_welcome(as_frame(&message), &view, &challenge, now) {
        close_with(&mut socket, Close::ProtocolError).await;
        return Err(match (error, pin) {
            (WelcomeError::PinMismatch, Some(pin)) => DialError::PinMismatch {
                pin: Box::new(pin),
                found: Box::new(challenge.node),
            },
            _ => DialError::InvalidWelcome,
        });
    }
    Ok((socket, challenge.node))
}

/// Opens a WebSocket that accepts messages of up to `max_message_bytes`.
pub(super) async fn upgrade(
    url: &str,
    extra_roots: &[CertificateDer<'static>],
    max_message_bytes: usize,
) -> Result<Socket, DialError> {
    let request = url.into_client_request()?;
    let route = Route::connect(request.uri()).await.map_err(DialError::Io)?;
    let config = WebSocketConfig::default()
        .write_buffer_size(SEND_BUFFER_BYTES as usize)
        .max_write_buffer_size(MAX_WRITE_BUFFER_BYTES)
        .max_message_size(Some(max_message_bytes))
        .max_frame_size(Some(max_message_bytes));

    let upgrade = async {
        let stream = route.open(extra_roots).await.map_err(DialError::Io)?;
        let (socket, _) =
            tokio_tungstenite::client_async_with_config(request, stream, Some(config)).await?;
        Ok(socket)
    };
    with_timeout(IO_TIMEOUT, "the WebSocket upgrade", Box::pin(upgrade)).await
}

pub(super) async fn with_timeout<T, E: From<DialError>>(
    timeout: Duration,
    step: &'static str,
    future: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    tokio::time::timeout(timeout, future)
        .await
        .unwrap_or(Err(DialError::TimedOut { step }.into()))
}

/// Returns the next text or binary message.
pub(super) async fn next_message(socket: &mut Socket) -> Result<Message, DialError> {
    let frame = loop {
        match socket.next().await.transpose()? {
            Some(message @ (Message::Text(_) | Message::Binary(_))) => return Ok(message),
            Some(Message::Close(frame)) => break frame,
            Some(_) => {}
            None => break None,
        }
    };
    let (code, reason) = code_and_reason(frame);
    Err(DialError::Closed { code, reason })
}

fn as_frame(message: &Message) -> Frame<'_> {
    match message {
        Message::Text(text) => Frame::Text(text.as_bytes()),
        Message::Binary(bytes) => Frame::Binary(bytes),
        _ => Frame::Binary(&[]),
    }
}

async fn close_with(socket: &mut Socket, close: Close) {
    let frame = CloseFrame {
        code: CloseCode::from(close.code()),
        reason: close.reason().into(),
    };
    // The socket is dropped whether or not the close frame arrives.
    let _ = tokio::time::timeout(IO_TIMEOUT, socket.close(Some(frame))).await;
}
