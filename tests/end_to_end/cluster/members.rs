//! Adds and removes members of a private space, for tests that watch the members' sockets.

use std::collections::BTreeSet;

use minca_client::advanced::replica::cutoff;
use minca_client::{Account, SystemRandomness, access};
use minca_record::content_id::ContentId;
use minca_record::url::NodeUrl;

use super::device::Device;
use crate::support::{body, now, write_unchecked_note};

/// Makes a new account an editor, and returns its connected device. The device has published its
/// member key, so it receives later keys of the space.
pub async fn add_member(founder: &mut Device, urls: &[NodeUrl]) -> Device {
    let account = Account::new(&mut SystemRandomness).unwrap();
    let assignment = access::assign(&account.did().to_string(), "editor");
    let assignment = founder.replica.write(assignment, now()).unwrap();
    Box::pin(founder.sync(&[assignment], &BTreeSet::new())).await;

    let mut member = Device::new(&account, founder.replica.space(), urls, 0);
    Box::pin(member.sync(&[], &founder.versions())).await;
    let member_key = member
        .replica
        .key_writer()
        .publish_member_key(now())
        .unwrap()
        .unwrap();
    Box::pin(member.sync(&[member_key], &BTreeSet::new())).await;
    Box::pin(founder.sync(&[], &member.versions())).await;
    member
}

/// Removes the account of `member`, then writes a note and returns its id. The key is still the old
/// one, so only the host keeps that note from the removed member.
pub async fn remove_member(founder: &mut Device, member: &Device) -> ContentId {
    let account = member.replica.device().account().did();
    let cutoff = cutoff::for_account(&founder.replica, &account);
    let removal = access::remove(&account.to_string(), cutoff);
    let removal = founder.replica.write(removal, now()).unwrap();
    Box::pin(founder.sync(&[removal], &BTreeSet::new())).await;

    let note = write_unchecked_note(&mut founder.replica, "secret");
    let id = note.id();
    Box::pin(founder.sync(&[note], &BTreeSet::new())).await;
    id
}

/// Changes the key, then writes a note with the new key and returns its id.
pub async fn change_key(founder: &mut Device) -> ContentId {
    let key_change = founder.replica.key_writer().change_key(now()).unwrap();
    Box::pin(founder.sync(&key_change, &BTreeSet::new())).await;

    let note = founder
        .replica
        .create("app.note", body("new key"), now())
        .unwrap();
    let id = note.id();
    Box::pin(founder.sync(&[note], &BTreeSet::new())).await;
    id
}

/// Asserts that the host closes the socket of a removed member without sending `secret`. The member
/// must not have read its socket since the removal.
pub async fn assert_cut_off(member: &mut Device, secret: ContentId) {
    let before = member.disconnects().len();
    member
        .idle_until("a removed member is disconnected", |member| {
            member.disconnects().len() > before || member.has(&secret)
        })
        .await;
    assert!(!member.has(&secret), "a removed member was served");
}
