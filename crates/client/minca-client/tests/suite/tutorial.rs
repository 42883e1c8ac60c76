//! The tutorial "Build an app": the page's code, and its program against a host process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use testkit::host_process::RunningHost;
use testkit::port::reserve_port;
use testkit::{eventually, eventually_eq};

const PAGE: &str = include_str!("../../../../../docs/build/tutorial.md");
const EXAMPLE: &str = include_str!("../../examples/todo.rs");

#[test]
fn the_pages_code_is_the_example() {
    let blocks: Vec<_> = PAGE
        .split("```rust\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0)
        .collect();
    assert_eq!(blocks.join("\n"), EXAMPLE);
    assert!(EXAMPLE.lines().count() < 110);
}

/// A running instance of the example. Dropping it kills the process.
struct App {
    process: Child,
    output: PathBuf,
}

impl App {
    fn start(folder: &Path, passphrase: Option<&str>, setup: &[&str]) -> App {
        let output = folder.with_extension("output");
        let process = Command::new(testkit::example::binary("todo"))
            .arg(folder)
            .args(setup)
            .env_clear()
            .envs(passphrase.map(|passphrase| ("TODO_PASSPHRASE", passphrase)))
            .stdin(Stdio::piped())
            .stdout(File::create(&output).unwrap())
            .spawn()
            .unwrap();
        App { process, output }
    }

    fn enter(&mut self, command: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
    }

    /// The complete lines that the app has printed.
    fn lines(&self) -> Vec<String> {
        let output = fs::read_to_string(&self.output).unwrap();
        let lines = output.split_inclusive('\n');
        let complete = lines.filter_map(|line| line.strip_suffix('\n'));
        complete.map(str::to_owned).collect()
    }

    /// The rest of the first line that starts with `prefix`.
    fn line_after(&self, prefix: &str) -> Option<String> {
        let lines = self.lines();
        let rest = lines.iter().find_map(|line| line.strip_prefix(prefix));
        rest.map(str::to_owned)
    }

    /// The latest state of each item since the app last printed the whole list, ordered by text.
    fn list(&self) -> Vec<String> {
        let lines = self.lines();
        let latest = lines.rsplit(|line| line == "To do:").next().unwrap();
        let items = latest.iter().filter_map(|line| line.strip_prefix("  "));
        let by_text: BTreeMap<_, _> = items.map(|item| (&item["[ ] ".len()..], item)).collect();
        by_text.into_values().map(str::to_owned).collect()
    }

    /// Ends the input, as Ctrl-D does, and returns whether the app exits successfully.
    async fn quit(mut self) -> bool {
        drop(self.process.stdin.take());
        eventually!(self.process.try_wait().unwrap().is_some());
        self.process.wait().unwrap().success()
    }
}

impl Drop for App {
    #[allow(clippy::print_stderr, reason = "the output explains a failure")]
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let output = fs::read_to_string(&self.output).unwrap_or_default();
            eprintln!("{}:\n{output}", self.output.display());
        }
    }
}

/// Whether any file below `folder` contains `text`.
fn contains(folder: &Path, text: &str) -> bool {
    testkit::files_below(folder)
        .iter()
        .any(|file| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text))
}

#[tokio::test]
async fn two_accounts_share_a_list_that_the_host_cannot_read() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("host");
    let alice_folder = root.path().join("alice");
    let bob_folder = root.path().join("bob");
    let bob_passphrase = Some("correct horse");
    let port = reserve_port();
    let listen = format!("--listen={}", port.address());
    let host = RunningHost::start(&data, &[&listen]);
    let url = format!("http://{}", host.address);

    let mut alice = App::start(&alice_folder, None, &["new", &url]);
    alice.enter("add Buy milk");
    alice.enter("invite");
    eventually!(alice.line_after("Link: ").is_some());
    let link = alice.line_after("Link: ").unwrap();
    let mut bob = App::start(&bob_folder, bob_passphrase, &["join", &link]);
    eventually_eq!(bob.list(), ["[ ] Buy milk"]);

    // Each side sees the other's changes without any input of its own.
    bob.enter("tick Buy milk");
    bob.enter("add Call Carol");
    eventually_eq!(alice.list(), ["[x] Buy milk", "[ ] Call Carol"]);
    alice.enter("tick Call Dave");
    eventually!(alice.line_after("Failed: no such item").is_some());
    alice.enter("tick Call Carol");
    alice.enter("add Fix the bike");
    let mut expected = vec!["[x] Buy milk", "[x] Call Carol", "[ ] Fix the bike"];
    eventually_eq!(bob.list(), expected);

    // Quitting waits until the host has the last change.
    assert!(alice.quit().await);
    bob.enter("add Pay the rent");
    assert!(bob.quit().await);
    let alice = App::start(&alice_folder, None, &[]);
    expected.push("[ ] Pay the rent");
    eventually_eq!(alice.list(), expected);
    drop(alice);

    // The app starts without the host, and a write made offline survives a crash.
    assert!(host.stop());
    let mut alice = App::start(&alice_folder, None, &[]);
    eventually!(alice.line_after("Offline: ").is_some());
    alice.enter("add Water the plants");
    expected.push("[ ] Water the plants");
    eventually_eq!(alice.list(), expected);
    drop(alice);
    let host = RunningHost::start(&data, &[&listen]);
    let alice = App::start(&alice_folder, None, &[]);
    let bob = App::start(&bob_folder, bob_passphrase, &[]);
    eventually_eq!(bob.list(), expected);
    drop(alice);
    drop(bob);

    let locked = App::start(&bob_folder, None, &[]);
    assert!(!locked.quit().await);

    assert!(host.stop());
    // Collection names are not encrypted, which shows that the search covers the records.
    assert!(contains(&data, "app.todo"));
    for item in expected {
        let text = &item["[ ] ".len()..];
        assert!(!contains(&data, text), "the host can read {text:?}");
    }
}
