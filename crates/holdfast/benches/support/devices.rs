//! Devices that a bench plays: a space they meet in, and their sockets.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use member::clock::UnixTime;
use member::holdings::Holdings;
use member::identity::{Account, Device};
use member::randomness::{SystemRandomness, random_bytes};
use member::raw::{RawHello, RawSocket, Upgrade};
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use minca_sync::handshake::Nonce;

use super::{Served, holdfast, serve};

const WAIT: Duration = Duration::from_secs(20);

/// A public space that the host of this folder holds; it isn't running yet.
pub(crate) fn hold_a_space(folder: &Path, founder: &Account) -> Space {
    hold(folder, founder, Visibility::Public)
}

/// A space that the host of this folder holds; it isn't running yet.
pub(crate) fn hold(folder: &Path, founder: &Account, visibility: Visibility) -> Space {
    let space = found(founder, visibility);
    let file = folder.join("space.json");
    std::fs::write(&file, space.as_handed_around().canonical()).unwrap();
    let added = holdfast(folder, &["carry", "add"])
        .arg(&file)
        .args(["--metrics-listen", "127.0.0.1:1"])
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(added.success());
    space
}

/// A space of this founder.
pub(crate) fn found(founder: &Account, visibility: Visibility) -> Space {
    let did = founder.did().to_string();
    let now = UnixTime::now();
    Space::found("Bench", visibility, &did, now, &mut SystemRandomness).unwrap()
}

/// A device that holds nothing of a space yet. Whether it `initiates` with the host is for
/// their DIDs to say (05 §6.2).
pub(crate) fn replica(
    host: &NodeUrl,
    account: &Account,
    space: &Space,
    initiates: bool,
) -> Replica {
    let host = host.pin().unwrap().to_string();
    let device = loop {
        let device = account.new_device(&mut SystemRandomness).unwrap();
        if (device.did().to_string() < host) == initiates {
            break device;
        }
    };
    let randomness = Box::new(SystemRandomness);
    Replica::new(space.clone(), device, Holdings::in_memory(), randomness)
}

/// Starts the host, which takes any number of sockets from here.
pub(crate) fn serve_many(folder: &Path) -> (Served, SocketAddr) {
    serve_many_at(folder, "127.0.0.1:0")
}

/// As [`serve_many`]; its operator calls it at `metrics`.
pub(crate) fn serve_many_at(folder: &Path, metrics: &str) -> (Served, SocketAddr) {
    let many = [
        "--metrics-listen",
        metrics,
        "--limits-sockets-per-address",
        "100000",
        "--limits-new-sockets-burst",
        "100000",
    ];
    let host = serve(folder, &many);
    let address = address(&NodeUrl::parse(&host.url).unwrap());
    (host, address)
}

/// Where a host on this machine listens.
pub(crate) fn address(url: &NodeUrl) -> SocketAddr {
    let address = url.address().trim_start_matches("ws://");
    address.trim_end_matches("/peer").parse().unwrap()
}

/// A device's socket, admitted to a public space.
pub(crate) async fn admit(address: SocketAddr, device: &Device, space: &str) -> RawSocket {
    let nonce = Nonce(random_bytes(&mut SystemRandomness).unwrap());
    let mut socket = RawSocket::open(address, &Upgrade::for_space(space), WAIT)
        .await
        .unwrap();
    let entered = socket.enter(WAIT, |it| {
        RawHello::new(space, &it.node, &it.nonce, device.key(), &nonce)
    });
    entered.await.unwrap();
    socket
}
