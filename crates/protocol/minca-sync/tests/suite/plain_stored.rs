//! Tests that `is_plain_stored` accepts what clients write, and never disagrees with the parser.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::envelope::{Envelope, Kind, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::{MAX_STORED_IDS, Message, is_plain_stored, write_stored};

const SENDER: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

fn stored(count: usize) -> Vec<u8> {
    let ids = vec![ContentId::of(b"version"); count];
    write_sync(&Did::parse(SENDER).unwrap(), |out| write_stored(out, &ids))
}

fn parses_as_stored(message: &[u8]) -> bool {
    let Ok(Some(envelope)) = Envelope::parse(Frame::Binary(message)) else {
        return false;
    };
    envelope.kind == Kind::Sync
        && matches!(Message::from_json(envelope.payload), Ok(Message::Stored(_)))
}

#[test]
fn a_written_stored_is_accepted_up_to_the_entry_limit() {
    for count in [1, 2, MAX_STORED_IDS] {
        assert!(is_plain_stored(&stored(count)), "{count}");
    }
    assert!(!is_plain_stored(&stored(MAX_STORED_IDS + 1)));
}

#[test]
fn a_message_with_duplicate_members_is_not_accepted() {
    let message = String::from_utf8(stored(1)).unwrap();
    let edits = [
        ("]}}", r#"],"type":"want","id":1,"ids":["a"]}}"#),
        ("]}}", r#"]},"payload":{"v":8,"type":"want","ids":["a"]}}"#),
        ("]}}", r#"]},"type":"who","other":{"ids":["a"]}}"#),
        (SENDER, r#"a","type":"who","from":"a"#),
    ];
    for (original, replacement) in edits {
        let edited = message.replace(original, replacement);
        assert!(!is_plain_stored(edited.as_bytes()), "{edited}");
    }
}

#[test]
fn every_accepted_edit_of_one_byte_still_parses_as_stored() {
    let message = stored(2);
    let check = |parts: &[&[u8]]| {
        let edited = parts.concat();
        assert!(
            !is_plain_stored(&edited) || parses_as_stored(&edited),
            "{}",
            edited.escape_ascii()
        );
    };
    for index in 0..=message.len() {
        let (before, after) = message.split_at(index);
        let after_next = after.get(1..).unwrap_or_default();
        check(&[before]);
        check(&[before, after_next]);
        for byte in 0..=u8::MAX {
            check(&[before, &[byte], after]);
            check(&[before, &[byte], after_next]);
        }
    }
}
