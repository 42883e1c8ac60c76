//! A host that syncs a space's access history, but does not hold its records.

use minca_client::{Client, Event};

use crate::support::cli::{open_folder, run_with_output};
use crate::support::group::TestGroup;

const EDITOR: usize = 1;

/// Returns a group whose editor has written a record after the host stopped holding records.
async fn group_with_an_unsent_write() -> TestGroup {
    let mut group = TestGroup::found(&[]).await;
    group.add_member("editor").await;
    group.host.hold_only_the_access_history();
    let write = ["write", "app.note", "\"unsent\""];
    group.run(EDITOR, &write).await;
    group
}

#[tokio::test]
async fn sync_and_leave_fail_and_only_a_forced_leave_drops_the_unsent_write() {
    let group = group_with_an_unsent_write().await;
    for command in ["sync", "leave"] {
        let (output, result) = run_with_output(&group.folders[EDITOR], &[command]).await;
        let error = format!("{output}{:#}", result.unwrap_err());
        assert!(
            error.contains("does not hold the collection \"app.note\""),
            "{error}"
        );
        assert!(group.run(EDITOR, &["list"]).await.contains("unsent"));
    }
    group.run(EDITOR, &["leave", "--force"]).await;
    assert!(
        open_folder(&group.folders[EDITOR])
            .spaces()
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn a_watch_reports_the_host_and_never_says_synced() {
    let group = group_with_an_unsent_write().await;
    let client = Client::new(open_folder(&group.folders[EDITOR]));
    let mut events = client.events();
    client.start_syncing().unwrap();
    loop {
        match events.next().await.unwrap() {
            Event::Synced { .. } => panic!("the host lacks a record"),
            Event::Disconnected { error, .. } => {
                assert!(error.is_not_served(), "{error}");
                break;
            }
            _ => {}
        }
    }
}
