//! The binary under the restrictions of a container.
#![cfg(target_os = "linux")]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use futures::future::join_all;
use minca_record::constitution::Visibility;
use minca_record::signing::SigningKey;
use minca_sync::handshake::Nonce;
use testkit::cgroup::Cgroup;
use testkit::eventually;
use testkit::raw_client::{RawFrame, RawHello, RawSocket, UpgradeRequest};
use tokio::net::{TcpSocket, TcpStream};

use crate::support::{
    BINARY, LOG, Process, RunningHost, WAIT, add_space, expect_failure, expect_success, holdfast,
    http_get, new_account_with_space, run_command, scrape_metrics,
};

/// A shell script that runs in `folder`, with the binary as `$0`.
fn shell(folder: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.current_dir(folder).args(["-ec", script, BINARY]);
    command
}

fn log(folder: &Path) -> String {
    fs::read_to_string(folder.join(LOG)).unwrap()
}

/// `holdfast load`, which succeeds only if every version is stored.
fn load(host: &RunningHost, flags: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.args(format!("load --duration 1s --grace 120s {flags}").split(' '));
    command.arg(format!(
        "--url=ws://{}/peer#{}",
        host.address,
        host.url.pin().unwrap()
    ));
    command
}

/// Runs the binary as `uid` with fsGroup 2000, no passwd entry and no HOME. Only the `data` and
/// `bucket` volumes are writable.
fn pod(root: &Path, uid: u32, command: &str) -> Command {
    let script = format!(
        r#"for path in . data bucket; do mount --bind $PWD/$path $PWD/$path; done
        mount --bind "$0" $PWD/holdfast
        for path in /tmp /var/tmp; do mount --rbind $path $path; done
        for path in $PWD /tmp /var/tmp /; do mount -o remount,bind,ro $path; done
        cd $PWD
        exec setpriv --reuid {uid} --regid {uid} --groups 2000 env -i HOLDFAST_PORT=tcp://10.0.0.1:80 \
            ./holdfast {command} --data data --bucket-folder bucket "$@""#
    );
    let mut pod = Command::new("unshare");
    pod.current_dir(root)
        .args(["-m", "sh", "-ec", &script, BINARY]);
    pod
}

#[test]
#[ignore = "needs root"]
fn a_restricted_pod_stores_batches_changes_uid_and_reads_a_mounted_key_as_root() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let run = |script: &str| expect_success(&mut shell(root, script));
    run(
        "chmod 755 .; touch holdfast; mkdir -m 777 data bucket; mkdir -m 700 data/lost+found bucket/lost+found",
    );
    expect_success(&mut pod(root, 54321, "try --records 2"));
    let host = Process::spawn(pod(root, 54321, "serve"), root, &[]).until_serving();
    expect_success(&mut load(&host, "--bulk-rate 1000"));
    host.kill();

    let text = expect_failure(&mut pod(root, 54322, "serve"));
    assert!(
        text.contains("uid 54322") && text.contains("fsGroup"),
        "{text}"
    );
    // Set the group and mode as the kubelet does for fsGroup.
    run("chgrp -R 2000 data bucket; chmod -R g+rwX data bucket; chmod 2775 data bucket");
    Process::spawn(pod(root, 54322, "serve"), root, &[])
        .until_serving()
        .kill();
    expect_success(&mut pod(root, 54322, "verify"));

    run(
        "mkdir -p secret/..2030; mv data/host.key secret/..2030; cd secret; chmod 755 . ..2030
        ln -s ..2030 ..data; ln -s ..data/host.key host.key; chown 0:2000 host.key",
    );
    for (mode, status) in [(400, "fail"), (440, "ok  "), (640, "ok  "), (644, "warn")] {
        run(&format!("chmod {mode} secret/host.key"));
        // The host is stopped, so its own check always fails.
        let text = run_command(
            &mut pod(root, 54322, "doctor --host-key secret/host.key"),
            false,
        );
        assert!(text.contains(&format!("{status}  key")), "{text}");
    }
    Process::spawn(
        pod(root, 54322, "serve --host-key secret/host.key"),
        root,
        &[],
    )
    .until_serving()
    .kill();
    assert!(log(root).contains("defaultMode"));
}

/// Connects from one of 200 loopback addresses.
async fn connect(to: SocketAddr, client: usize) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket
        .bind(([127, 0, 1, (client % 200) as u8], 0).into())
        .unwrap();
    socket.connect(to).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_exhaust_descriptors() {
    let data = tempfile::tempdir().unwrap();
    let data = data.path();
    let serve = shell(
        data,
        r#"exec prlimit --nofile=64:256 "$0" serve --data . "$@""#,
    );
    let flags = [
        "--limits-handshake-timeout=600s",
        "--limits-header-timeout=600s",
        "--limits-ping-interval=600s",
    ];
    let host = Process::spawn(serve, data, &flags).until_serving();
    eventually!(log(data).contains("256 open file descriptors; `limits.sockets` is 103 "));

    let mut sockets = Vec::new();
    let mut idle = Vec::new();
    // Each socket over the limit displaces an earlier handshake.
    for client in 0..256 {
        let stream = connect(host.address, client).await;
        let request = UpgradeRequest::for_space("x");
        sockets.push(RawSocket::open_on(stream, &request, WAIT).await.unwrap());
    }
    for client in 0..160 {
        idle.push(connect(host.address, client).await);
        idle.push(connect(host.metrics_address, client).await);
    }
    assert_eq!(http_get(host.address, "/health").await.status, 503);
    assert_eq!(http_get(host.metrics_address, "/live").await.status, 200);
    add_public_space(data);
    assert!(!log(data).contains("Too many open files"));

    // If accepting fails anyway, that is logged once and the port recovers.
    let set_limit = |soft| {
        expect_success(&mut shell(
            data,
            &format!("prlimit --pid {} --nofile={soft}:256", host.pid()),
        ))
    };
    set_limit(3);
    idle.push(connect(host.address, 0).await);
    eventually!(log(data).contains("cannot accept"));
    drop((sockets, idle));
    set_limit(256);
    eventually!(http_get(host.address, "/health").await.status == 200);
    assert_eq!(log(data).matches("cannot accept").count(), 1);
}

/// Adds a new public space to the running host, and returns its id.
fn add_public_space(data: &Path) -> String {
    let (_, space) = new_account_with_space(Visibility::Public);
    add_space(holdfast(data, "carry add"), &space);
    space.id().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_host_in_a_256_mib_cgroup_survives_more_input_than_fits_as_root() {
    let cgroup = Cgroup::with_limit(256 << 20);
    let data = tempfile::tempdir().unwrap();
    let data = data.path();
    let script = format!(
        r#"echo $$ > '{}/cgroup.procs'; exec "$0" serve --data . "$@""#,
        cgroup.path().display()
    );
    let mut host = Process::spawn(shell(data, &script), data, &[]).until_serving();
    let space = add_public_space(data);

    // 32 peers each send 14 MiB of a message and never finish it.
    let frame = RawFrame::new(testkit::raw_client::BINARY, vec![b' '; 15 << 20]).encode();
    let mut peers = Vec::new();
    for client in 1..=32 {
        let stream = connect(host.address, client.into()).await;
        let mut peer = RawSocket::open_on(stream, &UpgradeRequest::for_space(&space), WAIT)
            .await
            .unwrap();
        let key = SigningKey::from_scalar(&[client; 32]).unwrap();
        peer.handshake(WAIT, |challenge| {
            RawHello::new(
                &space,
                &challenge.node,
                &challenge.nonce,
                &key,
                &Nonce([7; 16]),
            )
        })
        .await
        .unwrap();
        peers.push(peer);
    }
    // The host drops most of them.
    join_all(
        peers
            .iter_mut()
            .map(|peer| peer.send_bytes(&frame[..14 << 20])),
    )
    .await;
    assert!(!host.has_exited(), "the host was killed");
    assert!(
        scrape_metrics(host.metrics_address)
            .await
            .contains("\"message_memory\"")
    );
    drop(peers);

    expect_success(&mut load(
        &host,
        "--bulk-rate 800 --batch 10 --body-size 50000 --connections 4",
    ));
    eventually!(log(data).contains("the memory limit is 256 MiB"));
}
