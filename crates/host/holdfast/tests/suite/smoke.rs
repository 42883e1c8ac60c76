//! The real binary, used as the README describes: subscribe, write, sync, upload a file, kill the
//! host, and restore it from its bucket. `hub`'s suite has the same for a clone.

use std::fs;
use std::path::Path;
use std::process::Command;

use holdfast::admin_client::AdminClient;
use hyper::Method;
use serde_json::Value;
use testkit::eventually_eq;
use testkit::host_process::RunningHost;

/// Runs a command that must succeed, with `home` as the user's home and current directory.
#[track_caller]
fn holdfast(home: &Path, passphrase: &str, arguments: &[&str]) -> String {
    fs::create_dir_all(home).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_holdfast"))
        .env_clear()
        .env("HOME", home)
        .env("HOLDFAST_PASSPHRASE", passphrase)
        .current_dir(home)
        .args(arguments)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

fn field(json: &str, name: &str) -> String {
    let object: Value = serde_json::from_str(json).unwrap();
    object[name].as_str().expect(json).to_owned()
}

#[tokio::test]
async fn records_and_a_file_survive_a_kill_and_the_loss_of_the_database() {
    let root = tempfile::tempdir().unwrap();
    let [data, laptop, phone, tablet] =
        ["data", "laptop", "phone", "tablet"].map(|name| root.path().join(name));
    let host = RunningHost::start(&data, &[]);
    let url = format!("http://{}", host.address);
    let listen = format!("--listen={}", host.address);
    let member = |home: &Path, passphrase: &str, arguments: &[&str]| {
        holdfast(home, passphrase, &[&["member"], arguments].concat())
    };

    let code = field(&member(&laptop, "", &["init", "--json"]), "recoveryCode");
    member(&laptop, "", &["found", "notes"]);
    member(&laptop, "", &["host", "use", &url]);
    member(&laptop, "", &["write", "app.note", r#"{"text":"hello"}"#]);
    member(&laptop, "", &["sync"]);
    let film: Vec<u8> = (0..600_000_u32).map(|index| (index % 251) as u8).collect();
    fs::write(laptop.join("film"), &film).unwrap();
    let key = field(
        &member(&laptop, "", &["file", "put", "film", "--json"]),
        "key",
    );
    let assert_recovered = |home: &Path| {
        member(home, &code, &["recover", &url]);
        member(home, &code, &["sync"]);
        assert!(member(home, &code, &["list"]).contains("hello"));
        member(home, &code, &["file", "get", &key, "copy"]);
        assert!(fs::read(home.join("copy")).unwrap() == film);
    };

    host.kill();
    let host = RunningHost::start(&data, &[&listen]);
    assert_recovered(&phone);

    assert!(host.stop());
    for suffix in ["", "-wal", "-shm"] {
        let _ = fs::remove_file(data.join(format!("{}{suffix}", store::DATABASE_FILE)));
    }
    let restored = holdfast(root.path(), "", &["restore", "--data", "data"]);
    assert!(restored.contains("1 restored"), "{restored}");
    let _host = RunningHost::start(&data, &[&listen]);
    // The host admits devices before a restore has ended. The sweep runs only after all restores.
    let admin = AdminClient::new(&data);
    let sweep = || admin.call::<Value>(Method::POST, "/admin/sweep", Vec::new());
    eventually_eq!(sweep().await.unwrap()["ran"], true);
    assert_recovered(&tablet);
}
