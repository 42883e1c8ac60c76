//! The attacker process. It attacks a host or, as a control, sends the same traffic to a sink.

use std::io::{BufRead, stdin};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clock::UnixTime;
use member::identity::randomness::{SystemRandomness, random_bytes};
use member::identity::{Account, Device};
use member::space::Space;
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_sync::envelope::write_who;
use minca_sync::handshake::Nonce;
use testkit::raw_client::{RawHello, RawSocket, UpgradeRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::attack::Attack;

/// Concurrent attacking sockets, each with its own device.
const SOCKETS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Pacing interval of the traffic to a sink.
const PACING_INTERVAL: Duration = Duration::from_millis(10);

/// The folder through which the attacker process receives its input.
pub(crate) struct AttackerInput<'a>(pub(crate) &'a Path);

impl AttackerInput<'_> {
    /// Writes the attacker's account, the target space and the ids of its stored versions.
    pub(crate) fn write(&self, account: &Account, space: &Space, stored: &[ContentId]) {
        let stored: String = stored.iter().map(|id| format!("{id}\n")).collect();
        let space = space.constitution_json().canonical();
        std::fs::write(self.0.join("attacker-seed"), account.seed()).unwrap();
        std::fs::write(self.0.join("attacker-space"), space).unwrap();
        std::fs::write(self.0.join("attacker-ids"), stored).unwrap();
    }

    fn read(&self) -> (Account, Space, Vec<ContentId>) {
        let seed = std::fs::read(self.0.join("attacker-seed")).unwrap();
        let space = std::fs::read(self.0.join("attacker-space")).unwrap();
        let space = json::from_slice(&space, json::MAX_MESSAGE_DEPTH).unwrap();
        let stored = std::fs::read_to_string(self.0.join("attacker-ids")).unwrap();
        let stored = stored.lines().map(|id| ContentId::parse(id).unwrap());
        (
            Account::from_seed(seed.try_into().unwrap()),
            Space::import(space, None).unwrap(),
            stored.collect(),
        )
    }
}

/// Prepares the attack, prints `ready`, waits for a line on standard input, attacks for `duration`
/// and prints the number of bytes sent. If `bytes` is given, sends that many to a local sink
/// instead.
pub(crate) async fn run(
    attack: Attack,
    input: AttackerInput<'_>,
    host: SocketAddr,
    duration: Duration,
    bytes: Option<u64>,
) {
    let (account, space, stored) = input.read();
    let peers: Vec<(Device, Vec<Vec<u8>>)> = (0..SOCKETS)
        .map(|_| {
            let mut device = account.new_device(&mut SystemRandomness).unwrap();
            let frames = attack.frames(&space, &mut device, &stored);
            (device, frames)
        })
        .collect();
    println!("ready");
    stdin().lock().lines().next().unwrap().unwrap();
    let started_at = Instant::now();
    let mut attacking = JoinSet::new();
    for (device, frames) in peers {
        let space = space.id().to_string();
        attacking.spawn(async move {
            match bytes {
                Some(bytes) => {
                    send_to_sink(&frames, started_at, duration, bytes / SOCKETS as u64).await
                }
                None => {
                    let should_read = attack != Attack::NeverReads;
                    let peer = Peer {
                        device,
                        space,
                        host,
                    };
                    peer.attack(&frames, started_at + duration, should_read)
                        .await
                }
            }
        });
    }
    let sent: u64 = attacking.join_all().await.into_iter().sum();
    println!("{sent}");
}

struct Peer {
    device: Device,
    space: String,
    host: SocketAddr,
}

impl Peer {
    /// Sends the frames in a loop, and reconnects whenever the host disconnects.
    async fn attack(mut self, frames: &[Vec<u8>], end: Instant, should_read: bool) -> u64 {
        let mut sent = 0;
        while Instant::now() < end {
            let Some(stream) = self.connect().await else {
                sleep(RECONNECT_DELAY).await;
                continue;
            };
            let (from_host, mut to_host) = stream.into_split();
            let attacking = async {
                for frame in frames.iter().cycle() {
                    let mut rest = frame.as_slice();
                    while !rest.is_empty() {
                        match to_host.write(rest).await {
                            Ok(count) if count > 0 => {
                                sent += count as u64;
                                rest = &rest[count..];
                            }
                            _ => return,
                        }
                    }
                }
            };
            let both = async {
                tokio::select! {
                    () = attacking => {}
                    () = discard_input(from_host, should_read) => {}
                }
            };
            let _ = timeout_at(end, both).await;
            sleep_until(end.min(Instant::now() + RECONNECT_DELAY)).await;
        }
        sent
    }

    /// Connects from a separate loopback address and completes the handshake.
    async fn connect(&mut self) -> Option<TcpStream> {
        let socket = TcpSocket::new_v4().ok()?;
        socket.bind("127.0.0.2:0".parse().ok()?).ok()?;
        let stream = socket.connect(self.host).await.ok()?;
        let upgrade = UpgradeRequest::for_space(&self.space);
        let mut socket = RawSocket::open_on(stream, &upgrade, TIMEOUT).await.ok()?;
        let nonce = Nonce(random_bytes(&mut SystemRandomness).ok()?);
        let key = self.device.key();
        let handshake = socket.handshake(TIMEOUT, |challenge| {
            RawHello::new(&self.space, &challenge.node, &challenge.nonce, key, &nonce)
        });
        handshake.await.ok()?;
        let now = UnixTime::now();
        let note = self.device.note(now, &mut SystemRandomness).ok()?;
        let who = write_who(&self.device.did(), note.as_ref());
        socket.send_binary(&who).await.ok()?;
        Some(socket.into_stream().0)
    }
}

/// Discards input until the other side closes. Never reads or returns if `should_read` is false.
async fn discard_input(mut reader: OwnedReadHalf, should_read: bool) {
    if !should_read {
        return std::future::pending().await;
    }
    let mut buffer = vec![0; 1 << 16];
    while reader.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
}

/// Sends `bytes` bytes of the frames to a local sink at a steady rate.
async fn send_to_sink(
    frames: &[Vec<u8>],
    started_at: Instant,
    duration: Duration,
    bytes: u64,
) -> u64 {
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let mut to_sink = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (sink, _) = listener.accept().await.unwrap();
    let (sink, _write_half) = sink.into_split();
    tokio::spawn(discard_input(sink, true));
    let (mut sent, mut frame, mut offset) = (0, 0, 0);
    while started_at.elapsed() < duration {
        let progress = started_at.elapsed().as_secs_f64() / duration.as_secs_f64();
        let due = (bytes as f64 * progress) as u64;
        while sent < due {
            let rest = &frames[frame][offset..];
            let count = rest.len().min((due - sent) as usize);
            to_sink.write_all(&rest[..count]).await.unwrap();
            sent += count as u64;
            offset += count;
            if offset == frames[frame].len() {
                (frame, offset) = ((frame + 1) % frames.len(), 0);
            }
        }
        sleep(PACING_INTERVAL).await;
    }
    sent
}
