//! `holdfast member sync --watch` as a separate process.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;

use testkit::eventually;
use testkit::port::reserve_port;
use tokio::process::Command;

use crate::support::{BINARY, FREE_HOSTING, RunningHost, create_link, folder_flags, member};

const SIGTERM: i32 = 15;

#[tokio::test]
async fn watch_receives_records_across_a_host_restart() {
    let temporary = tempfile::tempdir().unwrap();
    let [data, owner, guest, log] =
        ["data", "owner", "guest", "log"].map(|name| temporary.path().join(name));
    let port = reserve_port();
    let listen = format!("--listen={}", port.address());
    let start_host = || RunningHost::start(&data, &[FREE_HOSTING, &[&listen]].concat());
    let host = start_host();
    member(&owner, &["init"]).await;
    member(&owner, &["found", "Notes"]).await;
    member(
        &owner,
        &["host", "use", &format!("http://{}", host.address)],
    )
    .await;
    let link = create_link(&owner, &["open", "editor"]).await;
    member(&guest, &["join", &link]).await;
    // Exchange the member key and its key box, so that the watch receives only the notes.
    for folder in [&guest, &owner, &guest] {
        member(folder, &["sync"]).await;
    }

    let mut command = Command::new(BINARY);
    command.arg("member").args(folder_flags(&guest));
    command.args(["sync", "--watch"]).kill_on_drop(true);
    let mut watch = command.stdout(File::create(&log).unwrap()).spawn().unwrap();
    let count = |text: &str| fs::read_to_string(&log).unwrap().matches(text).count();
    let publish = async |note: &str| {
        member(&owner, &["write", "app.note", note]).await;
        member(&owner, &["sync"]).await;
    };
    eventually!(count("Connected.") == 1);
    assert_eq!(count("Synced"), 0, "no one-off sync may delay the watch");
    publish("\"before\"").await;
    eventually!(count("New versions: 1\n") == 1);
    assert_eq!(count("Connected."), 1);

    assert!(host.stop());
    eventually!(count("Reconnecting") > 0);
    let _host = start_host();
    eventually!(count("Connected.") == 2);
    publish("\"after\"").await;
    eventually!(count("New versions: 1\n") == 2);

    // There is no signal handler, because every record is saved before it is reported.
    let pid = watch.id().unwrap().to_string();
    assert!(
        Command::new("kill")
            .arg(pid)
            .status()
            .await
            .unwrap()
            .success()
    );
    assert_eq!(watch.wait().await.unwrap().signal(), Some(SIGTERM));
    let listed = member(&guest, &["list"]).await;
    assert!(
        listed.contains("before") && listed.contains("after"),
        "{listed}"
    );
}
