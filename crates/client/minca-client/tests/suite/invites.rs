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
        keep_key: true,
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

#[tokio::test]
async fn closing_an_invite_changes_the_key_once_and_only_if_the_invite_has_it() {
    let (_client, space) = crate::support::clients::founder();
    space.until_synced().await.unwrap();
    let members = space.members();
    let [first, second] = [(); 2].map(|()| members.invite(Some("editor")).unwrap().text);
    let view_only = members.invite_link(None, minca_client::DEFAULT_LINK_LIFETIME);
    let view_only = view_only.await.unwrap().text;
    let close = async |invite: &str, keep_key| {
        let options = ReduceOptions {
            keep_key,
            ..ReduceOptions::default()
        };
        let (_, reduced) = members.close_invite(invite, options).await.unwrap();
        let mut written = reduced.written.iter();
        let has_new_key = written.any(|version| version.collection() == "sys.key");
        (has_new_key, reduced.kept_key)
    };

    let kept = Some(minca_client::KeptKey::Requested);
    assert_eq!(close(&first, true).await, (false, kept));
    // This is also the state after a crash between the closing and the key change.
    assert_eq!(close(&first, false).await, (true, None));
    for ended in [&first, &second, &view_only] {
        assert_eq!(close(ended, false).await, (false, None));
    }

    let later = members.invite(Some("editor")).unwrap().text;
    assert_eq!(close(&later, false).await, (true, None));
    let view_only = members.invite_link(None, minca_client::DEFAULT_LINK_LIFETIME);
    assert_eq!(
        close(&view_only.await.unwrap().text, false).await,
        (true, None)
    );
}
