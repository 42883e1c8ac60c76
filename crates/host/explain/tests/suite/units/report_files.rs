//! Tests of `src/report/files.rs`.

use explain::{FileFacts, PendingReason, SpaceFiles};
use minca_record::files::FileId;
use minca_record::files::FileRef;
use rows::PendingFile;
use rows::{IngestMode, PendingFiles};

fn pending_file(size: u64, parts: Vec<u32>) -> PendingFile {
    let id = FileId::from_bytes([7; 32]);
    PendingFile {
        file_ref: FileRef { id, size },
        wanted_since: 1_000,
        stored_parts: parts,
    }
}

fn space_files(files: Vec<PendingFile>, mode: IngestMode) -> SpaceFiles {
    let to_fetch = PendingFiles {
        files,
        stored_bytes: 1_000,
    };
    SpaceFiles {
        to_fetch,
        embargoed: Vec::new(),
        ingest_mode: mode,
        remaining_quota: None,
    }
}

#[test]
fn pending_files_report_their_reason_and_age() {
    let files = vec![
        pending_file(10, vec![]),
        pending_file(11 << 20, vec![0, 2]),
        pending_file(100 << 20, vec![]),
        pending_file(1, vec![]),
    ];
    let facts = FileFacts::new(
        space_files(files, IngestMode::All),
        3,
        Some(50 << 20),
        4_000,
    );
    let reasons: Vec<PendingReason> = facts.pending.iter().map(|file| file.reason).collect();
    let max_bytes = 50 << 20;
    assert_eq!(
        reasons,
        [
            PendingReason::NotReceived,
            PendingReason::Incomplete {
                stored: 2,
                total: 3
            },
            PendingReason::FileLimit { max_bytes }
        ]
    );
    assert!(facts.is_pending_truncated);
    assert_eq!(facts.pending[0].format_age(facts.now), "for 50 min");
}

#[test]
fn a_file_larger_than_the_remaining_quota_is_reported_as_blocked() {
    let files = SpaceFiles {
        remaining_quota: Some(100 + 32),
        ..space_files(
            vec![pending_file(100, vec![]), pending_file(101, vec![])],
            IngestMode::All,
        )
    };
    let facts = FileFacts::new(files, 9, None, 4_000);
    let reasons: Vec<PendingReason> = facts.pending.iter().map(|file| file.reason).collect();
    assert_eq!(
        reasons,
        [
            PendingReason::NotReceived,
            PendingReason::ExceedsQuota { remaining: 132 }
        ]
    );
}

#[test]
fn files_are_blocked_if_the_ingest_mode_excludes_them() {
    let files = vec![pending_file(10, vec![]), pending_file(100, vec![])];
    let facts = FileFacts::new(
        space_files(files, IngestMode::SystemOnly),
        9,
        Some(50),
        4_000,
    );
    let reason = PendingReason::CarrySpaceOnly;
    assert!(facts.pending.iter().all(|file| file.reason == reason));
}
