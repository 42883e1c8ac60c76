//! Tests of sync with many differing collections.

use std::collections::BTreeSet;

use minca_sync::message::{
    Extent, MAX_HELLO_COLLECTIONS, add_extent, add_restoring, write_hello, write_not_held,
    write_versions,
};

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
        for kind in ["want", "versions"] {
            assert!(link.count(kind) <= 8, "{} {kind}", link.count(kind));
        }
        assert!(link.count("hello") <= 4, "{}", link.count("hello"));
    }
}

#[test]
fn adjacent_messages_of_versions_are_stored_together_and_before_a_later_hello() {
    let mut pair = two_devices(Visibility::Public);
    let [writer, reader] = &mut pair;
    let from = writer.device().did();
    let mut messages = Vec::new();
    for number in 0..3 {
        let version = writer.create(NOTES, text("one"), at(number)).unwrap();
        let mut message = Vec::new();
        write_versions(&mut message, None, [&version.encode()[..]]);
        messages.push(message);
    }
    for effect in writer.on_connected(reader.device().did()) {
        if let Effect::Send { payload, .. } = effect {
            messages.push(payload);
        }
    }

    reader.on_connected(from);
    let parse = |message: &Vec<u8>| from_slice(message, MAX_MESSAGE_DEPTH).unwrap();
    let payloads = messages.iter().map(parse).collect();
    let effects = reader.on_messages(from, payloads).unwrap();
    let commits = effects.iter().filter_map(|effect| match effect {
        Effect::Event(Event::Ingested { ids, .. }) => Some(ids.len()),
        _ => None,
    });
    assert_eq!(commits.collect::<Vec<_>>(), [3]);
    assert_eq!(reader.sync().status(&from), SyncStatus::Level);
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

/// Delivers a hello without sums. Returns the extents of the hellos that the device sends.
fn receive_extent(device: &mut Replica, host: Did, extent: Extent) -> Vec<Extent> {
    let effects = receive(device, host, |out| {
        write_hello(out, &Holds::All, [], false);
        add_extent(out, extent);
    });
    sent_hellos(effects)
        .iter()
        .map(|hello| hello.extent)
        .collect()
}

fn sent_hellos(effects: Vec<Effect>) -> Vec<minca_sync::message::Hello> {
    let as_hello = |effect| {
        let Effect::Send { payload, .. } = effect else {
            return None;
        };
        match Message::from_json(from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap()) {
            Ok(Message::Hello(hello)) => Some(hello),
            _ => None,
        }
    };
    effects.into_iter().filter_map(as_hello).collect()
}

#[test]
fn a_peer_is_level_only_after_its_last_page() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    pair[0].on_connected(host);
    let page = |index, is_last| Extent::Page { index, is_last };
    // An incomplete list is requested again, but only once.
    for (extent, requests, status) in [
        (Extent::Excerpt, 1, SyncStatus::NoHello),
        (page(1, true), 0, SyncStatus::NoHello),
        (page(0, false), 0, SyncStatus::NoHello),
        (page(1, true), 0, SyncStatus::Level),
        (Extent::Excerpt, 1, SyncStatus::NoHello),
    ] {
        let sent = receive_extent(&mut pair[0], host, extent);
        assert_eq!(
            (sent.len(), sync_status(&pair, 0)),
            (requests, status),
            "{extent:?}"
        );
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_long_hello_goes_only_to_a_peer_whose_latest_hello_stated_an_extent() {
    let mut pair = two_devices(Visibility::Public);
    let count = MAX_HELLO_COLLECTIONS + 1;
    for name in &two_pages_of_names(0)[..count] {
        pair[0].create(name, text("one"), at(1)).unwrap();
    }
    let host = pair[1].device().did();
    let lengths = |effects| -> Vec<usize> {
        let hellos = sent_hellos(effects);
        hellos.iter().map(|hello| hello.sums.len()).collect()
    };
    assert_eq!(lengths(pair[0].on_connected(host)), [MAX_HELLO_COLLECTIONS]);

    assert_eq!(
        receive_extent(&mut pair[0], host, Extent::WHOLE),
        [Extent::WHOLE]
    );
    assert_eq!(lengths(pair[0].send_hello(host)), [count]);

    receive_extent(&mut pair[0], host, Extent::Unstated);
    assert_eq!(lengths(pair[0].send_hello(host)), [MAX_HELLO_COLLECTIONS]);

    // The first few count as data in transit, so that a slow link does not time out.
    assert_eq!(pair[0].sync().counts(&host).hellos, 3);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unmarked_excerpt_after_a_restore_is_not_level() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    pair[0].on_connected(host);
    receive(&mut pair[0], host, |out| {
        write_hello(out, &Holds::All, [], false);
        add_restoring(out);
    });

    let names = &two_pages_of_names(0)[..MAX_HELLO_COLLECTIONS];
    let sums = names.iter().map(|name| (name.as_str(), [1; 16]));
    let effects = receive(&mut pair[0], host, |out| {
        write_hello(out, &Holds::All, sums, false)
    });
    assert_eq!(end_sessions(&mut pair[0], host, effects).len(), names.len());
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);
}
