//! Tests of `holdfast member host` against a fake host with subscriptions.

use std::assert_matches;
use std::path::{Path, PathBuf};

use billing::policy::Policy;
use clock::UnixTime;
use minca_client::OpenedBody;
use minca_client::advanced::hosts::close_carry_space;
use minca_hosting::call::Call;
use minca_hosting::pass::{pass_body, pass_key};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use tempfile::TempDir;

use crate::support::cli::{
    device_with_notes, json_lines, open_folder, run_err, run_ok, run_with_output, str_field,
};
use crate::support::subscription_host::{Fault, SubscriptionHost};

/// Creates a second device of the same account, with the same space.
pub(super) async fn second_device(temp_dir: &TempDir, first: &Path) -> PathBuf {
    let card = temp_dir.path().join("card");
    let second = temp_dir.path().join("second");
    let card = card.to_str().unwrap();
    run_ok(first, &["card", card, "--with-account"]).await;
    run_ok(&second, &["join", card]).await;
    second
}

/// Returns the id of the space with this name.
pub(super) fn space_id(folder: &Path, name: &str) -> ContentId {
    let spaces = open_folder(folder).spaces().unwrap();
    let mut spaces = spaces.into_iter();
    let found = spaces.find(|entry| entry.space.constitution().name().as_str() == Some(name));
    found.unwrap().space.id()
}

/// Returns the spaces that the host has passes for.
fn spaces_with_passes(host: &SubscriptionHost) -> Vec<ContentId> {
    let state = host.state();
    let contents = state.contents(&state.only_carry());
    contents.passes.into_keys().collect()
}

fn sorted<const N: usize>(mut ids: [ContentId; N]) -> Vec<ContentId> {
    ids.sort_unstable();
    ids.to_vec()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn two_devices_sync_through_a_shared_subscription() {
    let (temp_dir, first) = device_with_notes().await;
    let second = second_device(&temp_dir, &first).await;
    let host = SubscriptionHost::start().await;
    let output = run_ok(&first, &["host", "use", &host.url]).await;
    assert!(
        output.contains("Test hosting") && output.contains("5 EUR a month"),
        "{output}"
    );
    let notes = space_id(&first, "Notes");
    let expected = sorted([notes, space_id(&first, "Account registry")]);
    assert_eq!(spaces_with_passes(&host), expected);

    run_ok(&second, &["host", "use", &host.url]).await;
    assert!(run_ok(&second, &["list"]).await.contains("from the first"));
    assert_eq!(host.state().subscriptions.len(), 1);
    assert_eq!(spaces_with_passes(&host), expected);
    run_ok(&second, &["write", "app.note", "\"from the second\""]).await;
    run_ok(&second, &["sync"]).await;
    run_ok(&first, &["sync"]).await;
    assert!(run_ok(&first, &["list"]).await.contains("from the second"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn sync_adds_passes_for_new_spaces_and_removes_them_after_leaving() {
    let (temp_dir, first) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&first, &["host", "use", &host.url]).await;
    let registry = space_id(&first, "Account registry");
    let notes = space_id(&first, "Notes").to_string();

    // A guest reaches the host through the invite, without a subscription of its own.
    run_ok(&first, &["found", "Club"]).await;
    let club = space_id(&first, "Club");
    let in_club = |arguments: &[&'static str]| {
        let id = club.to_string();
        let mut all: Vec<String> = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        all.extend(["--space".to_owned(), id]);
        all
    };
    let run = async |folder: &Path, arguments: Vec<String>| {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        run_ok(folder, &arguments).await
    };
    run(&first, in_club(&["sync"])).await;
    let notes_id = space_id(&first, "Notes");
    assert_eq!(
        spaces_with_passes(&host),
        sorted([notes_id, registry, club])
    );
    let opened = run(&first, in_club(&["invite", "open", "editor", "--json"])).await;
    let invite = str_field(&json_lines(&opened)[0], "invite").to_owned();
    run(&first, in_club(&["sync"])).await;
    let guest = temp_dir.path().join("guest");
    run_ok(&guest, &["join", &invite]).await;
    run_ok(&guest, &["sync"]).await;
    run(&first, in_club(&["sync"])).await;

    // The pass is removed only after the host has stored the change that leaves the space.
    host.state().remaining_connections = Some(0);
    let error = run_err(&first, &["leave", "--space", &club.to_string()]).await;
    assert!(error.contains("--force"), "{error}");
    host.state().remaining_connections = None;
    run_ok(&first, &["sync", "--space", &notes]).await;
    assert_eq!(
        spaces_with_passes(&host),
        sorted([notes_id, registry, club])
    );
    run(&first, in_club(&["leave", "--force"])).await;
    assert_eq!(spaces_with_passes(&host), sorted([notes_id, registry]));
    let stored = host.state().current_versions(&club.to_string());
    assert!(
        stored
            .iter()
            .any(|stored| stored.version.collection() == "sys.remove")
    );
    assert!(!run_ok(&first, &["spaces"]).await.contains("Club"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn key_change_updates_the_pass() {
    let (_temp_dir, first) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&first, &["host", "use", &host.url]).await;
    let notes = space_id(&first, "Notes");
    run_ok(&first, &["key", "change"]).await;
    run_ok(&first, &["sync"]).await;
    let folder = open_folder(&first);
    let replica = folder.replica(&folder.space(notes).unwrap()).unwrap();
    let expected = pass_body(
        replica.space().constitution(),
        replica.space().current_key(),
    );
    assert!(expected.contains("readKey"));
    let carry = host.state().only_carry().parse().unwrap();
    let carry = folder.replica(&folder.space(carry).unwrap()).unwrap();
    let written = carry.record(&pass_key(&notes)).unwrap().body;
    assert_matches!(written, OpenedBody::Body(body) if body == expected.into());
    drop((carry, replica, folder));

    // An unchanged pass is not rewritten.
    let seq = || {
        let state = host.state();
        let current = state.current_versions(&state.only_carry());
        let pass = current
            .iter()
            .find(|verified| verified.version.key() == pass_key(&notes));
        pass.unwrap().version.seq()
    };
    assert_eq!(seq(), 1);
    run_ok(&first, &["sync"]).await;
    assert_eq!(seq(), 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn concurrent_subscriptions_converge_to_one() {
    let (temp_dir, first) = device_with_notes().await;
    let second = second_device(&temp_dir, &first).await;
    let host = SubscriptionHost::start().await;
    host.inject_fault(Call::Attach, Fault::DropResponse);
    run_err(&first, &["host", "use", &host.url]).await;
    run_ok(&second, &["host", "use", &host.url]).await;
    assert_eq!(host.state().subscriptions.len(), 2);
    for folder in [&first, &second] {
        run_ok(folder, &["host", "use", &host.url]).await;
    }
    assert_eq!(spaces_with_passes(&host).len(), 2);
    let subscription = async |folder: &Path| {
        let status = run_ok(folder, &["host", "status", "--json"]).await;
        str_field(&json_lines(&status)[0], "subscription").to_owned()
    };
    assert_eq!(subscription(&first).await, subscription(&second).await);
    // Both subscriptions share the carry space, and leaving ends both.
    run_ok(&first, &["host", "leave", &host.url]).await;
    assert!(host.attached().is_empty());
}

#[tokio::test]
async fn status_falls_back_to_the_last_receipt_if_the_host_fails() {
    let (_temp_dir, first) = device_with_notes().await;
    assert!(
        run_ok(&first, &["host", "status"])
            .await
            .contains("has no host yet")
    );
    let host = SubscriptionHost::start().await;
    run_ok(&first, &["host", "use", &host.url]).await;
    let output = run_ok(&first, &["host", "status"]).await;
    assert!(
        output.contains("active") && output.contains("spaces   2"),
        "{output}"
    );
    assert!(output.contains("just now"), "{output}");
    assert!(!output.contains("out of date"), "{output}");
    let json =
        json_lines(&run_ok(&first, &["host", "status", &host.url, "--json"]).await).remove(0);
    assert_eq!(str_field(&json, "state"), "active");
    assert_eq!(json.get("spaces"), Some(&Value::from(2u32)));
    assert_eq!(json.get("fresh"), Some(&Value::from(true)));

    host.inject_fault(Call::Status, Fault::Reject(503, Some(20)));
    let (output, result) = run_with_output(&first, &["host", "status"]).await;
    assert!(result.unwrap_err().to_string().contains("1 of 1 hosts"));
    assert!(
        output.contains("in 20 s") && output.contains("active"),
        "{output}"
    );
    assert!(
        output.contains("may be out of date:\n  state    active"),
        "{output}"
    );
    let unknown = run_err(&first, &["host", "status", "https://other.example"]).await;
    assert!(unknown.contains("does not use"), "{unknown}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn host_rejections_include_a_hint() {
    let (_temp_dir, first) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    let account = open_folder(&first).account().did();
    for (fault, expected) in [
        (Fault::Reject(401, None), "clock"),
        (Fault::Reject(429, Some(7)), "in 7 s"),
        (Fault::Reject(503, Some(9)), "in 9 s"),
        (Fault::Reject(500, None), "try again later"),
        (Fault::Reject(404, None), "accepts subscriptions"),
    ] {
        host.inject_fault(Call::Attach, fault);
        let error_text = run_err(&first, &["host", "use", &host.url]).await;
        assert!(
            error_text.contains("injected fault") && error_text.contains(expected),
            "{error_text}"
        );
    }
    host.state().policy = Policy::free(Some([].into()));
    let error_text = run_err(&first, &["host", "use", &host.url]).await;
    assert!(
        error_text.contains("403") && error_text.contains(&account.to_string()),
        "{error_text}"
    );

    host.state().policy = Policy::paid();
    let error_text = run_err(&first, &["host", "use", &host.url]).await;
    let status = run_ok(&first, &["host", "status", "--json"]).await;
    let subscription = str_field(&json_lines(&status)[0], "subscription").to_owned();
    assert!(
        error_text.contains("402") && error_text.contains(&subscription),
        "{error_text}"
    );
    // A host that rejected the subscription is not added to the space.
    assert!(run_err(&first, &["sync"]).await.contains("has no host"));

    host.state().policy = Policy::free(None);
    run_ok(&first, &["host", "use", &host.url]).await;
    assert_eq!(host.state().subscriptions.len(), 1);
}

#[tokio::test]
async fn invalid_urls_and_changed_host_keys_are_rejected() {
    let (_temp_dir, first) = device_with_notes().await;
    for address in ["host.example", "http://host.example", "wss://host.example"] {
        let error_text = run_err(&first, &["host", "use", address]).await;
        assert!(error_text.contains("https://"), "{error_text}");
    }
    let host = SubscriptionHost::start().await;
    run_ok(&first, &["host", "use", &host.url]).await;
    host.change_key();
    let error_text = run_err(&first, &["host", "use", &host.url]).await;
    assert!(error_text.contains("has a different key"), "{error_text}");
    // A status signed with a different key is rejected.
    let error_text = run_err(&first, &["host", "leave", &host.url]).await;
    assert!(error_text.contains("signature"), "{error_text}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn use_retries_until_the_host_applies_the_passes() {
    let (_temp_dir, first) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    host.state().not_hosted_responses = 4;
    run_ok(&first, &["host", "use", &host.url]).await;
    assert_eq!(host.state().not_hosted_responses, 0);

    let founded = run_ok(&first, &["found", "Films"]).await;
    assert!(founded.contains("member sync"), "{founded}");
    let films = space_id(&first, "Films");
    host.state().over_quota_space = Some(films);
    let (output, result) =
        run_with_output(&first, &["host", "use", &host.url, "--timeout", "1s"]).await;
    assert!(
        output.contains("failed   \"Films\": the host closed"),
        "{output}"
    );
    assert!(output.contains("synced   \"Notes\""), "{output}");
    assert!(result.unwrap_err().to_string().contains("1 of 2 spaces"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn device_learns_that_another_device_left_the_host() {
    let (temp_dir, first) = device_with_notes().await;
    let second = second_device(&temp_dir, &first).await;
    let host = SubscriptionHost::start().await;
    for folder in [&first, &second] {
        run_ok(folder, &["host", "use", &host.url]).await;
    }
    run_ok(&first, &["host", "leave", &host.url]).await;
    let (synced, _) = run_with_output(&second, &["sync"]).await;
    assert!(synced.contains("left the host"), "{synced}");
    let status = run_ok(&second, &["host", "status"]).await;
    assert!(status.contains("carries no spaces"), "{status}");
    // Later syncs skip the host once it has reported that nothing is attached.
    let (synced, _) = run_with_output(&second, &["sync"]).await;
    assert!(!synced.contains("left the host"), "{synced}");
    run_ok(&second, &["host", "leave", &host.url]).await;
    run_ok(&second, &["host", "use", &host.url]).await;
    run_ok(&first, &["host", "use", &host.url]).await;
    assert_eq!(spaces_with_passes(&host).len(), 2);
}

#[tokio::test]
async fn no_passes_are_written_to_a_closed_carry_space() {
    let (_temp_dir, first) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&first, &["host", "use", &host.url]).await;
    // Simulate a close from another device that the host has not seen yet.
    let folder = open_folder(&first);
    let carry = ContentId::parse(&host.state().only_carry()).unwrap();
    let mut replica = folder.replica(&folder.space(carry).unwrap()).unwrap();
    close_carry_space(&mut replica, UnixTime::now()).unwrap();
    drop((replica, folder));
    let (synced, _) = run_with_output(&first, &["sync"]).await;
    assert!(synced.contains("left the host"), "{synced}");
    let state = host.state();
    assert!(state.contents(&carry.to_string()).passes.is_empty());
}
