//! Benchmark helpers that create spaces, simulated devices and their sockets.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use clock::UnixTime;
use member::identity::randomness::{SystemRandomness, random_bytes};
use member::identity::{Account, Device};
use member::replica::Replica;
use member::space::Space;
use member::storage::local_store::LocalStore;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use minca_sync::handshake::Nonce;
use testkit::raw_client::{RawHello, RawSocket, UpgradeRequest};

use super::{HostProcess, holdfast, serve};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Adds a public space to the stopped host in `folder`.
pub(crate) fn host_public_space(folder: &Path, founder: &Account) -> Space {
    host_space(folder, founder, Visibility::Public)
}

/// Adds a space to the stopped host in `folder`.
pub(crate) fn host_space(folder: &Path, founder: &Account, visibility: Visibility) -> Space {
    let space = create_space(founder, visibility);
    let file = folder.join("space.json");
    std::fs::write(&file, space.constitution_json().canonical()).unwrap();
    let added = holdfast(folder, &["carry", "add"])
        .arg(&file)
        .args(["--metrics-listen", "127.0.0.1:1"])
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(added.success());
    space
}

/// Creates a space with this founder.
pub(crate) fn create_space(founder: &Account, visibility: Visibility) -> Space {
    let did = founder.did().to_string();
    let now = UnixTime::now();
    Space::found("Bench", visibility, &did, now, &mut SystemRandomness).unwrap()
}

/// Creates an empty replica. The order of the DIDs decides which side initiates reconciliation (05
/// §6.2), so devices are generated until one matches `initiates`.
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
    Replica::new(space.clone(), device, LocalStore::in_memory(), randomness)
}

/// Starts a host whose per-address socket limits are raised.
pub(crate) fn serve_unlimited(folder: &Path) -> (HostProcess, SocketAddr) {
    serve_unlimited_at(folder, "127.0.0.1:0")
}

/// Like [`serve_unlimited`], with the metrics port at `metrics`.
pub(crate) fn serve_unlimited_at(folder: &Path, metrics: &str) -> (HostProcess, SocketAddr) {
    let flags = [
        "--metrics-listen",
        metrics,
        "--limits-sockets-per-address",
        "100000",
        "--limits-new-sockets-burst",
        "100000",
    ];
    let host = serve(folder, &flags);
    let address = address(&NodeUrl::parse(&host.url).unwrap());
    (host, address)
}

/// The socket address in a local host's URL.
pub(crate) fn address(url: &NodeUrl) -> SocketAddr {
    let address = url.address().trim_start_matches("ws://");
    address.trim_end_matches("/peer").parse().unwrap()
}

/// Opens a socket for the device and completes the handshake for a public space.
pub(crate) async fn admit(address: SocketAddr, device: &Device, space: &str) -> RawSocket {
    let nonce = Nonce(random_bytes(&mut SystemRandomness).unwrap());
    let mut socket = RawSocket::open(address, &UpgradeRequest::for_space(space), TIMEOUT)
        .await
        .unwrap();
    let handshake = socket.handshake(TIMEOUT, |challenge| {
        RawHello::new(
            space,
            &challenge.node,
            &challenge.nonce,
            device.key(),
            &nonce,
        )
    });
    handshake.await.unwrap();
    socket
}
