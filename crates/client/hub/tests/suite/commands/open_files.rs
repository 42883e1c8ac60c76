//! A checkout leaves a file alone while a program has it open for writing, and a recording waits if
//! the program has emptied it.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, SystemTime};

use testkit::{eventually, eventually_eq};

use super::fixture::{Directory, assert_contains, column};
use super::watch::Watcher;

fn append(directory: &Directory, path: &str) -> File {
    File::options()
        .append(true)
        .open(directory.root.join(path))
        .unwrap()
}

#[test]
fn an_open_file_is_neither_replaced_nor_deleted_and_is_still_recorded() {
    let (a, b) = Directory::pair(&["deleted", "read"]);
    a.shell("seq 5 > log && hub sync");
    b.sync();
    let mut log = append(&b, "log");
    let deleted = append(&b, "deleted");
    let _reader = File::open(b.root.join("read")).unwrap();
    a.shell("seq 0 5 | tee log > read && rm deleted && hub sync");

    assert_contains(&b.error(&["sync"]), "has it open for writing");
    assert_eq!(
        column(&b.status()["unmaterialized"], "path"),
        ["deleted", "log"]
    );
    assert_eq!(b.read("read"), a.read("read"));
    log.write_all(b"6\n").unwrap();
    b.error(&["sync"]);
    a.sync();
    assert_eq!(a.read("log").unwrap(), "0\n1\n2\n3\n4\n5\n6\n");

    drop((log, deleted));
    b.sync();
    assert_eq!(b.files(), a.files());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn watch_updates_a_file_once_it_is_closed() {
    let (a, b) = Directory::pair(&["log"]);
    let log = append(&b, "log");
    let _watcher = Watcher::start(&b).await;
    a.shell("echo new > log && hub sync");
    eventually!(
        b.read("../second.log")
            .unwrap()
            .contains("open for writing")
    );
    assert_eq!(b.read("log").unwrap(), "log");
    drop(log);
    eventually_eq!(b.read("log").as_deref(), Some("new\n"));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_database_is_not_replaced_under_a_leftover_journal_which_is_not_synced() {
    for (journal, magic) in [
        ("db-wal", [0x37, 0x7f, 0x06, 0x82]),
        ("db-journal", [0xd9, 0xd5, 0x05, 0xf9]),
    ] {
        let database = |rows: &str| format!("SQLite format 3\0{rows}");
        let (a, b) = Directory::pair(&[]);
        a.write("db", database("first"));
        a.sync();
        b.sync();
        a.write(journal, magic);
        b.write("db", database("theirs"));
        b.sync();

        assert_contains(&a.error(&["sync"]), "open and close it");
        assert_eq!(a.read("db").unwrap(), database("first"));
        assert_eq!(a.run(&["ls"]), "db\n");

        // SQLite applies and removes the journal.
        a.write("db", database("ours"));
        a.shell(&format!("rm {journal} && hub sync"));
        assert_eq!(
            a.shell("cat db* | grep -aoE 'ours|theirs' | sort"),
            "ours\ntheirs\n"
        );
    }
}

/// Makes `file` look as if it had been empty for a long time.
fn backdate(file: &File) {
    let time = SystemTime::now() - Duration::from_secs(600);
    file.set_modified(time).unwrap();
}

#[test]
fn an_emptied_file_is_recorded_once_it_is_written_closed_or_old() {
    let paths = ["closed", "old", "written"];
    let (a, b) = Directory::pair(&paths);
    let [closed, old, mut written] = paths.map(|path| File::create(a.root.join(path)).unwrap());
    let _lock = File::create(a.root.join("lock")).unwrap();
    let report = a.run(&["sync", "--mirror", "../drive"]);
    assert_contains(&report, "Partly synced");
    assert_contains(&report, "\"old\" is not recorded yet");
    b.sync();
    assert_eq!(
        b.files(),
        ["closed=closed", "lock=", "old=old", "written=written"]
    );

    drop(closed);
    backdate(&old);
    written.write_all(b"new").unwrap();
    assert_eq!(a.json(&["sync"])["synced"], true);
    b.sync();
    assert_eq!(b.files(), ["closed=", "lock=", "old=", "written=new"]);

    a.shell("hub sync > written");
    assert!(a.read("written").unwrap().starts_with("Synced"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn watch_waits_for_the_content_of_an_emptied_file() {
    let (a, b) = Directory::pair(&["closed", "old"]);
    a.run(&["sync", "--mirror", "../drive"]);
    let _watcher = Watcher::start(&a).await;
    let last_event = || {
        let log = a.read("../first.log").unwrap();
        log.lines().last().unwrap().to_owned()
    };
    let [closed, old] = ["closed", "old"].map(|path| File::create(a.root.join(path)).unwrap());
    eventually!(last_event().contains("and 1 more"));
    b.sync();
    assert_eq!(b.files(), ["closed=closed", "old=old"]);

    drop(closed);
    backdate(&old);
    eventually!(last_event().contains("\"synced\""));
    b.sync();
    assert_eq!(b.files(), ["closed=", "old="]);
}

#[test]
fn restore_and_rm_apply_to_an_emptied_file_once_it_is_closed() {
    let paths = ["removed", "restored"];
    let (a, b) = Directory::pair(&paths);
    a.run(&["commit", "-m", "good"]);

    let restored = File::create(a.root.join("restored")).unwrap();
    a.output(&["restore", "restored", "--at", "good"]);
    let removed = File::create(a.root.join("removed")).unwrap();
    a.output(&["rm", "removed"]);
    drop((restored, removed));

    a.sync();
    b.sync();
    assert_eq!(a.files(), ["restored=restored"]);
    assert_eq!(b.files(), a.files());
}

/// Makes the document, its marker and their directory look untouched for two minutes.
const AGE: &str = "touch -d '2 minutes ago' . report.doc .~lock* ~\\$* -c";

#[test]
#[ignore = "slow: ./test core"]
fn a_marker_counts_while_its_document_may_be_open() {
    for marker in [".~lock.report.doc#", "~$report.doc", "~$port.doc"] {
        let (a, b) = Directory::pair(&["report.doc"]);
        b.write(marker, "editor");
        b.shell(&format!("hub sync && {AGE}"));
        let reader = File::open(b.root.join("report.doc")).unwrap();
        a.shell("echo new > report.doc && hub sync");
        b.error(&["sync"]);
        assert_contains(&b.run(&["status"]), &format!("marked it with {marker:?}"));

        drop(reader);
        b.error(&["sync"]);
        assert_eq!(b.read("report.doc").unwrap(), "report.doc");
        b.shell(&format!("rm '{marker}' && hub sync"));
        assert_eq!(b.read("report.doc").unwrap(), "new\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_old_marker_counts_only_if_a_save_may_be_running() {
    for is_saving in [false, true] {
        let (a, b) = Directory::pair(&["report.doc"]);
        b.shell(&format!("touch .~lock.report.doc# && {AGE}"));
        if is_saving {
            b.write("lu1.tmp", "saving");
        }
        for text in ["first", "second"] {
            a.shell(&format!("echo {text} > report.doc && hub sync"));
            assert_eq!(b.output(&["sync"]).status.success(), !is_saving);
            assert_eq!(b.read("report.doc") == a.read("report.doc"), !is_saving);
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_marked_document_keeps_its_path() {
    for change in ["mv d/plan d/other", "mv d e", "rm d/plan"] {
        let (a, b) = Directory::pair(&["d/plan"]);
        b.write("d/.~lock.plan#", "editor");
        a.shell(&format!("{change} && hub sync"));
        b.error(&["sync"]);
        assert_eq!(b.read("d/plan").unwrap(), "d/plan");
        b.shell("rm d/.~lock.plan# && hub sync");
        assert_eq!(b.files(), a.files());
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_new_path_obeys_the_rules_at_both_ends_of_a_waiting_rename() {
    for (rule, creation) in [
        ("echo e/.env > .gitignore", "echo secret > d/.env"),
        ("echo e/.env > .hubignore", "echo secret > d/.env"),
        ("echo e/.env > .gitignore", "mv d/example d/.env"),
        ("echo .env > e/.gitignore", "echo secret > d/.env"),
    ] {
        let (a, b) = Directory::pair(&["d/plan", "d/example"]);
        a.shell("echo d/.env > .gitignore && touch d/.~lock.plan# && hub sync");
        b.shell(&format!("hub sync && mv d e && {rule} && hub sync"));
        a.shell("! hub sync && sed -i /^d/d .gitignore");
        a.error(&["sync"]);
        a.shell(&format!("{creation} && touch d/new && ! hub sync"));
        b.sync();
        assert_eq!(b.read("e/.env"), None, "{rule}");
        assert_eq!(b.read("e/new").is_some(), !rule.contains("e/.gitignore"));

        a.shell("rm d/.~lock.plan#; hub sync; hub sync");
        b.sync();
        assert!(a.read("e/.env").is_some() && b.read("e/new").is_some());
        assert_eq!(b.read("e/.env"), None, "{rule}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_deletion_below_a_waiting_rename_spares_only_what_has_not_arrived() {
    let (a, b) = Directory::pair(&["d/plan", "d/gone", "d/old/x", "d/edited", "d/grown/x"]);
    a.write("d/.~lock.plan#", "editor");
    b.shell("mv d e && echo new | tee e/edited e/grown/new && hub sync");
    assert_contains(&a.error(&["sync"]), "`hub status`");
    a.shell("touch d/lu4217x9k2.tmp d/lunch.tmp && ! hub sync");
    a.shell("rm -r d/{gone,old,edited,grown} && ! hub sync");
    a.shell("rm d/.~lock.plan# && hub sync");
    assert_eq!(
        b.shell("hub sync >&2 && find e | sort | xargs"),
        "e e/edited e/grown e/grown/new e/lunch.tmp e/plan\n"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_save_through_a_backup_is_concurrent_with_the_waiting_edit() {
    for backup in ["doc.bak", "doc.odt.bak", "~WRL0001.tmp", "old/doc.odt"] {
        let (a, b) = Directory::pair(&["doc.odt", "old/other"]);
        b.write(".~lock.doc.odt#", "editor");
        a.shell("echo from-a > doc.odt && hub sync");
        b.error(&["sync"]);
        b.shell(&format!(
            "mv doc.odt '{backup}'; hub sync; echo from-b > doc.odt; hub sync
            rm '{backup}'; hub sync; rm .~lock*; hub sync"
        ));
        a.sync();
        assert_eq!(a.shell("cat doc* | sort | xargs"), "from-a from-b\n");
        assert_eq!(a.files(), b.files());
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn words_marker_stays_on_its_device_but_a_file_without_a_document_syncs() {
    let (a, b) = Directory::pair(&["report.docx", "sheet.xlsx"]);
    a.shell(r"touch ~\$port.docx ~\$sheet.xlsx ~\$100.txt ~\$rt.docx && hub sync");
    let shared = "report.docx\nsheet.xlsx\n~$100.txt\n~$rt.docx\n";
    assert_eq!(a.run(&["ls"]), shared);

    // Word saves by moving the document away.
    a.shell("mv report.docx ../saving && ! hub sync && mv ../saving report.docx && hub sync");
    assert_eq!(a.run(&["ls"]), shared);

    // A tracked marker, as an earlier hub has left them, goes when Word removes it.
    a.shell(r"touch 100.txt && hub sync && rm ~\$100.txt && hub sync");
    b.sync();
    assert_eq!(b.shell("ls | grep '~'"), "~$rt.docx\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_marker_that_fits_several_documents_delays_the_open_one_or_else_all() {
    let documents = ["export.docx", "report.docx"];
    for open in [&documents[..0], &documents[1..], &documents] {
        let (a, b) = Directory::pair(&documents);
        b.write("~$port.docx", "editor");
        let read = |path: &&str| File::open(b.root.join(path)).unwrap();
        let _readers: Vec<File> = open.iter().map(read).collect();
        a.shell("echo new | tee *.docx && hub sync");
        b.error(&["sync"]);
        let delayed = if open.is_empty() { &documents } else { open };
        assert_eq!(column(&b.status()["unmaterialized"], "path"), delayed);
    }
}

#[test]
fn a_sync_fails_while_a_marker_delays_the_users_own_change() {
    for change in ["mv plan other && echo edit >> other", "rm plan"] {
        let directory = Directory::with_files(&["plan"]);
        directory.shell(&format!("touch -d '1 month ago' .~lock.plan# && {change}"));
        assert_contains(&directory.error(&["sync"]), "\"plan\" is not recorded yet");
        directory.shell("rm .~lock.plan# && hub sync");
        assert!(!directory.run(&["ls"]).contains("plan"));
    }
}
