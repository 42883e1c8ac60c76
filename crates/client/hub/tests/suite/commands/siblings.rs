//! Overlapping edits leave the losing side in a sibling file.

use super::fixture::{Directory, assert_contains, column, text};

/// Syncs until all directories have the same version, and checks that their files are equal.
#[track_caller]
fn converge(directories: &[&Directory]) {
    for directory in directories.iter().chain(directories) {
        directory.sync();
    }
    for directory in directories {
        assert_eq!(directory.files(), directories[0].files());
    }
}

fn conflicts(directory: &Directory) -> Vec<String> {
    column(&directory.status()["conflicts"], "path")
}

#[test]
#[ignore = "slow: ./test core"]
fn the_losing_side_becomes_a_sibling_and_the_rest_merges() {
    let (a, b) = Directory::pair(&[]);
    a.shell("echo '*~*' > .hubignore && seq 5 > list.sh && chmod +x list.sh");
    converge(&[&a, &b]);
    a.replace_line("list.sh", "1", "one");
    a.shell("echo tea >> list.sh && hub record");
    b.replace_line("list.sh", "3", "three");
    b.shell("echo bread >> list.sh");
    assert_contains(&b.run(&["sync"]), "The other side is in list~");
    converge(&[&a, &b]);
    assert_eq!(a.read("list.sh").unwrap(), "one\n2\nthree\n4\n5\nbread\n");
    let sibling = a.shell("test -x list~*.sh && cat list~*.sh");
    assert_eq!(sibling, "one\n2\n3\n4\n5\ntea\n");
    assert_contains(&a.run(&["log"]), "lost an open conflict");

    a.shell("echo tea >> list.sh && hub sync");
    assert_eq!(conflicts(&a), ["list.sh"]);
    a.shell("hub rm list~*.sh");
    converge(&[&a, &b]);
    assert_eq!(b.shell("ls"), "list.sh\n");
    assert!(conflicts(&b).is_empty());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_sibling_has_the_permissions_of_its_file_on_each_device() {
    let (a, b) = Directory::pair(&["key"]);
    a.shell("chmod 660 key && echo a > key && hub record");
    b.shell("chmod 640 key && echo b > key");
    converge(&[&b, &a]);
    for (directory, mode) in [(&a, 0o660), (&b, 0o640)] {
        let names = directory.shell("ls");
        let modes: Vec<_> = names.lines().map(|name| directory.mode(name)).collect();
        assert_eq!(modes, [mode; 2]);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn three_edits_of_a_moved_binary_file_all_stay() {
    let (a, b) = Directory::pair(&["photo.jpg"]);
    let c = a.sibling("third");
    c.run(&["clone", &text(&a.status()["space"])]);
    a.shell(r"printf 'a\0' > photo.jpg && hub record");
    b.shell(r"printf 'b\0' > photo.jpg && hub record");
    c.shell(r"printf 'c\0' > photo.jpg && mkdir new && mv photo.jpg new/ && hub record");
    converge(&[&a, &b, &c]);
    assert_eq!(a.shell("sort -z new/photo*.jpg"), "a\0b\0c\0");
    assert_eq!(conflicts(&a), ["new/photo.jpg"; 2]);
    a.shell("hub resolve new/photo.jpg");
    assert!(conflicts(&a).is_empty());
    assert_eq!(a.files().len(), 3);
}

#[test]
#[ignore = "slow"]
fn a_file_that_is_too_large_to_compare_gets_a_sibling() {
    let (a, b) = Directory::pair(&["large"]);
    a.shell("yes a | head -c 17000000 > large && hub record");
    b.shell("yes b | head -c 17000000 > large");
    converge(&[&b, &a]);
    assert_eq!(a.shell("head -qn1 large* | sort"), "a\nb\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_with_the_longest_name_gets_a_sibling() {
    let name = "n".repeat(252) + ".md";
    let (a, b) = Directory::pair(&[&name]);
    a.write(&name, "a\n");
    a.record();
    b.write(&name, "b\n");
    converge(&[&b, &a]);
    assert_eq!(a.shell("sort *.md"), "a\nb\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_conflict_says_whose_side_the_sibling_is_under_the_current_name() {
    let (a, b) = Directory::pair(&["list"]);
    a.shell("echo a > list && hub record");
    b.write("list", "b\n");
    converge(&[&b, &a]);
    a.run(&["member", "profile", "Ann \"B\""]);
    converge(&[&a, &b]);
    let (loser, winner) = match a.read("list").unwrap().as_str() {
        "a\n" => (&b, &a),
        _ => (&a, &b),
    };
    let status = loser.run(&["status"]);
    assert_contains(&status, r#"recorded by "Ann \"B\"" …"#);
    assert_contains(&status, " on this device at 2");
    assert!(!winner.run(&["status"]).contains("on this device at"));
}

#[test]
#[ignore = "slow: ./test core"]
fn more_than_ten_siblings_cause_a_warning_and_all_stay() {
    let (a, b) = Directory::pair(&["notes.db"]);
    let warning = "more than 10 siblings: notes.db (11)";
    for round in 0..11 {
        assert!(!b.run(&["status"]).contains("siblings"));
        a.shell(&format!(
            "hub sync && echo a{round} > notes.db && hub record"
        ));
        b.write("notes.db", format!("b{round}\n"));
        let output = b.shell("hub sync 2>&1");
        assert_eq!(output.contains(warning), round == 10, "{output}");
    }
    let status = b.run(&["status"]);
    assert_contains(&status, warning);
    assert_contains(&status, "9 more conflicts:\n  notes.db\n");
    assert_eq!(b.files().len(), 12);

    b.shell("rm $(ls notes~* | head -1) && hub sync");
    assert!(!b.run(&["status"]).contains("siblings"));
}
