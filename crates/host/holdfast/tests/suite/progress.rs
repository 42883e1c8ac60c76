//! The status line of the operator's commands.

use std::process::Stdio;
use std::time::Duration;

use testkit::host_process::binary;
use testkit::poll::TIMEOUT;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// Reads 3 kB, and then waits until the file `done` exists.
const IMPORT: &str = "(head -c 3000 /dev/zero; until [ -e done ]; do sleep 0.1; done) \
                      | \"$BINARY\" import - --data data";

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_slow_command_shows_its_progress_only_on_a_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let start = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).current_dir(folder.path());
        command.env("BINARY", binary()).env("TERM", "xterm");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(Stdio::piped()).spawn().unwrap()
    };
    let piped = start("sh", &["-c", IMPORT]);
    let mut on_terminal = start("script", &["-qc", IMPORT, "/dev/null"]);

    let mut screen = Vec::new();
    let terminal = on_terminal.stdout.as_mut().unwrap();
    let shows_progress = async {
        while !String::from_utf8_lossy(&screen).contains("Reading the archive: 3") {
            assert!(terminal.read_buf(&mut screen).await.unwrap() > 0);
        }
    };
    let shown = timeout(TIMEOUT, shows_progress).await;
    sleep(Duration::from_secs(1)).await;
    std::fs::write(folder.path().join("done"), "").unwrap();
    assert!(shown.is_ok(), "{}", String::from_utf8_lossy(&screen));

    let piped = piped.wait_with_output().await.unwrap();
    let error = String::from_utf8(piped.stderr).unwrap();
    assert!(
        error.starts_with("holdfast: ") && error.lines().count() == 1,
        "{error}"
    );

    // The line is erased before the error is printed.
    let rest = on_terminal.wait_with_output().await.unwrap().stdout;
    let rest = String::from_utf8_lossy(&rest);
    assert!(rest.contains("\x1b[2Kholdfast: "), "{rest:?}");
}
