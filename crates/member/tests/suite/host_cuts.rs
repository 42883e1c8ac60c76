//! Using and leaving a host, cut off after each step and begun again.

use std::fs;
use std::path::{Path, PathBuf};

use hosting::call::Call;
use hosting::names::{CARRY_CLOSED, PASSES};
use member::entry::Purpose;
use member::folder::MemberFolder;
use member::hosts::own_space;
use member::hosts::registry::used_hosts;
use member::space::Opened;
use minca_record::content_id::ContentId;

use crate::carrier::{Carrier, Fate};
use crate::host_commands::device_with_notes;
use crate::running::{error, lines, ok, text};

/// The host carries the account's spaces by one subscription, and nothing was written twice.
async fn assert_used_once(folder: &Path, carrier: &Carrier) {
    let listed = ok(folder, &["host", "status", "--json"]).await;
    let listed = lines(&listed);
    assert_eq!(listed.len(), 1);
    let state = carrier.state();
    let subscriptions: Vec<String> = state
        .subscriptions
        .keys()
        .map(|it| it.to_string())
        .collect();
    assert_eq!(subscriptions, [text(&listed[0], "subscription")]);
    let current = state.current(&state.only_carry());
    let passes = current
        .iter()
        .filter(|it| it.version.collection() == PASSES);
    let seqs: Vec<u64> = passes.map(|it| it.version.seq()).collect();
    assert_eq!(seqs, [0, 0]);
    drop(state);
    let spaces = MemberFolder::open(folder).unwrap().spaces().unwrap();
    assert_eq!(spaces.len(), 3);
    for entry in spaces {
        assert_eq!(entry.nodes.len(), 1);
    }
}

#[tokio::test]
async fn use_goes_on_after_whichever_call_was_cut() {
    let cuts = [
        (None, Fate::LostBefore),
        (Some(Call::Attach), Fate::LostBefore),
        (Some(Call::Attach), Fate::LostAfter),
        (Some(Call::Status), Fate::LostBefore),
    ];
    for (call, fate) in cuts {
        let (_temporary, folder) = device_with_notes().await;
        let carrier = Carrier::start().await;
        carrier.fail(call, fate);
        error(&folder, &["host", "use", &carrier.url]).await;
        ok(&folder, &["host", "use", &carrier.url]).await;
        assert_used_once(&folder, &carrier).await;
    }
}

#[tokio::test]
async fn use_goes_on_after_whichever_connection_was_cut() {
    // The registry is looked for; then come the carry space, the registry and the notes.
    for served in 0..4 {
        let (_temporary, folder) = device_with_notes().await;
        let carrier = Carrier::start().await;
        carrier.state().serves = Some(served);
        error(&folder, &["host", "use", &carrier.url]).await;
        carrier.state().serves = None;
        ok(&folder, &["host", "use", &carrier.url]).await;
        assert_used_once(&folder, &carrier).await;
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

fn space_folder(folder: &Path, space: &ContentId) -> PathBuf {
    folder.join("spaces").join(space.to_string())
}

/// Leaves the last `lines` lines of a space's journal out, as if nothing had come after them.
fn shorten(folder: &Path, space: &ContentId, lines: usize) {
    let path = space_folder(folder, space).join("versions.jsonl");
    let journal = fs::read_to_string(&path).unwrap();
    let kept = journal.lines().count().checked_sub(lines).unwrap();
    let kept: String = journal
        .lines()
        .take(kept)
        .flat_map(|line| [line, "\n"])
        .collect();
    fs::write(path, kept).unwrap();
}

/// The account's registry and its one carry space.
fn own_spaces(folder: &Path) -> (ContentId, ContentId) {
    let folder = MemberFolder::open(folder).unwrap();
    let spaces = folder.spaces().unwrap();
    let carry = spaces.iter().find(|it| it.purpose == Purpose::Carry);
    let registry = own_space::registry(folder.account()).unwrap();
    (registry.id(), carry.unwrap().space.id())
}

#[tokio::test]
async fn use_goes_on_after_whichever_write_was_the_last() {
    let (temporary, folder) = device_with_notes().await;
    let carrier = Carrier::start().await;
    carrier.fail(Call::Attach, Fate::LostBefore);
    error(&folder, &["host", "use", &carrier.url]).await;
    let (registry, carry) = own_spaces(&folder);
    // The registry, the host in it, the carry space, and the invite to that.
    for cut in 0..5 {
        carrier.forget();
        let folder_then = temporary.path().join(format!("cut-{cut}"));
        copy(&folder, &folder_then);
        if cut < 4 {
            shorten(&folder_then, &registry, 1);
        }
        if cut < 3 {
            // Its folder is there before its card.
            fs::remove_file(space_folder(&folder_then, &carry).join("card.json")).unwrap();
        }
        if cut < 2 {
            fs::remove_dir_all(space_folder(&folder_then, &carry)).unwrap();
            shorten(&folder_then, &registry, 1);
        }
        if cut < 1 {
            fs::remove_file(space_folder(&folder_then, &registry).join("card.json")).unwrap();
        }
        ok(&folder_then, &["host", "use", &carrier.url]).await;
        assert_used_once(&folder_then, &carrier).await;
    }
}

/// Nothing here knows of a host.
async fn assert_left(folder: &Path) {
    assert!(
        ok(folder, &["host", "status"])
            .await
            .contains("has no host")
    );
    let folder = MemberFolder::open(folder).unwrap();
    for entry in folder.spaces().unwrap() {
        assert!(entry.nodes.is_empty());
        assert_ne!(entry.purpose, Purpose::Carry);
        let replica = folder.replica(&entry).unwrap();
        assert!(used_hosts(&replica).is_empty());
        for carrier in replica.records(Some("sys.carrier")) {
            let Opened::Body(body) = carrier.body else {
                panic!("expected a readable carrier");
            };
            assert!(body.as_object().unwrap().contains("removed"));
        }
    }
}

#[tokio::test]
async fn leaving_goes_on_after_whichever_call_was_cut() {
    for fate in [Fate::LostBefore, Fate::LostAfter, Fate::Refused(503, None)] {
        let (_temporary, folder) = device_with_notes().await;
        let carrier = Carrier::start().await;
        ok(&folder, &["host", "use", &carrier.url]).await;
        carrier.fail(Call::Detach, fate);
        let cut = error(&folder, &["host", "leave", &carrier.url]).await;
        assert!(cut.contains("--force"), "{cut}");
        ok(&folder, &["host", "leave", &carrier.url]).await;
        assert!(carrier.attached().is_empty());
        assert_left(&folder).await;
        // Who comes again begins anew.
        ok(&folder, &["host", "use", &carrier.url]).await;
        assert_eq!(carrier.attached().len(), 1);
        assert_eq!(carrier.state().subscriptions.len(), 2);
    }
}

#[tokio::test]
async fn a_host_left_by_force_hears_of_it_with_a_later_sync() {
    let (_temporary, folder) = device_with_notes().await;
    let carrier = Carrier::start().await;
    ok(&folder, &["host", "use", &carrier.url]).await;
    carrier.fail(Call::Detach, Fate::LostBefore);
    let told = ok(&folder, &["host", "leave", &carrier.url, "--force"]).await;
    assert!(told.contains("Could not notify"), "{told}");
    assert_eq!(carrier.attached().len(), 1);

    carrier.state().serves = Some(0);
    error(&folder, &["sync"]).await;
    let (_, carry) = own_spaces(&folder);
    carrier.state().serves = None;
    error(&folder, &["sync"]).await;
    let closed = carrier.state().current(&carry.to_string());
    assert!(closed.iter().any(|it| it.version.key() == CARRY_CLOSED));
    assert!(carrier.attached().is_empty());
    assert_left(&folder).await;
}

#[tokio::test]
async fn leaving_goes_on_after_whichever_write_was_the_last() {
    let (temporary, folder) = device_with_notes().await;
    let carrier = Carrier::start().await;
    ok(&folder, &["host", "use", &carrier.url]).await;
    let before = temporary.path().join("before");
    copy(&folder, &before);
    carrier.fail(Call::Detach, Fate::LostBefore);
    ok(&folder, &["host", "leave", &carrier.url, "--force"]).await;
    let (registry, carry) = own_spaces(&folder);
    // Two passes and the word that it is closed; then the carrier and the host.
    let (of_carry, of_registry) = (3, 2);
    for written in 0..=of_carry + of_registry {
        let folder_then = temporary.path().join(format!("cut-{written}"));
        copy(&folder, &folder_then);
        shorten(&folder_then, &carry, of_carry - written.min(of_carry));
        let left = (of_carry + of_registry - written).min(of_registry);
        shorten(&folder_then, &registry, left);
        if written <= of_carry {
            for space in fs::read_dir(before.join("spaces")).unwrap() {
                let card = Path::new("spaces")
                    .join(space.unwrap().file_name())
                    .join("card.json");
                fs::copy(before.join(&card), folder_then.join(&card)).unwrap();
            }
        }
        if left > 0 {
            ok(&folder_then, &["host", "leave", &carrier.url]).await;
        } else {
            error(&folder_then, &["sync"]).await;
        }
        assert_left(&folder_then).await;
    }
}
