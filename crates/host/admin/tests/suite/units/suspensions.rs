//! Tests of `src/suspensions.rs`.

use admin::internals::parse_target;
use admin::{SuspendedKind, SuspendedView};
use minca_record::content_id::ContentId;

#[test]
fn the_format_of_an_id_determines_its_kind() {
    let did = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
    let space = ContentId::of(b"a space").to_string();
    for (text, kind, id) in [
        (did, SuspendedKind::Account, did),
        (&space, SuspendedKind::Space, &space),
        ("192.0.2.1", SuspendedKind::Address, "192.0.2.1"),
        ("::ffff:192.0.2.1", SuspendedKind::Address, "192.0.2.1"),
        ("2001:db8::1:2:3:4", SuspendedKind::Address, "2001:db8::"),
    ] {
        let view = SuspendedView::new(parse_target(text).unwrap(), None, String::new(), 0);
        assert_eq!((view.kind, view.id.as_str()), (kind, id), "{text}");
    }
    for text in ["", "192.0.2.1/24", "localhost", "did:key:z6Mk", "space:"] {
        assert!(parse_target(text).is_err(), "{text}");
    }
}
