//! Cuts the power to the disk of a host, a device, a mirror and a hub folder, right after each has
//! reported success.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::small_disk::{PowerCut, SmallDisk};

use crate::support::{BINARY, FREE_HOSTING, Process, RunningHost, expect_success};

const CUTS: [PowerCut; 2] = [PowerCut::LosesJournal, PowerCut::KeepsJournal];

/// Defines `member DEVICE ARGUMENTS...`, and creates the file `film` with 300,000 random bytes.
const PRELUDE: &str = r#"set -eu
cd "$HOME"
member() { device=$1; shift; holdfast member --folder "$device" --state "$device.state" --passphrase-file "${CODE:-/dev/null}" "$@"; }
test -e film || head -c 300000 /dev/urandom > film
"#;

/// A directory, in which only `disk` loses its power.
struct Site {
    disk: SmallDisk,
    root: PathBuf,
    _directory: TempDir,
}

impl Site {
    fn new() -> Site {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        Site {
            disk: SmallDisk::mount_ext4(root.join("disk"), 1_024),
            root,
            _directory: directory,
        }
    }

    /// Runs a shell script that must succeed, and returns its output.
    fn run(&self, script: &str) -> String {
        let programs = Path::new(BINARY).parent().unwrap().display();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{PRELUDE}{script}")]);
        shell.env(
            "PATH",
            format!("{programs}:{}", std::env::var("PATH").unwrap()),
        );
        shell.env("HOME", &self.root);
        expect_success(&mut self.disk.in_namespace(&shell))
    }

    fn serve(&self, data: &str, flags: &[&str]) -> RunningHost {
        let mut serve = Command::new(BINARY);
        serve.args(["serve", "--data"]).arg(self.root.join(data));
        let flags = [FREE_HOSTING, flags].concat();
        Process::spawn(self.disk.in_namespace(&serve), &self.root, &flags).until_serving()
    }

    /// Also checks that the cut loses a file that was not synced.
    fn cut_power(&self, cut: PowerCut, kill_programs: impl FnOnce()) {
        let control = self.disk.outside_path().join("control");
        fs::write(&control, "not synced").unwrap();
        self.disk.cut_power(cut, kill_programs);
        assert_eq!(fs::read(&control).unwrap_or_default(), b"");
        let _ = fs::remove_file(control);
    }
}

/// A script that creates an account on `device`, with a note and a file, and saves its recovery
/// code and the file's key.
fn create_account(device: &str) -> String {
    format!(
        r#"member {device} init
        member {device} found Notes
        member {device} write app.note '"kept"'
        member {device} file put film | sed -n 's/.*Wrote \([^ ]*\).*/\1/p' > key
        member {device} recovery-code --json | sed 's/.*"recoveryCode":"\([^"]*\)".*/\1/' > code
        "#
    )
}

/// A script that checks that `source` restores the note and the file.
fn recover_from(source: &str) -> String {
    format!(
        "CODE=code member restored recover {source}
        member restored list | grep -q kept
        member restored file get $(cat key) fetched
        cmp film fetched"
    )
}

#[test]
fn a_host_on_sqlite_keeps_what_it_has_confirmed() {
    for cut in CUTS {
        let site = Site::new();
        let port = testkit::port::reserve_port();
        let address = port.address();
        let listen = format!("--listen={address}");
        let host = site.serve("disk/host", &[&listen]);
        site.run(&create_account("alice"));
        site.run(&format!(
            "member alice host use http://{address}; member alice sync"
        ));
        site.cut_power(cut, || host.kill());

        let host = site.serve("disk/host", &[&listen]);
        site.run(&recover_from(&format!("http://{address}")));
        assert!(host.stop());
        site.run("holdfast verify --data disk/host");
    }
}

#[test]
fn a_device_keeps_a_new_account_and_its_offline_writes() {
    for cut in CUTS {
        let site = Site::new();
        site.run(&create_account("disk/alice"));
        site.cut_power(cut, || {});
        site.run("member disk/alice mirror add mirror");
        site.run(&recover_from("mirror"));
    }
}

#[test]
fn a_mirror_restores_what_it_was_given() {
    for cut in CUTS {
        let site = Site::new();
        site.run(&create_account("alice"));
        site.run("member alice mirror add disk/mirror");
        site.cut_power(cut, || {});
        site.run(&recover_from("disk/mirror"));
    }
}

#[test]
fn hub_keeps_downloaded_and_recorded_files() {
    for cut in CUTS {
        let site = Site::new();
        let host = site.serve("host", &[]);
        site.run(&format!(
            r#"hub init a --host http://{} --folder a-account
            cp film a/downloaded
            hub -C a sync
            hub clone "$(hub -C a invite)" disk/b --folder disk/b-account"#,
            host.address
        ));
        site.cut_power(cut, || {});
        site.run("cmp film disk/b/downloaded; cp film disk/b/recorded; hub -C disk/b record");
        site.cut_power(cut, || {});
        site.run(
            "hub -C disk/b sync
            hub -C a sync
            for file in a/downloaded a/recorded disk/b/downloaded disk/b/recorded; do cmp film $file; done",
        );
    }
}
