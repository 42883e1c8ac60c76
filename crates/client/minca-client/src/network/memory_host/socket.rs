//! The simulated host's side of a sync connection. Each function returns `None` to end the
//! connection.

use futures::{SinkExt, StreamExt};
use minca_record::did::Did;
use minca_record::note::Note;
use minca_record::signing::SigningKey;
use minca_sync::close::Close;
use minca_sync::envelope::{Envelope, Kind, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::{
    Admitted, HostView, Nonce, parse_hello, prepare_proof, welcome_label, write_challenge,
    write_welcome,
};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::sync::mpsc::Receiver;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;

use super::space::{HostedSpace, Reader};
use crate::model::identity::randomness::{SystemRandomness, random_bytes};

pub(super) type Socket = WebSocketStream<DuplexStream>;

/// Serves one client. `space` is `None` if the requested space is not hosted.
pub async fn serve(
    mut socket: Socket,
    key: &SigningKey,
    space: Option<&Mutex<HostedSpace>>,
) -> Option<()> {
    let mut close = Close::NotAReader;
    if let Some(space) = space
        && let Some(admitted) = handshake(&mut socket, key, space).await
    {
        let reader = identify(&mut socket, admitted).await?;
        let outbox = space.lock().connect(reader);
        exchange(&mut socket, key.did(), reader.session, outbox, space).await?;
        if space.lock().may_read(&reader) {
            close = Close::TryAgainLater;
        }
    }
    let frame = CloseFrame {
        code: close.code().into(),
        reason: close.reason().into(),
    };
    socket.close(Some(frame)).await.ok()?;
    // Dropping the pipe now could fail a write of the client before it has read the code.
    while let Some(Ok(_)) = socket.next().await {}
    Some(())
}

/// Performs the handshake (04 §5.2).
pub async fn handshake(
    socket: &mut WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    key: &SigningKey,
    space: &Mutex<HostedSpace>,
) -> Option<Admitted> {
    let node = key.did();
    let nonce = Nonce(random_bytes(&mut SystemRandomness).ok()?);
    let challenge = write_challenge(&node, &nonce, None);
    socket.send(Message::text(challenge)).await.ok()?;
    let message = socket.next().await?.ok()?.into_data();
    let hello = parse_hello(Frame::Text(&message)).ok()?;
    let id = space.lock().id().to_string();
    let policies = space.lock().handshake_policies();
    let admitted = policies.into_iter().find_map(|access| {
        let host = HostView {
            node: &node,
            nonce: &nonce,
            space: &id,
            access,
        };
        prepare_proof(&hello, &host).verify().ok()
    })?;
    let signature = key.sign(&welcome_label(&id, &node, &hello.nonce));
    let welcome = write_welcome(&node, &signature);
    socket.send(Message::text(welcome)).await.ok()?;
    Some(admitted)
}

/// Reads the client's account from `who`, which this library sends first (04 §6.4).
async fn identify(socket: &mut Socket, admitted: Admitted) -> Option<Reader> {
    let who = next_envelope(socket).await?;
    let account = match who.payload.as_object()?.get("note") {
        Some(note) => Note::check(note, &admitted.client).ok()?.root(),
        None => admitted.client,
    };
    Some(Reader {
        session: admitted.client,
        account,
        read_key: admitted.read_key,
    })
}

/// Passes sync messages in both directions, until the space closes `outbox`.
async fn exchange(
    socket: &mut Socket,
    node: Did,
    session: Did,
    mut outbox: Receiver<Vec<u8>>,
    space: &Mutex<HostedSpace>,
) -> Option<()> {
    loop {
        if outbox.is_empty() {
            space.lock().queue_file_data(session);
        }
        tokio::select! {
            payload = outbox.recv() => {
                let Some(payload) = payload else {
                    return Some(());
                };
                let bytes = write_sync(&node, |out| out.extend_from_slice(&payload));
                socket.send(Message::binary(bytes)).await.ok()?;
            }
            envelope = next_envelope(socket) => {
                let envelope = envelope?;
                let mut space = space.lock();
                // A newer connection may have taken over the session.
                if envelope.kind == Kind::Sync && !outbox.is_closed() {
                    space.on_message(session, envelope.payload).ok()?;
                }
            }
        }
    }
}

async fn next_envelope(socket: &mut Socket) -> Option<Envelope> {
    loop {
        if let Message::Binary(bytes) = socket.next().await?.ok()? {
            return Envelope::parse(Frame::Binary(&bytes)).ok()?;
        }
    }
}
