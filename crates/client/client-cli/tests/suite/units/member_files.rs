//! Tests of `src/member/files/mod.rs`.

use client_cli::internals::describe_failure;
use minca_client::ClientError;
use minca_client::error::{ConnectionError, SyncStatus};

#[test]
fn a_stalled_upload_does_not_blame_only_the_quota() {
    let timeout = ClientError::Sync {
        unacknowledged: 0,
        source: ConnectionError::TimedOut {
            elapsed: std::time::Duration::from_secs(60),
            status: SyncStatus::Level,
        },
    };
    for error in [timeout, ClientError::FilesNotStored] {
        let text = describe_failure("wss://host.example", &error);
        assert!(text.contains("may have a fault"), "{text}");
        assert!(text.contains("quota"), "{text}");
    }
}
