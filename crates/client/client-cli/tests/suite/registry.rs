//! Tests that an account's devices follow its registry: new spaces, new keys and departures.

use std::path::{Path, PathBuf};

use clock::UnixTime;
use minca_access::{InvitationDraft, encode_invite};
use minca_client::Account;
use minca_record::derive::SpaceKey;
use tempfile::TempDir;

use super::hosts::{second_device, space_id};
use crate::support::cli::{device_with_notes, json_lines, run_err, run_ok, str_field};
use crate::support::subscription_host::SubscriptionHost;

/// Two devices of one account, and another account's space that both have joined.
struct Fixture {
    temp_dir: TempDir,
    host: SubscriptionHost,
    devices: [PathBuf; 2],
    owner: PathBuf,
    club: String,
}

impl Fixture {
    async fn start() -> Fixture {
        let (temp_dir, first) = device_with_notes().await;
        let second = second_device(&temp_dir, &first).await;
        let owner = temp_dir.path().join("owner");
        run_ok(&owner, &["init"]).await;
        run_ok(&owner, &["found", "Club"]).await;
        let host = SubscriptionHost::start().await;
        for device in [&first, &second, &owner] {
            run_ok(device, &["host", "use", &host.url]).await;
        }
        let fixture = Fixture {
            club: space_id(&owner, "Club").to_string(),
            temp_dir,
            host,
            devices: [first, second],
            owner,
        };
        fixture.join(&fixture.devices[0]).await;
        let output = run_ok(&fixture.devices[1], &["sync"]).await;
        assert!(output.contains("Added the account's space"), "{output}");
        fixture
    }

    async fn join(&self, device: &Path) {
        let opened = run_ok(&self.owner, &["invite", "open", "editor", "--json"]).await;
        run_ok(&self.owner, &["sync"]).await;
        run_ok(
            device,
            &["join", str_field(&json_lines(&opened)[0], "invite")],
        )
        .await;
        assert!(run_ok(device, &["sync"]).await.contains("Joined as editor"));
    }

    async fn in_club(&self, device: &Path, arguments: &[&str]) -> String {
        run_ok(device, &[arguments, &["--space", &self.club]].concat()).await
    }

    /// Returns the number of members other than the founder, as the owner sees them after a sync.
    async fn guests(&self) -> usize {
        run_ok(&self.owner, &["sync"]).await;
        let access = json_lines(&run_ok(&self.owner, &["access", "--json"]).await).remove(0);
        let members = access.get("members").unwrap().as_object().unwrap();
        let has_roles = |roles: &&minca_record::json::Value| !roles.as_array().unwrap().is_empty();
        members
            .iter()
            .map(|(_, roles)| roles)
            .filter(has_roles)
            .count()
    }
}

async fn has_club(device: &Path) -> bool {
    run_ok(device, &["spaces"]).await.contains("Club")
}

#[tokio::test]
#[ignore = "slow"]
async fn space_joined_on_one_device_is_writable_on_the_other() {
    let fixture = Fixture::start().await;
    let second = &fixture.devices[1];
    fixture
        .in_club(second, &["write", "app.note", "\"hello\""])
        .await;
    run_ok(second, &["sync"]).await;
    run_ok(&fixture.owner, &["sync"]).await;
    assert!(run_ok(&fixture.owner, &["list"]).await.contains("hello"));

    // Devices in step write nothing more to the registry.
    let registry = space_id(second, "Account registry").to_string();
    let current = || {
        let versions = fixture.host.state().current_versions(&registry);
        versions
            .iter()
            .map(|stored| stored.version.id())
            .collect::<Vec<_>>()
    };
    let before = current();
    for device in fixture.devices.iter().cycle().take(4) {
        run_ok(device, &["sync"]).await;
    }
    assert_eq!(current(), before);
}

#[tokio::test]
#[ignore = "slow"]
async fn device_that_missed_key_changes_gets_the_key_from_the_registry() {
    // This host admits only the current key.
    let fixture = Fixture::start().await;
    let [first, second] = &fixture.devices;
    let notes = space_id(first, "Notes").to_string();
    for text in ["\"one\"", "\"two\""] {
        run_ok(first, &["key", "change", "--space", &notes]).await;
        run_ok(first, &["write", "app.note", text, "--space", &notes]).await;
    }
    run_ok(first, &["sync"]).await;
    run_ok(second, &["sync"]).await;
    let listed = run_ok(second, &["list", "--space", &notes]).await;
    assert!(listed.contains("one") && listed.contains("two"), "{listed}");
}

#[tokio::test]
#[ignore = "slow"]
async fn leaving_reaches_the_other_device_and_a_later_join_is_not_undone() {
    let fixture = Fixture::start().await;
    let [first, second] = &fixture.devices;
    assert_eq!(fixture.guests().await, 1);
    // The account subscribes at the club's only host, and cannot know that the owner does too.
    fixture.in_club(first, &["leave", "--force"]).await;
    assert_eq!(fixture.guests().await, 0);
    assert!(run_ok(second, &["sync"]).await.contains("Left the space"));
    assert!(!has_club(first).await && !has_club(second).await);

    fixture.join(second).await;
    for device in [first, second] {
        run_ok(device, &["sync"]).await;
        assert!(has_club(device).await);
    }
    assert_eq!(fixture.guests().await, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn other_device_delivers_the_removal_after_a_forced_offline_leave() {
    let fixture = Fixture::start().await;
    let [first, second] = &fixture.devices;
    fixture.host.state().remaining_connections = Some(0);
    fixture.in_club(first, &["leave", "--force"]).await;
    fixture.host.state().remaining_connections = None;
    run_ok(first, &["sync"]).await;
    assert!(!has_club(first).await);
    assert_eq!(fixture.guests().await, 1);
    run_ok(second, &["sync"]).await;
    assert!(!has_club(second).await);
    assert_eq!(fixture.guests().await, 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn only_member_must_force_leaving() {
    let (_temp_dir, device) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&device, &["host", "use", &host.url]).await;
    let error = run_err(&device, &["leave"]).await;
    assert!(
        error.contains("no other members") && error.contains("--force"),
        "{error}"
    );
    assert!(run_ok(&device, &["list"]).await.contains("from the first"));
    run_ok(&device, &["leave", "--force"]).await;
    assert!(run_ok(&device, &["sync"]).await.contains("no spaces"));
    let state = host.state();
    assert_eq!(state.contents(&state.only_carry()).passes.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn leaving_a_space_that_this_device_never_synced_removes_the_account() {
    let fixture = Fixture::start().await;
    let third = fixture.temp_dir.path().join("third");
    let card = fixture.temp_dir.path().join("third.card");
    let notes = space_id(&fixture.devices[0], "Notes").to_string();
    let card = card.to_str().unwrap();
    run_ok(
        &fixture.devices[0],
        &["card", card, "--with-account", "--space", &notes],
    )
    .await;
    run_ok(&third, &["join", card]).await;
    // The registry is fetched, but the club is not.
    fixture.host.state().over_quota_space = Some(fixture.club.parse().unwrap());
    run_err(
        &third,
        &["host", "use", &fixture.host.url, "--timeout", "1s"],
    )
    .await;
    let error = run_err(&third, &["leave", "--space", &fixture.club]).await;
    assert!(error.contains("nothing was changed"), "{error}");
    fixture.host.state().over_quota_space = None;
    fixture.in_club(&third, &["leave", "--force"]).await;
    assert_eq!(fixture.guests().await, 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn invite_with_a_made_up_key_does_not_replace_the_pass() {
    let (_temp_dir, device) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&device, &["host", "use", &host.url]).await;
    let notes = space_id(&device, "Notes");
    let mut passes = {
        let state = host.state();
        state.contents(&state.only_carry()).passes
    };
    let before = passes.remove(&notes).unwrap();
    let draft = InvitationDraft {
        space: before.space(),
        key: Some(&SpaceKey::new([7; 32])),
        role: None,
        relays: &[],
        nodes: &[],
    };
    let stranger = Account::from_seed([7; 16]);
    let invitation = draft.sign(
        stranger.root_key(),
        None,
        &UnixTime::now().to_string(),
        [7; 16],
    );
    run_ok(&device, &["join", &encode_invite(&invitation, None)]).await;
    run_ok(&device, &["sync"]).await;
    let state = host.state();
    let current = state.current_versions(&state.only_carry());
    assert!(current.iter().all(|pass| pass.version.seq() == 0));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn unreachable_node_is_not_remembered() {
    let (_temp_dir, device) = device_with_notes().await;
    let host = SubscriptionHost::start().await;
    run_ok(&device, &["host", "use", &host.url]).await;
    run_err(&device, &["sync", "--node", "ws://127.0.0.1:1/peer"]).await;
    run_ok(&device, &["sync"]).await;
}
