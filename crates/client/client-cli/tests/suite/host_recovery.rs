//! Tests that `host use` and `host leave` resume after an interruption at any step.

use std::fs;
use std::path::{Path, PathBuf};

use minca_client::OpenedBody;
use minca_client::advanced::folder::entry::Purpose;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::list_hosts;
use minca_hosting::call::Call;
use minca_hosting::constants::{CARRY_CLOSED, PASSES};
use minca_record::content_id::ContentId;

use crate::support::cli::{
    copy_folder, device_with_notes, json_lines, open_folder, run_err, run_ok, str_field,
};
use crate::support::folders;
use crate::support::folders::stores_dir;
use crate::support::subscription_host::{Fault, SubscriptionHost};

/// Asserts that there is exactly one subscription and that no pass was written twice.
async fn assert_subscribed_once(folder: &Path, host: &SubscriptionHost) {
    let listed = run_ok(folder, &["host", "status", "--json"]).await;
    let listed = json_lines(&listed);
    assert_eq!(listed.len(), 1);
    let state = host.state();
    let subscriptions: Vec<String> = state
        .subscriptions
        .keys()
        .map(ToString::to_string)
        .collect();
    assert_eq!(subscriptions, [str_field(&listed[0], "subscription")]);
    let current = state.current_versions(&state.only_carry());
    let passes = current
        .iter()
        .filter(|verified| verified.version.collection() == PASSES);
    let seqs: Vec<u64> = passes.map(|verified| verified.version.seq()).collect();
    assert_eq!(seqs, [0, 0]);
    drop(state);
    let spaces = open_folder(folder).spaces().unwrap();
    assert_eq!(spaces.len(), 3);
    for entry in spaces {
        assert_eq!(entry.nodes.len(), 1);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn use_resumes_after_any_failed_call() {
    let faults = [
        (None, Fault::DropRequest),
        (Some(Call::Attach), Fault::DropRequest),
        (Some(Call::Attach), Fault::DropResponse),
        (Some(Call::Status), Fault::DropRequest),
    ];
    for (call, fault) in faults {
        let (_temp_dir, folder) = device_with_notes().await;
        let host = SubscriptionHost::start().await;
        host.inject_fault(call, fault);
        run_err(&folder, &["host", "use", &host.url]).await;
        run_ok(&folder, &["host", "use", &host.url]).await;
        assert_subscribed_once(&folder, &host).await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn use_resumes_after_any_dropped_connection() {
    // The command connects four times: to look up the registry, then to sync the carry space, the
    // registry and the notes space.
    for served in 0..4 {
        let (_temp_dir, folder) = device_with_notes().await;
        let host = SubscriptionHost::start().await;
        host.state().remaining_connections = Some(served);
        run_err(&folder, &["host", "use", &host.url]).await;
        host.state().remaining_connections = None;
        run_ok(&folder, &["host", "use", &host.url]).await;
        assert_subscribed_once(&folder, &host).await;
    }
}

/// Returns the path of a space's registry entry, which lists it if it is an account space.
fn settings_entry(folder: &Path, space: &ContentId) -> PathBuf {
    stores_dir(folder).join(format!("registry/kv/holdfast%3A{space}"))
}

/// Removes the last `count` versions of a space, simulating a crash before they were written.
fn remove_last_versions(folder: &Path, space: &ContentId, count: usize) {
    // Segments are written after the database. The next command writes the remaining ones again.
    let _ = fs::remove_dir_all(stores_dir(folder).join(format!("spaces/{space}")));
    let directory = open_folder(folder).state_path().unwrap().join("database");
    let database = rusqlite::Connection::open(directory.join("store.sqlite")).unwrap();
    database.execute_batch("PRAGMA foreign_keys = OFF").unwrap();
    let statement = "DELETE FROM versions WHERE version IN
        (SELECT version FROM versions JOIN spaces USING (space) WHERE spaces.id = ?1 ORDER BY version DESC LIMIT ?2)";
    let removed = database.execute(statement, (space.to_string(), count));
    assert_eq!(removed.unwrap(), count);
    // The next start rebuilds the other tables from the remaining versions.
    folders::plant(&directory.join("damaged"), "");
}

/// Returns the ids of the account registry and the only carry space.
fn account_space_ids(folder: &Path) -> (ContentId, ContentId) {
    let folder = open_folder(folder);
    let spaces = folder.spaces().unwrap();
    let carry = spaces.iter().find(|entry| entry.purpose == Purpose::Carry);
    let registry = account_spaces::registry(folder.account()).unwrap();
    (registry.id(), carry.unwrap().space.id())
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn use_resumes_after_a_crash_at_any_write() {
    let (temp_dir, folder) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    host.inject_fault(Call::Attach, Fault::DropRequest);
    run_err(&folder, &["host", "use", &host.url]).await;
    let (registry, carry) = account_space_ids(&folder);
    // The command writes the registry, its host record, the carry space, and the invite to it.
    for cut in 0..5 {
        host.reset();
        let snapshot = temp_dir.path().join(format!("cut-{cut}"));
        copy_folder(&folder, &snapshot);
        if cut < 4 {
            remove_last_versions(&snapshot, &registry, 1);
        }
        if cut < 3 {
            fs::remove_file(settings_entry(&snapshot, &carry)).unwrap();
        }
        if cut < 2 {
            open_folder(&snapshot).remove_space(carry).unwrap();
            remove_last_versions(&snapshot, &registry, 1);
        }
        if cut < 1 {
            fs::remove_file(settings_entry(&snapshot, &registry)).unwrap();
        }
        run_ok(&snapshot, &["host", "use", &host.url]).await;
        assert_subscribed_once(&snapshot, &host).await;
    }
}

/// Asserts that the folder has no trace of a host in use.
async fn assert_left(folder: &Path) {
    assert!(
        run_ok(folder, &["host", "status"])
            .await
            .contains("has no host")
    );
    let folder = open_folder(folder);
    for entry in folder.spaces().unwrap() {
        assert!(entry.nodes.is_empty());
        assert_ne!(entry.purpose, Purpose::Carry);
        let replica = folder.replica(&entry).unwrap();
        assert!(list_hosts(&replica).is_empty());
        for record in replica.records(Some("sys.carrier")) {
            let OpenedBody::Body(body) = record.body else {
                panic!("expected a readable carrier");
            };
            assert!(body.as_object().unwrap().contains("removed"));
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn leave_resumes_after_any_failed_call() {
    for fault in [
        Fault::DropRequest,
        Fault::DropResponse,
        Fault::Reject(503, None),
    ] {
        let (_temp_dir, folder) = device_with_notes().await;
        let host = SubscriptionHost::start().await;
        run_ok(&folder, &["host", "use", &host.url]).await;
        host.inject_fault(Call::Detach, fault);
        let error_text = run_err(&folder, &["host", "leave", &host.url]).await;
        assert!(error_text.contains("--force"), "{error_text}");
        run_ok(&folder, &["host", "leave", &host.url]).await;
        assert!(host.attached().is_empty());
        assert_left(&folder).await;
        // Returning to the host resumes the subscription.
        run_ok(&folder, &["host", "use", &host.url]).await;
        assert_eq!(host.attached().len(), 1);
        assert_eq!(host.state().subscriptions.len(), 1);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn leave_needs_force_if_the_paid_time_is_unknown() {
    let (_temp_dir, folder) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&folder, &["host", "use", &host.url]).await;
    // Each fault applies to one request, and each command requests the status several times.
    for _ in 0..50 {
        host.inject_fault(Call::Status, Fault::Reject(503, None));
    }
    let error_text = run_err(&folder, &["host", "leave", &host.url]).await;
    for part in ["paid time", "HTTP 503", "--force"] {
        assert!(error_text.contains(part), "{error_text}");
    }
    assert_eq!(host.attached().len(), 1);

    let output = run_ok(&folder, &["host", "leave", &host.url, "--force"]).await;
    assert!(output.contains("paid time"), "{output}");
    assert!(host.attached().is_empty());
    assert_left(&folder).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn leave_needs_no_force_if_the_host_does_not_know_the_subscription() {
    let (_temp_dir, folder) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&folder, &["host", "use", &host.url]).await;
    host.reset();
    run_ok(&folder, &["host", "leave", &host.url]).await;
    assert_left(&folder).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn later_sync_notifies_a_host_that_was_left_by_force() {
    let (_temp_dir, folder) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&folder, &["host", "use", &host.url]).await;
    host.inject_fault(Call::Detach, Fault::DropRequest);
    let output = run_ok(&folder, &["host", "leave", &host.url, "--force"]).await;
    assert!(output.contains("could not notify"), "{output}");
    assert_eq!(host.attached().len(), 1);

    host.state().remaining_connections = Some(0);
    run_err(&folder, &["sync"]).await;
    let (_, carry) = account_space_ids(&folder);
    host.state().remaining_connections = None;
    run_err(&folder, &["sync"]).await;
    let closed = host.state().current_versions(&carry.to_string());
    assert!(
        closed
            .iter()
            .any(|verified| verified.version.key() == CARRY_CLOSED)
    );
    assert!(host.attached().is_empty());
    assert_left(&folder).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn leave_resumes_after_a_crash_at_any_write() {
    let (temp_dir, folder) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&folder, &["host", "use", &host.url]).await;
    let before = temp_dir.path().join("before");
    copy_folder(&folder, &before);
    host.inject_fault(Call::Detach, Fault::DropRequest);
    run_ok(&folder, &["host", "leave", &host.url, "--force"]).await;
    let (registry, carry) = account_space_ids(&folder);
    // The carry space gets two pass deletions and the close marker. The registry gets the carrier
    // and host updates.
    let carry_writes = 3;
    let registry_writes = 2;
    for written in 0..=carry_writes + registry_writes {
        let snapshot = temp_dir.path().join(format!("cut-{written}"));
        copy_folder(&folder, &snapshot);
        remove_last_versions(&snapshot, &carry, carry_writes - written.min(carry_writes));
        let unwritten = (carry_writes + registry_writes - written).min(registry_writes);
        remove_last_versions(&snapshot, &registry, unwritten);
        // The database has erased the bodies that the removed versions superseded.
        for (path, bytes) in folders::snapshot(&stores_dir(&before).join("spaces")) {
            folders::plant(&snapshot.join(path.strip_prefix(&before).unwrap()), bytes);
        }
        if written <= carry_writes {
            for entry in open_folder(&before).spaces().unwrap() {
                open_folder(&snapshot).save_space(&entry).unwrap();
            }
        }
        if unwritten > 0 {
            run_ok(&snapshot, &["host", "leave", &host.url]).await;
        } else {
            run_err(&snapshot, &["sync"]).await;
        }
        assert_left(&snapshot).await;
    }
}
