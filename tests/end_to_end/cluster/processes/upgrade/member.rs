//! `holdfast member` of this release takes over a device of the previous one, and shares its account
//! with another such device.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::previous_release;
use crate::support::{BINARY, RunningHost, expect_success};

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
fn an_upgraded_device_keeps_its_unsent_records_and_files() {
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
    for (turn, program) in [&old, &old, &new].into_iter().enumerate() {
        assert_complete(program, &home, &file_keys);
        run(program, &format!("write app.note \"note-{turn}\""));
        fs::write(home.join("attachment"), format!("file-{turn}")).unwrap();
        file_keys.push(word_after(&run(program, "file put attachment"), "Wrote"));
    }
    run(&new, "sync");
    assert_complete(&new, &home, &file_keys);

    let laptop = root.path().join("laptop");
    expect_success(
        member(&old, &laptop, &format!("recover {url}")).stdin(fs::File::open(code).unwrap()),
    );
    assert_complete(&old, &laptop, &file_keys);
    assert!(host.stop());
}
