//! Tests of when a write counts as confirmed (05 §9).

use minca_client::advanced::replica::Replica;
use minca_client::{Visibility, access};

use crate::support::replicas::{apply_change, device, found_space, sync_pair, write_note};

/// Returns four devices of the founder, in the order of their DIDs. The lower initiates a sync.
fn devices() -> [Replica; 4] {
    let space = found_space(Visibility::Public);
    let mut devices = [11, 12, 13, 14].map(|seed| device(&space, 1, seed));
    devices.sort_by_key(|replica| replica.device().did());
    devices
}

fn set_keepers(writer: &mut Replica, keepers: &[&Replica], copies: Option<u64>) {
    let dids = keepers
        .iter()
        .map(|keeper| keeper.device().did().to_string());
    let dids: Vec<String> = dids.collect();
    let keepers: Vec<(&str, &str)> = dids.iter().map(|did| (&**did, "keeper")).collect();
    apply_change(writer, access::keepers(&keepers, copies));
}

#[test]
fn write_needs_one_peer_or_enough_keepers() {
    let [mut writer, mut peer, mut one, mut other] = devices();
    let id = write_note(&mut writer, "note").id();
    let is_confirmed = |writer: &Replica| !writer.unconfirmed_writes().contains(&id);
    assert!(!is_confirmed(&writer));
    sync_pair(&mut writer, &mut peer);
    assert!(is_confirmed(&writer));
    assert_eq!(peer.unconfirmed_writes(), []);

    set_keepers(&mut writer, &[&one, &other], Some(1));
    assert!(!is_confirmed(&writer));
    sync_pair(&mut writer, &mut one);
    assert!(is_confirmed(&writer));
    set_keepers(&mut writer, &[&one, &other], None);
    assert!(!is_confirmed(&writer));

    // This keeper got the write elsewhere, and confirms it by being level.
    sync_pair(&mut one, &mut other);
    sync_pair(&mut writer, &mut other);
    assert!(is_confirmed(&writer));
    set_keepers(&mut writer, &[&one, &other], Some(5));
    assert!(is_confirmed(&writer));
}

#[test]
fn finished_session_confirms_the_writes_that_the_peer_already_had() {
    let [mut writer, mut peer, mut keeper, _] = devices();
    set_keepers(&mut writer, &[&keeper], None);
    write_note(&mut writer, "relayed");
    sync_pair(&mut writer, &mut peer);
    sync_pair(&mut peer, &mut keeper);
    write_note(&mut keeper, "makes the sums differ");
    assert_eq!(writer.unconfirmed_writes().len(), 2);
    sync_pair(&mut writer, &mut keeper);
    assert_eq!(writer.unconfirmed_writes(), []);
}
