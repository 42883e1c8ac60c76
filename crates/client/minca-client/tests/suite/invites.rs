//! The closing of an invite, which undoes every join that the closing device has not received
//! (03 §4.3).

use minca_client::{Client, DEFAULT_LINK_LIFETIME, ReduceOptions, SpaceHandle};
use testkit::eventually;

use crate::support::clients::{founder, publish, texts};

/// A guest has joined with a link and written a note. The inviter's phone has received neither.
struct Fixture {
    link: String,
    phone: Client,
    guest: Client,
    on_guest: SpaceHandle,
    _laptop: (Client, SpaceHandle),
}

impl Fixture {
    async fn new() -> Fixture {
        let (laptop, space) = founder();
        let members = space.members();
        let link = members.invite_link(Some("editor"), DEFAULT_LINK_LIFETIME);
        let link = link.await.unwrap().text;
        let phone = Client::in_memory_for(laptop.account().clone()).unwrap();
        phone.sync().await.unwrap();
        let guest = Client::in_memory().unwrap();
        let on_guest = guest.join(&link).await.unwrap();
        publish(&on_guest, "guest").await;
        Fixture {
            link,
            phone,
            guest,
            on_guest,
            _laptop: (laptop, space),
        }
    }

    fn open_on_phone(&self) -> SpaceHandle {
        let space = self.phone.space(self.on_guest.id()).unwrap();
        assert_eq!(space.members().list().unwrap().len(), 1);
        space
    }

    async fn assert_closed_with_the_guest_kept(&self, on_phone: &SpaceHandle) {
        self.guest.sync().await.unwrap();
        for space in [on_phone, &self.on_guest] {
            assert_eq!(space.members().open_invites().unwrap(), []);
            assert_eq!(space.members().list().unwrap().len(), 2);
            assert_eq!(texts(space), ["guest"]);
        }
    }
}

#[tokio::test]
async fn a_single_sync_keeps_the_guests_of_an_ended_link() {
    let fixture = Fixture::new().await;
    let on_phone = fixture.open_on_phone();
    on_phone.members().change_key().unwrap();
    fixture.phone.sync().await.unwrap();
    fixture.assert_closed_with_the_guest_kept(&on_phone).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_background_sync_keeps_the_guests_of_an_ended_link() {
    let fixture = Fixture::new().await;
    let on_phone = fixture.open_on_phone();
    on_phone.members().change_key().unwrap();
    fixture.phone.start_syncing().unwrap();
    eventually!(on_phone.members().open_invites().unwrap().is_empty());
    on_phone.until_synced().await.unwrap();
    fixture.assert_closed_with_the_guest_kept(&on_phone).await;
}

#[tokio::test]
async fn closing_an_invite_keeps_its_guests() {
    let fixture = Fixture::new().await;
    let on_phone = fixture.open_on_phone();
    on_phone
        .members()
        .close_invite(&fixture.link, ReduceOptions::default())
        .await
        .unwrap();
    fixture.assert_closed_with_the_guest_kept(&on_phone).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_guest_whose_join_is_undone_is_told_which_writes_are_withdrawn() {
    let fixture = Fixture::new().await;
    let on_phone = fixture.open_on_phone();
    let options = ReduceOptions {
        skip_sync: true,
        ..ReduceOptions::default()
    };
    on_phone
        .members()
        .close_invite(&fixture.link, options)
        .await
        .unwrap();
    on_phone.until_synced().await.unwrap();
    for expected in [1, 0] {
        fixture.guest.sync().await.unwrap();
        let mut notices = fixture.guest.take_notices();
        notices.retain(|notice| notice.to_string().contains("1 record do not count"));
        assert_eq!(notices.len(), expected);
    }
    assert!(texts(&fixture.on_guest).is_empty());
    assert_eq!(fixture.on_guest.lost_edits().unwrap().len(), 1);
}
