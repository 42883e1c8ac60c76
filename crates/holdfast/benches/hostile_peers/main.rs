//! The cost of hostile peers to others: p99 acknowledgement latency during an attack, against the
//! same traffic sent to a sink (median of several rounds), and the host's peak memory. Fails if an
//! honest push is not stored.
//!
//! `cargo bench -p holdfast --bench hostile_peers [ATTACK]`. The host runs in a separate process on
//! one core. Honest devices, in the attacked space and in another one, share a second core with the
//! low-priority attacker process.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod attack;
mod attacker;
#[path = "../support/mod.rs"]
mod support;

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clock::UnixTime;
use holdfast::commands::load::dialer::Dialer;
use holdfast::commands::load::runner::run;
use holdfast::commands::load::schedule::Schedule;
use holdfast::commands::load::signing::{PushKind, ScriptPlan};
use holdfast::commands::load::writer::Writer;
use member::client::{Connection, Options};
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use member::replica::access;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::url::NodeUrl;

use attack::{ATTACKS, Attack};
use attacker::AttackerInput;
use support::{devices, memory_kib, serve};

/// The initial contents of the attacked space.
const PRELOAD: Schedule = Schedule {
    rate: 20_000,
    batch_size: 200,
    seconds: 1,
};
/// The honest traffic in each space.
const PUSHES: Schedule = Schedule {
    rate: 100,
    batch_size: 1,
    seconds: 5,
};
const GRACE: Duration = Duration::from_secs(60);
const ROUNDS: usize = 5;
/// The attack starts this long before the honest traffic and ends this long after it.
const ATTACK_MARGIN: Duration = Duration::from_secs(1);

const HOST_CORE: &str = "0";
const OTHER_CORE: &str = "1";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let ["attack", attack, folder, host, rest @ ..] = arguments.as_slice() {
        let bytes = rest.first().map(|bytes| bytes.parse().unwrap());
        let duration = Duration::from_secs(PUSHES.seconds.into()) + 2 * ATTACK_MARGIN;
        let input = AttackerInput(Path::new(folder));
        let host = host.parse().unwrap();
        return attacker::run(attack.parse().unwrap(), input, host, duration, bytes).await;
    }
    let chosen = arguments.iter().find(|text| **text != "--bench");
    let attacks = chosen.map_or(ATTACKS.to_vec(), |name| vec![name.parse().unwrap()]);

    pin(std::process::id(), OTHER_CORE);
    let folder = tempfile::tempdir().unwrap();
    let account = Account::new(&mut SystemRandomness).unwrap();
    let spaces = [(); 2].map(|()| devices::host_space(folder.path(), &account, Visibility::Public));
    let hostile = Account::new(&mut SystemRandomness).unwrap();
    let stored = preload(folder.path(), &account, &spaces[0], &hostile).await;
    AttackerInput(folder.path()).write(&hostile, &spaces[0], &stored);

    for attack in attacks {
        let mut rounds = Vec::new();
        let mut sent = 0;
        for _ in 0..ROUNDS {
            let (bytes, attacked) = measure(folder.path(), &account, &spaces, attack, None).await;
            let (_, baseline) =
                measure(folder.path(), &account, &spaces, attack, Some(bytes)).await;
            rounds.push((attacked, baseline));
            sent += bytes;
        }
        println!("{}, {} MB sent:", attack.name(), sent / 1_000_000);
        for (space, label) in ["the same space", "another space"].into_iter().enumerate() {
            let attacked = median(rounds.iter().map(|(attacked, _)| attacked[space]));
            let baseline = median(rounds.iter().map(|(_, baseline)| baseline[space]));
            let ratio = attacked / baseline;
            println!(
                "  honest peers in {label}: p99 {attacked:.1} ms, {ratio:.2} times the baseline of {baseline:.1} ms"
            );
        }
    }
}

/// Returns the bytes that the attackers sent, and the honest p99 latency in each space in
/// milliseconds. If `bytes` is given, the attackers send that many to a sink instead of the host.
async fn measure(
    folder: &Path,
    account: &Account,
    spaces: &[Space; 2],
    attack: Attack,
    bytes: Option<u64>,
) -> (u64, [f64; 2]) {
    let host = serve(folder, &["--metrics-listen", "127.0.0.1:0"]);
    pin(host.process.id(), HOST_CORE);
    let url = NodeUrl::parse(&host.url).unwrap();
    let [same, other] = spaces;
    let same = connect_writers(&url, account, same, PushKind::Live, PUSHES).await;
    let other = connect_writers(&url, account, other, PushKind::Live, PUSHES).await;

    let mut attacker = start_attacker(folder, attack, devices::address(&url), bytes);
    let mut output = BufReader::new(attacker.stdout.take().unwrap()).lines();
    assert_eq!(output.next().unwrap().unwrap(), "ready");
    writeln!(attacker.stdin.take().unwrap(), "go").unwrap();
    tokio::time::sleep(ATTACK_MARGIN).await;
    let (same, other) = tokio::join!(push(same, PUSHES), push(other, PUSHES));
    let sent = output.next().unwrap().unwrap().parse().unwrap();
    attacker.wait().unwrap();
    if bytes.is_none() {
        let peak = memory_kib(host.process.id(), "VmHWM");
        println!("{}: peak memory {peak} KiB", attack.name());
    }
    (sent, [same, other])
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn start_attacker(folder: &Path, attack: Attack, host: SocketAddr, bytes: Option<u64>) -> Child {
    let mut attacker = Command::new("nice");
    attacker
        .args(["-n", "19"])
        .arg(std::env::current_exe().unwrap());
    attacker.args(["attack", attack.name()]).arg(folder);
    attacker.arg(host.to_string());
    attacker.args(bytes.map(|bytes| bytes.to_string()));
    attacker.stdin(Stdio::piped()).stdout(Stdio::piped());
    attacker.spawn().unwrap()
}

/// Preloads the attacked space and makes the attackers' account an editor in it. Returns the ids of
/// the versions written.
async fn preload(
    folder: &Path,
    account: &Account,
    space: &Space,
    hostile: &Account,
) -> Vec<ContentId> {
    let host = serve(folder, &["--metrics-listen", "127.0.0.1:0"]);
    let url = NodeUrl::parse(&host.url).unwrap();
    let mut founder = devices::replica(&url, account, space, true);
    let change = access::assign(&hostile.did().to_string(), "editor");
    founder.write(change, UnixTime::now()).unwrap();
    let mut connection = Connection::open(&url, &mut founder, Options::default())
        .await
        .unwrap();
    connection
        .sync_until_level(&mut founder, GRACE)
        .await
        .unwrap();
    connection.close(&mut founder).await;
    let writers = connect_writers(&url, account, space, PushKind::Bulk, PRELOAD).await;
    let messages = writers.iter().flat_map(|writer| &writer.script().messages);
    let ids = messages.flat_map(|signed| signed.ids.clone()).collect();
    push(writers, PRELOAD).await;
    ids
}

/// Connects two devices with pre-signed scripts.
async fn connect_writers(
    url: &NodeUrl,
    account: &Account,
    space: &Space,
    kind: PushKind,
    schedule: Schedule,
) -> Vec<Writer> {
    let mut writers = Vec::new();
    for socket in 0..2 {
        let plan = ScriptPlan {
            space: space.clone(),
            kind,
            device: account.new_device(&mut SystemRandomness).unwrap(),
            schedule,
            socket: (socket, 2),
            text_bytes: 200,
            max_bytes: u64::MAX,
        };
        let script = plan.sign(UnixTime::now(), &mut SystemRandomness).unwrap();
        let dialer = Dialer::new(
            [url.clone()].into(),
            0,
            space.clone(),
            script.device.clone(),
        );
        writers.push(Writer::connect(dialer, script).await.unwrap());
    }
    writers
}

/// Runs the writers and returns the p99 acknowledgement latency in milliseconds.
async fn push(writers: Vec<Writer>, schedule: Schedule) -> f64 {
    let duration = Duration::from_secs(schedule.seconds.into());
    let running = run(writers, duration, GRACE, std::future::pending(), |_| Ok(()));
    let (total, _) = running.await.unwrap();
    assert!(total.connections.errors.is_empty(), "{total}");
    let summaries = [total.live, total.bulk].into_iter().flatten();
    let stored: Vec<_> = summaries.filter(|summary| summary.stored > 0).collect();
    assert_eq!(
        stored[0].stored,
        schedule.versions(),
        "some were not stored"
    );
    stored[0].p99_ms.unwrap()
}

/// Pins a process and all its threads to one core.
fn pin(process: u32, core: &str) {
    let mut taskset = Command::new("taskset");
    taskset.args(["-acp", core, &process.to_string()]);
    assert!(taskset.stdout(Stdio::null()).status().unwrap().success());
}
