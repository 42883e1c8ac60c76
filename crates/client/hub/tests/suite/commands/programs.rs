//! `watch`, beside the real programs that people edit with.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::json;
use testkit::services::require;
use testkit::{eventually, eventually_eq};

use super::fixture::{Directory, column};
use super::watch::Watcher;

/// A script that prints lines, and ends with its input.
struct Script {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Script {
    fn start(command: &mut Command) -> Script {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Script { process, output }
    }

    /// Sends a line, and returns the answer.
    fn ask(&mut self, request: &str) -> String {
        writeln!(self.process.stdin.as_ref().unwrap(), "{request}").unwrap();
        let mut answer = String::new();
        assert_ne!(self.output.read_line(&mut answer).unwrap(), 0, "{request}");
        answer.trim_end().to_owned()
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

fn office(directory: &Directory) -> Script {
    require("libreoffice");
    let mut command = directory.program("/usr/bin/python3");
    Script::start(command.args(["-c", include_str!("office.py")]))
}

fn content(directory: &Directory) -> Option<Vec<u8>> {
    std::fs::read(directory.root.join("plan.odt")).ok()
}

fn is_waiting(directory: &Directory) -> bool {
    column(&directory.status()["unmaterialized"], "path") == ["plan.odt"]
}

/// Returns two working directories with a document, and LibreOffice in each.
fn offices() -> [(Directory, Script); 2] {
    let (ann, bob) = Directory::pair(&[]);
    let mut offices = [ann, bob].map(|directory| {
        let office = office(&directory);
        (directory, office)
    });
    offices[0].1.ask("create plan.odt");
    offices
        .iter()
        .for_each(|(directory, _)| _ = directory.sync());
    offices
}

fn edit(office: &mut Script, word: &str) {
    for request in ["open plan.odt", &format!("save {word}"), "close"] {
        office.ask(request);
    }
}

#[tokio::test]
#[ignore = "needs LibreOffice"]
async fn libreoffice_takes_turns_without_a_conflict_and_overwrites_no_edit() {
    let [(ann, mut anns), (bob, mut bobs)] = offices();
    let _watcher = Watcher::start(&bob).await;

    bobs.ask("open plan.odt");
    edit(&mut anns, "one");
    ann.sync();
    eventually!(is_waiting(&bob));
    bobs.ask("close");
    eventually!(content(&bob) == content(&ann));
    edit(&mut bobs, "two");
    eventually!(ann.output(&["sync"]).status.success() && content(&bob) == content(&ann));
    assert_eq!(anns.ask("read"), "one two");
    assert_eq!(ann.status()["conflicts"], json!([]));

    for round in 0..3 {
        let words = [format!("ann{round}"), format!("bob{round}")];
        bobs.ask("open plan.odt");
        edit(&mut anns, &words[0]);
        ann.sync();
        eventually!(is_waiting(&bob));
        bobs.ask(&format!("save {}", words[1]));
        bobs.ask("close");
        eventually!({
            ann.sync();
            anns.ask("read").contains(&words[1]) && content(&bob) == content(&ann)
        });
        assert!(anns.ask("read").contains(&words[0]), "{words:?}");
    }
}

#[tokio::test]
#[ignore = "needs LibreOffice"]
async fn the_marker_of_a_killed_libreoffice_stops_counting() {
    let [(ann, mut anns), (bob, mut bobs)] = offices();
    let _watcher = Watcher::start(&bob).await;
    bobs.ask("open plan.odt");
    edit(&mut anns, "one");
    ann.sync();
    eventually!(is_waiting(&bob));

    bobs.ask("kill");
    tokio::time::sleep(std::time::Duration::from_secs(45)).await;
    eventually_eq!(content(&bob), content(&ann));
    assert!(bob.read(".~lock.plan.odt#").is_some());
}

#[tokio::test]
#[ignore = "needs Node.js"]
async fn the_watcher_of_vs_code_sees_each_incoming_edit() {
    require("node");
    let (ann, bob) = Directory::pair(&["top", "src/nested"]);
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/services/watcher/watcher.js"
    );
    let mut watcher = Script::start(Command::new("node").arg(script).current_dir(&bob.root));
    for round in 0..5 {
        for (path, name) in [("top", "top"), ("src/nested", "nested")] {
            let before = watcher.ask(name);
            ann.shell(&format!("echo {round} > {path} && hub sync"));
            bob.sync();
            eventually!(watcher.ask(name) != before);
        }
    }
}
