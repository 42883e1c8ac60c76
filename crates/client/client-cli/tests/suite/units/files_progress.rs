//! Tests of `src/member/files/progress.rs`.

use client_cli::internals::FileProgress;
use minca_record::files::CHUNK_SIZE;

#[test]
fn prints_progress_lines_without_a_terminal() {
    let render = |json| {
        let mut out = Vec::new();
        let mut progress = FileProgress::new(99 * CHUNK_SIZE + 1, json, &mut out);
        (0..=50).for_each(|chunks| progress.update(chunks));
        (0..=50).for_each(|chunks| progress.update(chunks));
        drop(progress);
        String::from_utf8(out).unwrap()
    };
    let lines = render(false);
    let lines: Vec<&str> = lines.lines().collect();
    assert_eq!(lines.len(), 10);
    assert_eq!(lines[4], "  13.1 MB of 26 MB");
    assert_eq!(lines[9], "  26 MB of 26 MB");
    assert_eq!(render(true), "");
}
