//! Having a host carry an account's spaces, as a person does it, against a small host of the tests' own.

use std::path::{Path, PathBuf};

use hosting::call::Call;
use hosting::pass::{pass_body, pass_key};
use hosting::policy::Policy;
use member::clock::UnixTime;
use member::folder::MemberFolder;
use member::hosts::passes::close_carry_space;
use member::space::Opened;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use tempfile::TempDir;

use crate::carrier::{Carrier, Fate};
use crate::running::{error, lines, ok, text, told_and_ended};

/// A device with an account and a space of notes.
pub(crate) async fn device_with_notes() -> (TempDir, PathBuf) {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().join("first");
    ok(&folder, &["init"]).await;
    ok(&folder, &["found", "Notes"]).await;
    ok(&folder, &["write", "app.note", "\"from the first\""]).await;
    (temporary, folder)
}

/// Another device of the account, which has the space too.
async fn second_device(temporary: &TempDir, first: &Path) -> PathBuf {
    let (card, second) = (
        temporary.path().join("card"),
        temporary.path().join("second"),
    );
    let card = card.to_str().unwrap();
    ok(first, &["card", card, "--with-account"]).await;
    ok(&second, &["join", card]).await;
    second
}

/// The id of the space with this name.
fn space(folder: &Path, name: &str) -> ContentId {
    let spaces = MemberFolder::open(folder).unwrap().spaces().unwrap();
    let mut spaces = spaces.into_iter();
    let found = spaces.find(|entry| entry.space.constitution().name().as_str() == Some(name));
    found.unwrap().space.id()
}

/// The spaces that the host has passes for.
fn passed(carrier: &Carrier) -> Vec<ContentId> {
    let state = carrier.state();
    let contents = state.contents(&state.only_carry());
    contents.passes.into_keys().collect()
}

fn sorted<const N: usize>(mut ids: [ContentId; N]) -> Vec<ContentId> {
    ids.sort_unstable();
    ids.to_vec()
}

#[tokio::test]
async fn two_devices_meet_through_a_host_that_both_use() {
    let (temporary, first) = device_with_notes().await;
    let second = second_device(&temporary, &first).await;
    let carrier = Carrier::start().await;
    let used = ok(&first, &["host", "use", &carrier.url]).await;
    assert!(
        used.contains("Test hosting") && used.contains("a song"),
        "{used}"
    );
    let notes = space(&first, "Notes");
    let expected = sorted([notes, space(&first, "Account registry")]);
    assert_eq!(passed(&carrier), expected);

    ok(&second, &["host", "use", &carrier.url]).await;
    assert!(ok(&second, &["list"]).await.contains("from the first"));
    assert_eq!(carrier.state().subscriptions.len(), 1);
    assert_eq!(passed(&carrier), expected);
    ok(&second, &["write", "app.note", "\"from the second\""]).await;
    ok(&second, &["sync"]).await;
    ok(&first, &["sync"]).await;
    assert!(ok(&first, &["list"]).await.contains("from the second"));
}

#[tokio::test]
async fn a_sync_passes_what_was_made_and_takes_back_what_was_left() {
    let (temporary, first) = device_with_notes().await;
    let carrier = Carrier::start().await;
    ok(&first, &["host", "use", &carrier.url]).await;
    let registry = space(&first, "Account registry");
    let notes = space(&first, "Notes").to_string();

    // A guest is brought to the host by the invite, and uses none itself.
    ok(&first, &["found", "Club"]).await;
    let club = space(&first, "Club");
    let in_club = |arguments: &[&'static str]| {
        let id = club.to_string();
        let mut all: Vec<String> = arguments.iter().map(|it| (*it).to_owned()).collect();
        all.extend(["--space".to_owned(), id]);
        all
    };
    let run = async |folder: &Path, arguments: Vec<String>| {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        ok(folder, &arguments).await
    };
    run(&first, in_club(&["sync"])).await;
    let notes_id = space(&first, "Notes");
    assert_eq!(passed(&carrier), sorted([notes_id, registry, club]));
    let opened = run(&first, in_club(&["invite", "open", "editor", "--json"])).await;
    let invite = text(&lines(&opened)[0], "invite").to_owned();
    run(&first, in_club(&["sync"])).await;
    let guest = temporary.path().join("guest");
    ok(&guest, &["join", &invite]).await;
    ok(&guest, &["sync"]).await;
    run(&first, in_club(&["sync"])).await;

    // The host hears that the first left before it is told to carry the space no more.
    run(&first, in_club(&["leave"])).await;
    run(&first, in_club(&["sync"])).await;
    assert_eq!(passed(&carrier), sorted([notes_id, registry, club]));
    ok(&first, &["sync", "--space", &notes]).await;
    assert_eq!(passed(&carrier), sorted([notes_id, registry]));
    let entry = MemberFolder::open(&first).unwrap().space(club).unwrap();
    assert!(entry.nodes.is_empty());
}

#[tokio::test]
async fn a_changed_key_changes_the_pass() {
    let (_temporary, first) = device_with_notes().await;
    let carrier = Carrier::start().await;
    ok(&first, &["host", "use", &carrier.url]).await;
    let notes = space(&first, "Notes");
    ok(&first, &["key", "change"]).await;
    ok(&first, &["sync"]).await;
    let folder = MemberFolder::open(&first).unwrap();
    let replica = folder.replica(&folder.space(notes).unwrap()).unwrap();
    let expected = pass_body(
        replica.space().constitution(),
        replica.space().current_key(),
    );
    assert!(expected.contains("readKey"));
    let carry = carrier.state().only_carry().parse().unwrap();
    let carry = folder.replica(&folder.space(carry).unwrap()).unwrap();
    let written = carry.record(&pass_key(&notes)).unwrap().body;
    assert!(matches!(written, Opened::Body(body) if body == expected.into()));
    drop((carry, replica, folder));

    // Nothing is written where nothing changed.
    let seq = || {
        let state = carrier.state();
        let current = state.current(&state.only_carry());
        let pass = current
            .iter()
            .find(|it| it.version.key() == pass_key(&notes));
        pass.unwrap().version.seq()
    };
    assert_eq!(seq(), 1);
    ok(&first, &["sync"]).await;
    assert_eq!(seq(), 1);
}

#[tokio::test]
async fn two_devices_that_began_at_once_end_with_one_subscription() {
    let (temporary, first) = device_with_notes().await;
    let second = second_device(&temporary, &first).await;
    let carrier = Carrier::start().await;
    carrier.fail(Call::Attach, Fate::LostAfter);
    error(&first, &["host", "use", &carrier.url]).await;
    ok(&second, &["host", "use", &carrier.url]).await;
    assert_eq!(carrier.state().subscriptions.len(), 2);
    for folder in [&first, &second] {
        ok(folder, &["host", "use", &carrier.url]).await;
    }
    assert_eq!(passed(&carrier).len(), 2);
    let subscription = async |folder: &Path| {
        let status = ok(folder, &["host", "status", "--json"]).await;
        text(&lines(&status)[0], "subscription").to_owned()
    };
    assert_eq!(subscription(&first).await, subscription(&second).await);
    // Both subscriptions share the carry space, and leaving ends both.
    ok(&first, &["host", "leave", &carrier.url]).await;
    assert!(carrier.attached().is_empty());
}

#[tokio::test]
async fn the_status_is_the_hosts_word_and_its_last_where_it_is_away() {
    let (_temporary, first) = device_with_notes().await;
    assert!(
        ok(&first, &["host", "status"])
            .await
            .contains("has no host yet")
    );
    let carrier = Carrier::start().await;
    ok(&first, &["host", "use", &carrier.url]).await;
    let told = ok(&first, &["host", "status"]).await;
    assert!(
        told.contains("active") && told.contains("spaces   2"),
        "{told}"
    );
    assert!(told.contains("just now"), "{told}");
    let json = lines(&ok(&first, &["host", "status", &carrier.url, "--json"]).await).remove(0);
    assert_eq!(text(&json, "state"), "active");
    assert_eq!(json.get("spaces"), Some(&Value::from(2u32)));
    assert_eq!(json.get("answered"), Some(&Value::from(true)));

    carrier.fail(Call::Status, Fate::Refused(503, Some(20)));
    let (away, ended) = told_and_ended(&first, &["host", "status"]).await;
    assert!(ended.unwrap_err().to_string().contains("1 of 1 hosts"));
    assert!(
        away.contains("in 20 s") && away.contains("active"),
        "{away}"
    );
    let unknown = error(&first, &["host", "status", "https://other.example"]).await;
    assert!(unknown.contains("does not use"), "{unknown}");
}

#[tokio::test]
async fn what_a_host_refuses_says_what_to_do() {
    let (_temporary, first) = device_with_notes().await;
    let carrier = Carrier::start().await;
    let account = MemberFolder::open(&first).unwrap().account().did();
    for (fate, expected) in [
        (Fate::Refused(401, None), "clock"),
        (Fate::Refused(429, Some(7)), "in 7 s"),
        (Fate::Refused(503, Some(9)), "in 9 s"),
        (Fate::Refused(500, None), "try again later"),
        (Fate::Refused(404, None), "accepts subscriptions"),
    ] {
        carrier.fail(Call::Attach, fate);
        let refused = error(&first, &["host", "use", &carrier.url]).await;
        assert!(
            refused.contains("as told") && refused.contains(expected),
            "{refused}"
        );
    }
    carrier.state().policy = Policy::free(Some([].into()));
    let refused = error(&first, &["host", "use", &carrier.url]).await;
    assert!(
        refused.contains("403") && refused.contains(&account.to_string()),
        "{refused}"
    );

    carrier.state().policy = Policy::paid();
    let refused = error(&first, &["host", "use", &carrier.url]).await;
    let status = ok(&first, &["host", "status", "--json"]).await;
    let subscription = text(&lines(&status)[0], "subscription").to_owned();
    assert!(
        refused.contains("402") && refused.contains(&subscription),
        "{refused}"
    );
    // What isn't carried there isn't synced there.
    assert!(error(&first, &["sync"]).await.contains("has no host"));

    carrier.state().policy = Policy::free(None);
    ok(&first, &["host", "use", &carrier.url]).await;
    assert_eq!(carrier.state().subscriptions.len(), 1);
}

#[tokio::test]
async fn addresses_that_are_none_and_hosts_that_are_others_are_refused() {
    let (_temporary, first) = device_with_notes().await;
    for address in ["host.example", "http://host.example", "wss://host.example"] {
        let refused = error(&first, &["host", "use", address]).await;
        assert!(refused.contains("https://"), "{refused}");
    }
    let carrier = Carrier::start().await;
    ok(&first, &["host", "use", &carrier.url]).await;
    carrier.change_key();
    let refused = error(&first, &["host", "use", &carrier.url]).await;
    assert!(refused.contains("has a different key"), "{refused}");
    // What another key signed is nobody's word.
    let refused = error(&first, &["host", "leave", &carrier.url]).await;
    assert!(refused.contains("signature"), "{refused}");
}

#[tokio::test]
async fn a_host_is_given_time_to_hold_what_it_was_told_to_carry() {
    let (_temporary, first) = device_with_notes().await;
    let carrier = Carrier::start().await;
    carrier.state().finds_nothing = 4;
    ok(&first, &["host", "use", &carrier.url]).await;
    assert_eq!(carrier.state().finds_nothing, 0);

    let founded = ok(&first, &["found", "Films"]).await;
    assert!(founded.contains("member sync"), "{founded}");
    let films = space(&first, "Films");
    carrier.state().no_room_for = Some(films);
    let (used, ended) =
        told_and_ended(&first, &["host", "use", &carrier.url, "--timeout", "1"]).await;
    assert!(
        used.contains("failed   \"Films\": the host does not carry it"),
        "{used}"
    );
    assert!(used.contains("synced   \"Notes\""), "{used}");
    assert!(ended.unwrap_err().to_string().contains("1 of 2 spaces"));
}

#[tokio::test]
async fn a_device_hears_that_another_left_the_host() {
    let (temporary, first) = device_with_notes().await;
    let second = second_device(&temporary, &first).await;
    let carrier = Carrier::start().await;
    for folder in [&first, &second] {
        ok(folder, &["host", "use", &carrier.url]).await;
    }
    ok(&first, &["host", "leave", &carrier.url]).await;
    let (synced, _) = told_and_ended(&second, &["sync"]).await;
    assert!(synced.contains("host leave"), "{synced}");
    let status = ok(&second, &["host", "status"]).await;
    assert!(status.contains("carries no spaces"), "{status}");
    // It isn't asked again by itself once it said so.
    let (synced, _) = told_and_ended(&second, &["sync"]).await;
    assert!(!synced.contains("host leave"), "{synced}");
    ok(&second, &["host", "leave", &carrier.url]).await;
    ok(&second, &["host", "use", &carrier.url]).await;
    ok(&first, &["host", "use", &carrier.url]).await;
    assert_eq!(passed(&carrier).len(), 2);
}

#[tokio::test]
async fn nothing_is_passed_in_a_carry_space_that_was_closed() {
    let (_temporary, first) = device_with_notes().await;
    let carrier = Carrier::start().await;
    ok(&first, &["host", "use", &carrier.url]).await;
    // As it comes from another device, before the host heard of it.
    let folder = MemberFolder::open(&first).unwrap();
    let carry = ContentId::parse(&carrier.state().only_carry()).unwrap();
    let mut replica = folder.replica(&folder.space(carry).unwrap()).unwrap();
    close_carry_space(&mut replica, UnixTime::now()).unwrap();
    drop((replica, folder));
    let (synced, _) = told_and_ended(&first, &["sync"]).await;
    assert!(synced.contains("another device"), "{synced}");
    let state = carrier.state();
    assert!(state.contents(&carry.to_string()).passes.is_empty());
}
