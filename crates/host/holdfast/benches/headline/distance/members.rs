//! The host's CPU time for one join in a private space with many members. Latency does not affect
//! it, so the device connects directly.

use std::time::Duration;

use minca_client::advanced::connection::push_only::batch;
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use minca_sync::handshake::Nonce;
use testkit::raw_client::{BINARY, RawFrame, RawHello, RawSocket, UpgradeRequest};
use testkit::signer::{VersionSigner, key, private_space, version_id};

use super::compare_with_baseline;
use crate::client::{Request, TIMEOUT};
use crate::host::{Backend, Host, Storage};
use crate::report::Report;
use crate::usage::cpu_seconds;
use crate::{Run, scaled};

const MEMBERS: usize = 5_000;
const MEASURED_JOINS: usize = 10;
const JOINS_PER_MESSAGE: usize = 200;

/// The numbers of the signing keys.
const FOUNDER: u64 = 1;
const READ_KEY: u64 = 2;
const FIRST_MEMBER: u64 = 3;
const INVITE_SECRET: [u8; 32] = [7; 32];

/// Longer than the delay after which a worker records a space's members.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// The most CPU seconds that an idle host uses in [`QUIET_PERIOD`]: one clock tick.
const IDLE_CPU_SECONDS: f64 = 0.015;

pub(crate) async fn join(run: Run, report: &mut Report) {
    let members = scaled(MEMBERS, run.scale);
    let space = private_space(&[&key(FOUNDER)], &[], &key(READ_KEY).did());
    let history = sign_joins(&space, members + MEASURED_JOINS);

    let name = format!("CPU per join among {members} members, ms");
    let measure = async |binary| cpu_ms_per_join(binary, run.backend, &space, &history).await;
    compare_with_baseline(report, &name, 0.2, measure).await;
}

/// An invite and `count` joins, each of which has seen the previous one.
fn sign_joins(space: &Constitution, count: usize) -> Vec<Object> {
    let mut founder = VersionSigner::new(key(FOUNDER), space);
    let mut history = vec![founder.open_invite(&INVITE_SECRET, "guest", &[])];
    for index in 0..count {
        let mut member = VersionSigner::new(key(FIRST_MEMBER + index as u64), space);
        let seen = [version_id(&history[index])];
        history.push(member.join(&INVITE_SECRET, "guest", &seen));
    }
    history
}

/// Uploads `history`, and measures its last joins one at a time, with their background work.
async fn cpu_ms_per_join(
    binary: String,
    backend: Backend,
    space: &Constitution,
    history: &[Object],
) -> f64 {
    let storage = Storage::with_binary(binary, backend);
    let host = storage.serve(&[]);
    host.add_constitution(&space.to_object_with_id().canonical())
        .await;
    let mut socket = dial(&host, space).await;

    let (earlier, measured) = history.split_at(history.len() - MEASURED_JOINS);
    for versions in earlier.chunks(JOINS_PER_MESSAGE) {
        push(versions).call(&mut socket).await.unwrap();
    }
    host.flush().await;

    let before = cpu_seconds_when_idle(&host).await;
    eprintln!("  measuring: pid {}", host.pid());
    let mut after = before;
    for join in measured.chunks(1) {
        push(join).call(&mut socket).await.unwrap();
        after = cpu_seconds_when_idle(&host).await;
    }

    // The founder wrote the invite, so there is one member per version.
    let recorded = storage.count_rows("readers");
    assert_eq!(recorded, history.len(), "members are missing");
    (after - before) * 1e3 / MEASURED_JOINS as f64
}

/// Connects as the founder.
async fn dial(host: &Host, space: &Constitution) -> RawSocket {
    let space = space.id().to_string();
    let upgrade = UpgradeRequest::for_space(&space);
    let opened = RawSocket::open(host.address, &upgrade, TIMEOUT).await;
    let mut socket = opened.unwrap();

    let founder = key(FOUNDER);
    let nonce = Nonce(rand::random());
    let handshake = socket.handshake(TIMEOUT, |challenge| {
        RawHello::new(&space, &challenge.node, &challenge.nonce, &founder, &nonce)
            .with_read_key(&key(READ_KEY))
    });
    handshake.await.unwrap();
    socket
}

fn push(versions: &[Object]) -> Request {
    let encoded: Vec<_> = versions.iter().map(Object::canonical).collect();
    let message = batch(&key(FOUNDER).did(), encoded.iter().map(Vec::as_slice));
    let last = version_id(versions.last().unwrap());
    Request {
        frame: RawFrame::new(BINARY, message).encode(),
        response: (r#""type":"stored""#, last.to_string()),
        writes: versions.len(),
    }
}

/// Waits until the host is idle, and returns its CPU seconds so far.
async fn cpu_seconds_when_idle(host: &Host) -> f64 {
    loop {
        let before = cpu_seconds(host.pid());
        tokio::time::sleep(QUIET_PERIOD).await;
        let after = cpu_seconds(host.pid());
        if after - before <= IDLE_CPU_SECONDS {
            return after;
        }
    }
}
