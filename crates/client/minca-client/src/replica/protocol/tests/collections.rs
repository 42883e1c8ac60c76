//! Tests of sync with many differing collections.

use std::collections::BTreeSet;

use minca_sync::message::{MAX_HELLO_COLLECTIONS, write_hello, write_not_held};

use super::*;
use crate::replica::access;

#[test]
fn system_collections_are_reconciled_first() {
    let mut pair = two_devices(Visibility::Public);
    let member = Account::from_seed([6; 16]).did().to_string();
    pair[0].create("app.note", text("first"), at(1)).unwrap();
    pair[0]
        .write(access::assign(&member, "editor"), at(2))
        .unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.deliver(&mut pair, 0);
    let reconcile_messages = |link: &TestLink| {
        let payloads = link.inbox[1].iter();
        payloads
            .map(|payload| String::from_utf8(payload.clone()).unwrap())
            .filter(|payload| payload.contains(r#""type":"reconcile""#))
            .collect::<Vec<String>>()
    };
    let sent = reconcile_messages(&link);
    assert_eq!(sent.len(), 1);
    assert!(sent[0].contains("sys.assign"), "{sent:?}");
    link.run(&mut pair);
    assert_level(&pair);
}

#[test]
fn collections_reconcile_concurrently_and_share_one_final_hello() {
    for writer in 0..2 {
        let mut pair = two_devices(Visibility::Public);
        for number in 0..50 {
            let collection = format!("app.note{number}");
            pair[writer]
                .create(&collection, text("one"), at(number))
                .unwrap();
        }
        let mut link = TestLink::connect(&mut pair);
        link.run(&mut pair);
        assert_level(&pair);
        assert_eq!(link.count("reconcile"), 50);
        assert!(link.count("hello") <= 4, "{}", link.count("hello"));
    }
}

/// Sends a hello for each page of names, and then ends every session that the device starts.
/// Returns the collections of those sessions.
fn announce(device: &mut Replica, host: Did, names: &[String]) -> BTreeSet<String> {
    let mut effects = device.on_connected(host);
    for page in names.chunks(MAX_HELLO_COLLECTIONS) {
        let sums = page.iter().map(|name| (name.as_str(), [1; 16]));
        effects.extend(receive(device, host, |out| {
            write_hello(out, &Holds::All, sums, false);
        }));
    }
    end_sessions(device, host, effects)
}

/// Ends the sessions in `effects`, and those that follow them. Returns their collections.
fn end_sessions(device: &mut Replica, host: Did, mut effects: Vec<Effect>) -> BTreeSet<String> {
    let mut reconciled = BTreeSet::new();
    while let Some(effect) = effects.pop() {
        if let Effect::Send { payload, .. } = effect
            && let Ok(Message::Reconcile(round)) =
                Message::from_json(from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap())
        {
            reconciled.insert(round.collection.unwrap().into());
            effects.extend(receive(device, host, |out| write_not_held(out, round.id)));
        }
    }
    reconciled
}

fn two_pages_of_names(padding: usize) -> Vec<String> {
    let numbers = 0..2 * MAX_HELLO_COLLECTIONS;
    let name = |number| format!("app.note{number:04}{}", "x".repeat(padding));
    numbers.map(name).collect()
}

#[test]
#[ignore = "slow: ./test core"]
fn the_collections_of_every_page_are_reconciled_in_either_did_order() {
    let names = two_pages_of_names(0);
    for side in 0..2 {
        let mut pair = two_devices(Visibility::Public);
        let host = pair[1 - side].device().did();
        let reconciled = announce(&mut pair[side], host, &names);
        assert_eq!(reconciled.len(), names.len());
        assert_eq!(sync_status(&pair, side), SyncStatus::Level);
    }
}

#[test]
fn a_peer_is_not_level_if_the_names_of_its_pages_exceed_the_memory_limit() {
    let names = two_pages_of_names(5_000);
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    let reconciled = announce(&mut pair[0], host, &names);
    assert!(reconciled.len() < names.len());
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_full_first_page_with_equal_sums_is_level_only_after_a_round_trip() {
    let mut pair = two_devices(Visibility::Public);
    for name in &two_pages_of_names(0)[..MAX_HELLO_COLLECTIONS] {
        pair[1].create(name, text("one"), at(1)).unwrap();
    }
    let page = sums(&pair[1]);
    assert_eq!(page.len(), MAX_HELLO_COLLECTIONS);
    let host = pair[0].device().did();
    pair[1].on_connected(host);
    let effects = receive(&mut pair[1], host, |out| {
        let sums = page.iter().map(|(name, sum)| (name.as_str(), *sum));
        write_hello(out, &Holds::All, sums, false);
    });
    assert_eq!(sync_status(&pair, 1), SyncStatus::InProgress);

    assert_eq!(end_sessions(&mut pair[1], host, effects).len(), 1);
    assert_eq!(sync_status(&pair, 1), SyncStatus::Level);
}
