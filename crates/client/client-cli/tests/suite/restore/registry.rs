//! The registry in a mirror follows the account's spaces and keys, without a subscription.

use minca_client::ContentId;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::resolve_invite;

use super::{Setup, contents, fill_space};
use crate::support::cli::open_folder;
use crate::support::folders::{plant, snapshot};
use crate::support::subscription_host::SubscriptionHost;

/// Returns the spaces that a new device restores from the mirror.
fn restored(setup: &Setup, device: &str) -> Vec<ContentId> {
    let (_, report) = setup.restore(device, "mirror");
    report.spaces.iter().map(|space| space.id).collect()
}

#[tokio::test]
async fn founding_and_leaving_reach_the_mirror_and_another_device_does_not_undo_them() {
    let setup = Setup::new();
    let old = setup.mirrored_device();
    let space = fill_space(&old, 1, 0);
    assert_eq!(restored(&setup, "second"), [space.id()]);
    space.leave(true).await.unwrap();
    setup
        .device("second")
        .folder()
        .add_mirror(&setup.path("mirror"))
        .unwrap();
    assert_eq!(restored(&setup, "third"), []);
}

/// A viewer has no key box, so only the registry can keep the key.
#[tokio::test]
async fn a_viewers_newest_key_reaches_the_mirror() {
    let setup = Setup::new();
    let viewer = setup.mirrored_device();
    let other = Setup::new();
    let owner = other.device("owner");
    owner.folder().add_mirror(&setup.path("mirror")).unwrap();
    let space = fill_space(&owner, 2, 0);
    for _ in 0..2 {
        space.members().change_key().unwrap();
        let invite = space.members().invite(None).unwrap().text;
        let entry = resolve_invite(&invite, &[], &[]).await.unwrap();
        viewer.manual().add_space(entry).unwrap();
    }
    let (new, report) = setup.restore("new", "mirror");
    assert!(report.is_complete(), "{report:?}");
    assert!(contents(&new) == contents(&owner));
}

/// A stored mirror can lack the registry if its device has no subscription.
#[tokio::test]
async fn a_command_adds_the_registry_to_an_existing_mirror() {
    let setup = Setup::new();
    let space = fill_space(&setup.device("old"), 2, 0).id();
    let folder = open_folder(&setup.path("old"));
    folder.add_mirror(&setup.path("mirror")).unwrap();
    folder.replica(&folder.space(space).unwrap()).unwrap();
    drop(folder);
    let registry = account_spaces::registry(&setup.account).unwrap().id();
    assert!(!setup.path(&format!("mirror/{registry}")).exists());

    setup.run("old", &["key", "change"]).await.1.unwrap();
    let (new, report) = setup.restore("new", "mirror");
    assert!(report.is_complete(), "{report:?}");
    assert!(contents(&new) == contents(&setup.device("old")));
}

#[tokio::test]
async fn a_hub_drive_in_the_place_of_the_mirror_gets_nothing() {
    let setup = Setup::new();
    fill_space(&setup.mirrored_device(), 1, 1);
    let drive = setup.path("mirror");
    std::fs::remove_dir_all(&drive).unwrap();
    plant(&drive.join(".holdfast-mirror"), "");
    plant(
        &drive.join(format!("{}/writer/card", ContentId::of(b"folder"))),
        "sealed",
    );
    setup.run("old", &["sync"]).await.1.unwrap_err();
    assert_eq!(snapshot(&drive).len(), 2);
}

#[tokio::test]
async fn a_restored_space_has_the_accounts_host() {
    let setup = Setup::new();
    let host = SubscriptionHost::start().await;
    let space = fill_space(&setup.mirrored_device(), 1, 0).id();
    setup
        .run("old", &["host", "use", &host.url])
        .await
        .1
        .unwrap();
    let (new, _) = setup.restore("new", "mirror");
    assert_eq!(new.folder().space(space).unwrap().nodes.len(), 1);
}
