//! `holdfast member` of 0.2.0 and of this release take turns on one device.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::previous_release;
use crate::support::{BINARY, RunningHost, expect_failure, expect_success};

fn member(program: &Path, home: &Path, line: &str) -> Command {
    fs::create_dir_all(home).unwrap();
    let mut command = Command::new(program);
    command
        .arg("member")
        .args(line.split(' '))
        .current_dir(home)
        .env("XDG_DATA_HOME", home.join("data"))
        .env("XDG_STATE_HOME", home.join("state"))
        .env("HOLDFAST_PASSPHRASE", "");
    command
}

fn word_after(output: &str, label: &str) -> String {
    let (_, rest) = output.split_once(label).expect(output);
    rest.split_whitespace().next().unwrap().to_owned()
}

#[test]
fn both_releases_write_to_one_state_directory_without_losing_an_unsent_record_or_file() {
    let root = tempfile::tempdir().unwrap();
    let host = RunningHost::start(&root.path().join("host"), &[]);
    let url = format!("http://{}", host.address);
    let home = root.path().join("device");
    let old = previous_release();
    let new = PathBuf::from(BINARY);
    let run = |program: &Path, line: &str| expect_success(&mut member(program, &home, line));
    let code = root.path().join("code");
    fs::write(&code, word_after(&run(&old, "init"), "Recovery code:")).unwrap();
    run(&old, "found notes");
    run(&old, &format!("host use {url}"));

    let mut file_keys = Vec::new();
    let assert_complete = |program: &Path, home: &Path, file_keys: &[String]| {
        let records = expect_success(&mut member(program, home, "list"));
        for (turn, key) in file_keys.iter().enumerate() {
            assert_eq!(
                records.matches(&format!("note-{turn}")).count(),
                1,
                "{records}"
            );
            expect_success(&mut member(
                program,
                home,
                &format!("file get {key} fetched"),
            ));
            assert_eq!(
                fs::read_to_string(home.join("fetched")).unwrap(),
                format!("file-{turn}")
            );
            fs::remove_file(home.join("fetched")).unwrap();
        }
    };
    for (turn, program) in [&old, &new, &old, &new, &old].into_iter().enumerate() {
        assert_complete(program, &home, &file_keys);
        if turn > 0 && *program == old {
            // Release 0.2.0 takes this release's writes for those of a copy of the device.
            let refusal = expect_failure(&mut member(&old, &home, "write app.note 0"));
            assert!(refusal.contains("Run `holdfast member sync`"), "{refusal}");
            run(&old, "sync");
        }
        run(program, &format!("write app.note \"note-{turn}\""));
        fs::write(home.join("attachment"), format!("file-{turn}")).unwrap();
        file_keys.push(word_after(&run(program, "file put attachment"), "Wrote"));
    }
    run(&new, "sync");
    run(&old, "sync");

    let laptop = root.path().join("laptop");
    expect_success(
        member(&new, &laptop, &format!("recover {url}")).stdin(fs::File::open(code).unwrap()),
    );
    assert_complete(&new, &laptop, &file_keys);
    assert_complete(&new, &home, &file_keys);
    assert!(host.stop());
}
