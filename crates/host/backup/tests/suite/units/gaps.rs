//! Tests of `src/archive/gaps.rs`.

use std::io::Write;

use backup::{AccountScanner, ArchiveWriter};

#[test]
fn gaps_are_found_however_the_archive_is_split() {
    let space = r#"{"damaged_versions":1,"damaged_files":0,"missing_files":2}"#;
    let mut archive = ArchiveWriter::new(Vec::new(), 0);
    // A user's file may itself be an account's archive. The scanner must ignore the
    // `host/account.json` inside such a file.
    let mut nested = ArchiveWriter::new(Vec::new(), 0);
    nested.add_account(br#"{"spaces":[]}"#).unwrap();
    archive
        .append_entry("file", &nested.finish().unwrap())
        .unwrap();
    let account = format!(r#"{{"spaces":[{space},{space}]}}"#);
    archive.add_account(account.as_bytes()).unwrap();
    let archive = archive.finish().unwrap();
    for chunk_bytes in [1, 511, 512, 700, archive.len()] {
        let mut scanner = AccountScanner::new(Vec::new());
        assert!(scanner.gaps().is_err());
        for chunk in archive.chunks(chunk_bytes) {
            scanner.write_all(chunk).unwrap();
        }
        let gaps = scanner.gaps().unwrap();
        assert_eq!((gaps.damaged_versions, gaps.missing_files), (2, 4));
        assert_eq!(scanner.out, archive);
    }
}
