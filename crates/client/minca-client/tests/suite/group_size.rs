//! Checks that receiving a record takes as much work in a large group as in a small one.
//!
//! The measure is the access history's count of steps. Listing the members takes steps for each.

use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::nodes_to_dial;
use minca_client::advanced::replica::Replica;
use minca_client::{Notice, ReduceOptions, Visibility, access};
use minca_record::json::Object;
use testkit::eventually;

use crate::support::clients::{founder, guest, publish, texts};
use crate::support::replicas::{
    account, apply_change, at, founder_and_editor, sync_pair, write_note,
};

const GROUP_SIZES: [u8; 2] = [3, 30];

fn steps(replica: &Replica) -> u64 {
    replica.gatekeeper().history().steps_spent()
}

/// Returns the steps that the founder and an editor take to receive a record in the background.
async fn background_steps(size: u8) -> [u64; 2] {
    let (_alice, space) = founder();
    let (_bob, editor) = guest(&space, Some("editor")).await;
    let (_carol, writer) = guest(&space, Some("editor")).await;
    let members = space.members();
    for number in 0..size {
        members.assign(&account(number).did(), "editor").unwrap();
    }
    let removed = account(0).did();
    let removal = members.remove(&removed, ReduceOptions::default());
    removal.await.unwrap();
    for handle in [&space, &editor, &writer] {
        handle.until_synced().await.unwrap();
    }

    // The first records fill the caches, and the account's sync can run at any time.
    let mut least = [u64::MAX; 2];
    let receivers = [&space, &editor];
    for count in 1..=4 {
        let before = receivers.map(|receiver| receiver.inspect(steps).unwrap());
        publish(&writer, "note").await;
        for (index, receiver) in receivers.into_iter().enumerate() {
            receiver.until_synced().await.unwrap();
            eventually!(texts(receiver).len() == count);
            least[index] = least[index].min(receiver.inspect(steps).unwrap() - before[index]);
        }
    }
    least
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_background_sync_does_not_examine_every_member() {
    let small = Box::pin(background_steps(GROUP_SIZES[0])).await;
    let large = Box::pin(background_steps(GROUP_SIZES[1])).await;
    for (small, large) in small.into_iter().zip(large) {
        assert!(large <= small * 5 / 4, "{small} and {large} steps");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_key_change_that_is_due_does_not_make_records_expensive() {
    let [small, large] = GROUP_SIZES.map(|size| {
        let [mut founder, mut editor] = founder_and_editor(Visibility::Private);
        let mut writer = Replica::in_memory(editor.space(), &account(2)).unwrap();
        let did = |number| account(10 + number).did().to_string();
        for number in 0..size {
            apply_change(&mut founder, access::assign(&did(number), "editor"));
        }
        apply_change(&mut founder, access::remove(&did(0), Object::new()));
        sync_pair(&mut founder, &mut writer);

        // These are the calls that the syncs of the library and of hub make for each record.
        let entry = SpaceEntry::new(editor.space().clone(), Vec::new());
        let mut receive = || {
            let before = steps(&editor);
            write_note(&mut writer, "note");
            sync_pair(&mut writer, &mut editor);
            editor.maintain(at(30)).unwrap();
            assert!(Notice::for_exposed_key(&editor).is_some());
            assert!(!editor.has_named_successor());
            assert!(nodes_to_dial(&entry, &editor).is_empty());
            editor.unconfirmed_writes();
            steps(&editor) - before
        };
        receive();
        receive()
    });
    assert_eq!(large, small);
}
