//! Tests the rewriting of a message's sync version.

use minca_record::protocol::Protocol;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::{Message, SYNC_VERSION, in_version, stated_version, write_stored};

fn parse(message: &[u8]) -> Message {
    let envelope = Envelope::parse(Frame::Binary(message)).unwrap().unwrap();
    Message::from_json(envelope.payload).unwrap()
}

#[test]
fn a_message_in_an_earlier_version_keeps_its_length_and_meaning() {
    let [oldest, ..] = Protocol::ALL;
    let written = write_sync(&"did:key:z", |out| write_stored(out, []));
    assert_eq!(stated_version(&written), Some(SYNC_VERSION));
    assert_eq!(in_version(&written, Protocol::LATEST), None);
    let rewritten = in_version(&written, oldest).unwrap();
    assert_eq!(stated_version(&rewritten), Some(oldest.number));
    assert_eq!(parse(&rewritten), parse(&written));

    let longer = br#"{"type":"sync","from":"a","payload":{"v":10,"type":"stored","ids":[]}}"#;
    let rewritten = in_version(longer, oldest).unwrap();
    assert_eq!(rewritten.len(), longer.len());
    assert_eq!(parse(&rewritten), parse(&written));
}
