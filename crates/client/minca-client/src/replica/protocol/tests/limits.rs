//! Tests of the limits on what a peer can make a device keep in memory.

use minca_sync::message::{write_hello, write_reconciled};

use super::*;
use crate::replica::access;

/// Returns the request id of the last `reconcile` among `effects`.
fn last_round(effects: &[Effect]) -> Option<RequestId> {
    effects.iter().rev().find_map(|effect| {
        let Effect::Send { payload, .. } = effect else {
            return None;
        };
        match Message::from_json(from_slice(payload, MAX_MESSAGE_DEPTH).unwrap()) {
            Ok(Message::Reconcile(round)) => Some(round.id),
            _ => None,
        }
    })
}

#[test]
#[ignore = "slow: ./test core"]
fn a_first_sync_completes_if_more_versions_than_fit_precede_their_access_change() {
    let [mut founder, reader] = two_devices(Visibility::Public);
    let editor = Account::from_seed([6; 16]);
    let assignment = access::assign(&editor.did().to_string(), "editor");
    let assignment = founder.write(assignment, at(1)).unwrap();
    // The reader must be the initiator, which decides by itself that a collection is level.
    let mut randomness = SeededRandomness::new(3);
    let mut devices = std::iter::repeat_with(|| editor.new_device(&mut randomness).unwrap());
    let device = devices.find(|device| device.did() > reader.device().did());
    let store = LocalStore::in_memory();
    let space = founder.space().clone();
    let mut writer = Replica::new(space, device.unwrap(), store, Box::new(randomness));
    writer.on_connected(founder.device().did());
    receive(&mut writer, founder.device().did(), |out| {
        write_push_update(out, &assignment.encode());
    });
    writer.on_disconnected(founder.device().did());
    for number in 0..20 {
        let body = text("x".repeat(1_000_000));
        writer.create(NOTES, body, at(2 + number)).unwrap();
    }

    let mut pair = [reader, writer];
    let mut link = TestLink::connect(&mut pair);
    let has_assignment = |payload: &mut Vec<u8>| {
        let text = String::from_utf8_lossy(payload);
        payload.len() < 100_000 && text.contains("signature")
    };
    let mut delayed = None;
    loop {
        let is_active = link.deliver(&mut pair, 1);
        if delayed.is_none() {
            delayed = link.inbox[0].pop_back_if(has_assignment);
        }
        if !link.deliver(&mut pair, 0) && !is_active {
            break;
        }
    }
    assert_eq!(pair[0].sync().pending_count(), 16);
    link.inbox[0].push_back(delayed.unwrap());
    link.run(&mut pair);
    assert_eq!(pair[0].records(Some(NOTES)).len(), 16);
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);

    let effects = pair[0].send_hello(pair[1].device().did());
    link.apply_effects(0, effects);
    link.run(&mut pair);
    assert_eq!(pair[0].records(Some(NOTES)).len(), 20);
    assert_eq!(sync_status(&pair, 0), SyncStatus::Level);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_session_ends_if_the_peer_keeps_inventing_ids() {
    const IDS_PER_ROUND: u64 = 900;
    let [mut device, host] = two_devices(Visibility::Public);
    let host = host.device().did();
    device.on_connected(host);
    let mut effects = receive(&mut device, host, |out| {
        write_hello(out, &Holds::All, [(NOTES, [1; 16])], false);
    });
    let mut invented: u64 = 0;
    while let Some(id) = last_round(&effects) {
        assert!(invented < 500_000, "the session has not ended");
        // A list of 900 ids up to the timestamp 1, and then a fingerprint that does not match.
        let mut message = vec![0x61, 2, 0, 2, 0x87, 0x04];
        for number in invented..invented + IDS_PER_ROUND {
            message.extend(number.to_be_bytes().repeat(4));
        }
        invented += IDS_PER_ROUND;
        message.extend([0, 0, 1]);
        message.extend([7; 16]);
        effects = receive(&mut device, host, |out| write_reconciled(out, id, &message));
    }
    assert!(invented > 100_000, "the session ended after {invented} ids");
    assert_eq!(device.sync().status(&host), SyncStatus::InProgress);
}
