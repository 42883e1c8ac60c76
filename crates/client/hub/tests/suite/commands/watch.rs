//! `watch`, beside other commands and editors.

use std::fs::{self, File};
#[cfg(target_os = "linux")]
use std::os::unix::fs::MetadataExt;
use std::process::Child;

use serde_json::Value;
use testkit::{eventually, eventually_eq};

use super::fixture::{Directory, HUB, assert_contains, column, text};

/// A `hub watch` process. Dropping it kills the process.
pub struct Watcher<'a> {
    directory: &'a Directory,
    process: Child,
}

impl Watcher<'_> {
    pub async fn start(directory: &Directory) -> Watcher<'_> {
        let log = File::create(directory.root.with_extension("log")).unwrap();
        let mut command = directory.program(HUB);
        let process = command
            .args(["watch", "--json"])
            .stdout(log)
            .stderr(File::create(directory.root.with_extension("errors")).unwrap())
            .spawn()
            .unwrap();
        let watcher = Watcher { directory, process };
        eventually_eq!(watcher.count("ready"), 1);
        watcher
    }

    /// The kinds of the events so far.
    fn events(&self) -> Vec<String> {
        let log = fs::read_to_string(self.directory.root.with_extension("log")).unwrap();
        let events = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events.map(|event| text(&event["event"])).collect()
    }

    /// The number of events of one kind so far.
    fn count(&self, kind: &str) -> usize {
        self.events().iter().filter(|event| *event == kind).count()
    }

    fn last_event(&self) -> String {
        self.events().pop().unwrap()
    }

    fn stop(mut self, signal: &str) {
        self.directory
            .shell(&format!("kill -{signal} {}", self.process.id()));
        assert!(self.process.wait().unwrap().success());
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn edits_and_commands_reach_the_other_watcher() {
    let (first, second) = Directory::pair(&[]);
    first.write("earlier", "1");
    let one = Watcher::start(&first).await;
    let other = Watcher::start(&second).await;
    assert_contains(&first.error(&["watch"]), "already running");
    eventually_eq!(second.read("earlier").as_deref(), Some("1"));
    second.write("new/nested/file", "2");
    eventually_eq!(first.read("new/nested/file").as_deref(), Some("2"));
    first.run(&["mv", "new", "moved"]);
    eventually!(!second.root.join("new").exists());
    eventually_eq!(second.read("moved/nested/file").as_deref(), Some("2"));
    fs::remove_file(second.root.join("earlier")).unwrap();
    eventually_eq!(first.read("earlier"), None);

    assert_eq!(
        (
            one.count("recorded"),
            one.count("error"),
            other.count("error")
        ),
        (1, 0, 0)
    );
    one.stop("INT");
    other.stop("TERM");
    assert_eq!(first.sync(), second.sync());
}

/// Appends `line` to a note that is large enough for `watch` to defer its second edit for several
/// seconds. Returns once a scan has seen the edit, which the recording of another file shows.
async fn append_to_note(directory: &Directory, watcher: &Watcher<'_>, line: &str) {
    let recorded = watcher.count("recorded");
    directory.shell(&format!("echo {line} >> note && touch {line}"));
    eventually!(watcher.count("recorded") > recorded);
}

/// Starts `watch`, and waits until it has recorded a note and `second` has it.
async fn watch_note<'a>(first: &'a Directory, second: &Directory) -> Watcher<'a> {
    first.shell("seq 20000 > note");
    let watcher = Watcher::start(first).await;
    eventually_eq!(watcher.count("recorded"), 1);
    eventually!({
        second.sync();
        second.read("note").is_some()
    });
    watcher
}

#[tokio::test]
#[ignore = "slow"]
async fn a_file_that_keeps_changing_is_recorded_rarely_and_delays_no_other_file() {
    let (first, second) = Directory::pair(&[]);
    let watcher = watch_note(&first, &second).await;
    for save in 0..12 {
        append_to_note(&first, &watcher, &format!("save{save}")).await;
    }
    eventually_eq!(first.status()["changes"], serde_json::json!([]));
    assert!(first.run(&["cat", "note"]).ends_with("save11\n"));
    // A stalled test machine can make the saves look like separate edits.
    let versions = column(&first.json(&["log", "note"])["entries"], "version");
    assert!(versions.len() <= 4, "{versions:?}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_deferred_edit_is_merged_with_a_remote_edit_and_recorded_on_request_and_at_exit() {
    let (first, second) = Directory::pair(&[]);
    let watcher = watch_note(&first, &second).await;
    append_to_note(&first, &watcher, "local").await;
    second.replace_line("note", "1", "remote");
    second.sync();
    eventually!(first.read("note").unwrap().starts_with("remote\n"));
    assert!(first.read("note").unwrap().ends_with("local\n"));

    append_to_note(&first, &watcher, "requested").await;
    first.record();
    assert!(first.run(&["cat", "note"]).ends_with("requested\n"));

    append_to_note(&first, &watcher, "last").await;
    watcher.stop("TERM");
    second.sync();
    assert!(second.read("note").unwrap().ends_with("requested\nlast\n"));
    assert_eq!(first.status()["conflicts"], serde_json::json!([]));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_last_line_says_synced_only_once_the_last_save_has_left() {
    let (first, second) = Directory::pair(&[]);
    first.shell("mkdir ../drive && hub sync --mirror ../drive");
    let watcher = watch_note(&first, &second).await;
    eventually_eq!(watcher.last_event(), "synced");
    let known = watcher.events().len();
    first.shell("echo last >> note");
    eventually!(watcher.events()[known..].contains(&"recorded".to_owned()));
    eventually_eq!(watcher.last_event(), "synced");
    let events = watcher.events().split_off(known);
    assert_eq!(events[0], "syncing");
    // A stalled test machine can make the save look like a separate edit, which is not deferred.
    assert!(
        events == ["syncing", "deferred", "recorded", "synced"] || events.len() == 3,
        "{events:?}"
    );
    second.sync();
    assert!(second.read("note").unwrap().ends_with("last\n"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_locked_file_is_updated_once_it_is_unlocked_and_is_not_synced_until_then() {
    let (first, second) = Directory::pair(&["database"]);
    first.shell("mkdir ../drive && hub sync --mirror ../drive");
    let database = File::open(first.root.join("database")).unwrap();
    database.lock().unwrap();
    let watcher = Watcher::start(&first).await;
    eventually_eq!(watcher.last_event(), "synced");
    second.shell("echo new > database && hub sync");
    eventually_eq!(watcher.count("problem"), 1);
    eventually_eq!(watcher.last_event(), "partly-synced");
    database.unlock().unwrap();
    eventually_eq!(watcher.last_event(), "synced");
    assert_eq!(first.read("database").unwrap(), "new\n");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_edit_of_a_pinned_tree_is_not_reported_as_synced() {
    let directory = Directory::with_files(&["a"]);
    let old = directory.record();
    directory.shell("hub rm a && mkdir ../drive && hub sync --mirror ../drive");
    directory.run(&["checkout", &old]);
    assert_eq!(directory.json(&["sync"])["synced"], true);
    let watcher = Watcher::start(&directory).await;
    eventually_eq!(watcher.last_event(), "synced");
    directory.write("a", "edited");
    eventually_eq!(watcher.last_event(), "partly-synced");
    assert_eq!(directory.json(&["sync"])["synced"], false);
}

#[tokio::test]
async fn a_slow_save_is_recorded_as_one_edit() {
    let (first, second) = Directory::pair(&["a"]);
    fs::rename(first.root.join("a"), first.root.join("a___jb_old___")).unwrap();
    let watcher = Watcher::start(&first).await;
    // The watcher scans while these commands run.
    second.run(&["touch", "b"]);
    first.run(&["log"]);
    first.write("a", "saved");
    eventually_eq!(watcher.count("recorded"), 1);
    assert_eq!(
        column(&first.json(&["log", "a"])["entries"], "version").len(),
        2
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_pinned_tree_is_left_alone_until_it_returns_to_head() {
    let (first, second) = Directory::pair(&["a"]);
    let old = first.record();
    first.run(&["rm", "a"]);
    let watcher = Watcher::start(&first).await;
    first.run(&["checkout", &old]);
    first.write("local", "");
    second.run(&["touch", "remote"]);
    let head = second.sync();
    eventually_eq!(first.status()["head"], Value::from(&*head));
    eventually_eq!(watcher.count("error"), 1);
    assert_contains(&first.read("../first.log").unwrap(), "while pinned");
    assert_eq!(first.files(), ["a=a", "local="]);

    first.run(&["checkout"]);
    eventually_eq!(watcher.count("recorded"), 1);
    assert_eq!(first.run(&["ls"]), "local\nremote\n");
}

#[tokio::test]
async fn an_error_is_reported_and_retried() {
    let directory = Directory::with_files(&[]);
    directory.write(".hub/index.next.tmp/obstacle", "");
    let watcher = Watcher::start(&directory).await;
    directory.write("a", "a");
    eventually_eq!(watcher.count("error"), 1);
    fs::remove_dir_all(directory.root.join(".hub/index.next.tmp")).unwrap();
    eventually_eq!(watcher.count("recorded"), 1);
    assert_eq!(directory.run(&["cat", "a"]), "a");
}

#[tokio::test]
async fn watch_warns_of_many_siblings_that_are_plain_files_as_after_a_prune() {
    let directory = Directory::with_files(&["notes.db"]);
    directory.shell("touch notes~{1..11}-3fa9c1d0.db && hub record");
    let _watcher = Watcher::start(&directory).await;
    let log = directory.root.with_extension("log");
    eventually!(fs::read_to_string(&log).unwrap().contains("notes.db (11)"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn watch_counts_skipped_paths_and_status_says_whether_it_runs() {
    let directory = Directory::with_files(&["note"]);
    directory.shell("mkfifo one two");
    let watcher = Watcher::start(&directory).await;
    eventually_eq!(watcher.count("problem"), 1);
    assert_contains(&directory.shell("cat ../first.log"), "skipped 2 paths");
    assert_eq!(directory.status()["watching"], true);
    assert_contains(&directory.error(&["watch"]), "already running");

    drop(watcher);
    assert_contains(&directory.run(&["status"]), "`hub watch` is not running");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn watch_names_a_rule_when_it_first_leaves_a_file_out() {
    let directory = Directory::with_files(&["readme"]);
    directory.shell("echo '*.pdf' > .gitignore && hub sync");
    let _watcher = Watcher::start(&directory).await;
    directory.write("thesis.pdf", "draft");
    let notice = "\"*.pdf\" in .gitignore (added on this device) leaves out thesis.pdf";
    eventually!(directory.read("../first.errors").unwrap().contains(notice));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_save_leaves_other_directories_to_a_full_scan() {
    let (first, second) = Directory::pair(&["saved/file", "other/file"]);
    // A write through a link outside the folder causes no event.
    first.shell("ln other/file ../link");
    let watcher = Watcher::start(&first).await;
    let _receiver = Watcher::start(&second).await;
    first.write("saved/file", "1");
    eventually_eq!(second.read("saved/file").unwrap(), "1");

    first.write("../link", "missed");
    first.write("saved/file", "2");
    eventually_eq!(second.read("saved/file").unwrap(), "2");
    assert_eq!(second.read("other/file").unwrap(), "other/file");

    first.write(".hubignore", "*.log");
    eventually_eq!(second.read("other/file").unwrap(), "missed");
    watcher.stop("TERM");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_sizes_of_a_large_folder_are_current_once_watch_has_stopped() {
    let directory = Directory::with_files(&[]);
    for number in 0..1000 {
        directory.write(&format!("files/{number}"), "");
    }
    let watcher = Watcher::start(&directory).await;
    eventually_eq!(watcher.count("recorded"), 1);
    directory.write("saved", "12345");
    eventually_eq!(watcher.count("recorded"), 2);
    assert_eq!(directory.status()["sizes"]["files"], 0);
    watcher.stop("TERM");
    assert_eq!(directory.status()["sizes"]["files"], 5);
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_write_through_a_memory_map_is_recorded_when_the_file_is_closed() {
    let directory = Directory::with_files(&[]);
    // With this many files, the periodic scan comes too late for the test.
    directory.shell("touch {1..4000} && hub record");
    directory.write("mapped", "old");
    let watcher = Watcher::start(&directory).await;
    eventually_eq!(watcher.count("recorded"), 1);
    let script =
        "import mmap; file = open('mapped', 'r+b'); mmap.mmap(file.fileno(), 3)[:] = b'new'";
    directory.shell(&format!("sleep 1 && python3 -c \"{script}\""));
    eventually_eq!(watcher.count("recorded"), 2);
    assert_eq!(directory.run(&["cat", "mapped"]), "new");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_directory_waits_until_it_is_quiet_and_delays_no_other_save() {
    let directory = Directory::with_files(&["note"]);
    directory.run(&["sync", "--mirror", "../drive"]);
    let watcher = Watcher::start(&directory).await;
    eventually_eq!(watcher.last_event(), "synced");

    // As `tar` would, this writes the rules last. Until then, only an ignored path keeps changing.
    let unpack = "mkdir -p project/.git; echo secret > project/.env
        until test -e ../finish; do date > project/.git/pack; sleep 0.1; done
        echo .env > project/.gitignore";
    let mut tar = directory
        .program("bash")
        .args(["-c", unpack])
        .spawn()
        .unwrap();
    eventually_eq!(watcher.last_event(), "deferred");
    directory.write("note", "saved");
    eventually_eq!(watcher.count("recorded"), 1);
    eventually_eq!(watcher.last_event(), "deferred");

    directory.write("../finish", "");
    assert!(tar.wait().unwrap().success());
    eventually_eq!(watcher.last_event(), "synced");
    assert_eq!(
        directory.run(&["ls"]),
        "note\nproject/\nproject/.gitignore\n"
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: ./test core"]
async fn exactly_the_scanned_directories_are_watched_even_after_lost_events() {
    let directory = Directory::with_files(&["app/main.c", "busy/file"]);
    directory.shell("echo modules/ > .gitignore && mkdir -p app/modules/{1..50} && hub sync");
    let watcher = Watcher::start(&directory).await;
    let process = watcher.process.id();
    let watched_inodes = || {
        let lines = directory.shell(&format!("cat /proc/{process}/fdinfo/* 2>&1 || true"));
        let inodes = lines.lines().filter(|line| line.starts_with("inotify"));
        let inodes = inodes.filter_map(|line| line.split_once(" ino:")?.1.split(' ').next());
        let inodes = inodes.map(|inode| u64::from_str_radix(inode, 16).unwrap());
        inodes.collect::<Vec<u64>>()
    };
    let is_watched = |path: &str| watched_inodes().contains(&directory.metadata(path).ino());
    eventually!(is_watched("busy") && is_watched("app"));
    assert!(!is_watched("app/modules") && !is_watched("app/modules/1"));

    // The kernel's queue overflows while the process is stopped.
    directory.shell(&format!("kill -STOP {process}"));
    let capacity = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    for count in 0..=capacity.trim().parse::<u32>().unwrap() {
        directory.write(["busy/a.swp", "busy/b.swp"][count as usize % 2], "");
    }
    directory.shell(&format!(
        "mkdir -p new/deep && mv app shop && kill -CONT {process}"
    ));
    eventually!(is_watched("new/deep") && is_watched("shop"));

    directory.shell("echo 1 | tee new/deep/saved shop/saved");
    eventually_eq!(directory.run(&["ls"]).matches("saved").count(), 2);
}
