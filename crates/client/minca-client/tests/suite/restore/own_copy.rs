//! Runs the commands of "Keep your own copy" with a real host, rclone and Garage.

use std::fs;
use std::path::Path;
use std::process::Command;

use minca_client::HostInfo;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::host_process::RunningHost;

use super::{Setup, contents, fill_space};

/// Runs the `sh` blocks of `text` with the home directory `machine`.
async fn run_commands(setup: &Setup, machine: &str, text: &str) {
    let home = setup.path(machine);
    for rest in text.split("```sh\n").skip(1) {
        for line in rest.split_once("```").unwrap().0.lines() {
            let line = line.replace('~', home.to_str().unwrap());
            if let Some(arguments) = line.strip_prefix("holdfast member ") {
                let arguments: Vec<&str> = arguments.split(' ').collect();
                let (output, result) = setup.run(&format!("{machine}/data"), &arguments).await;
                assert!(result.is_ok(), "{line}: {output}{result:?}");
            } else {
                let output = Command::new("sh")
                    .args(["-c", &line])
                    .env_clear()
                    .env("PATH", std::env::var_os("PATH").unwrap())
                    .env("HOME", &home)
                    .env("RCLONE_CONFIG", setup.path("rclone.conf"))
                    .output()
                    .unwrap();
                assert!(output.status.success(), "{line}: {output:?}");
            }
        }
    }
}

/// `spaces` has each space's number of notes and of files. Returns the number of restored records.
async fn follow_guide(spaces: &[(usize, u8)]) -> usize {
    testkit::services::require("rclone");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/own-copy.md");
    let guide = fs::read_to_string(page)
        .unwrap()
        .replace("ENDPOINT", &garage().endpoint())
        .replace("REGION", REGION)
        .replace("KEY_ID", OWNER.0)
        .replace("SECRET", OWNER.1)
        .replace("BUCKET", &format!("{BUCKET}/{}", fresh_prefix()));
    let (copying, restoring) = guide.split_once("Restore on an empty machine").unwrap();

    let setup = Setup::new();
    let host = RunningHost::start(&setup.path("host"), &[]);
    let info = HostInfo::fetch(&format!("http://{}", host.address))
        .await
        .unwrap();
    let old = setup.device("old/data");
    old.hosts().subscribe(&info).await.unwrap();
    for (notes, files) in spaces {
        fill_space(&old, *notes, *files);
    }
    let expected = contents(&old);
    drop(old);
    run_commands(&setup, "old", copying).await;

    host.kill();
    fs::remove_dir_all(setup.path("host")).unwrap();
    fs::remove_dir_all(setup.path("old")).unwrap();
    run_commands(&setup, "new", restoring).await;
    fs::remove_dir_all(setup.path("new/minca-copy")).unwrap();
    assert!(contents(&setup.device("new/data")) == expected);
    expected.len()
}

#[tokio::test]
#[ignore = "needs Garage and rclone"]
async fn the_guide_restores_an_account() {
    assert_eq!(follow_guide(&[(2, 1)]).await, 3);
}

#[tokio::test]
#[ignore = "slow, and needs Garage and rclone"]
async fn ten_thousand_records_and_a_hundred_files_survive_the_loss_of_everything_else() {
    assert_eq!(
        follow_guide(&[(5000, 50), (3000, 30), (2000, 20)]).await,
        10_100
    );
}
