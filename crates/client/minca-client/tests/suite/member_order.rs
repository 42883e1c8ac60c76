//! The client sends and stores a body with its members in the writer's order (02 §3.1).

use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;
use minca_client::{OpenedBody, Space, SystemRandomness, Visibility};
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::version::Version;

use crate::support::folders::SharedFolder;
use crate::support::replicas::{NOTES, at, connect_and_sync, deliver, founder_and_editor};

const BODY: &str = r#"{"title":"a","fields":[{"start":1,"end":2}]}"#;

fn write_body(replica: &mut Replica) -> Version {
    let body = from_slice(BODY.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    replica.create(NOTES, body, at(20)).unwrap()
}

fn bodies(replica: &Replica) -> Vec<String> {
    let records = replica.records(Some(NOTES)).into_iter();
    let texts = records.map(|record| match record.body {
        OpenedBody::Body(body) => String::from_utf8(body.ordered()).unwrap(),
        other => panic!("expected a body, got {other:?}"),
    });
    texts.collect()
}

#[test]
fn a_peer_receives_the_writers_order() {
    for visibility in [Visibility::Public, Visibility::Private] {
        let [mut founder, mut editor] = founder_and_editor(visibility);
        // The initiator of the reconciliation offers its version, and requests the other.
        write_body(&mut founder);
        write_body(&mut editor);
        connect_and_sync(&mut founder, &mut editor);
        assert_eq!(bodies(&founder), [BODY; 2]);

        let live = write_body(&mut founder);
        let pushed = founder.push(&live);
        deliver(&mut founder, &mut editor, [pushed, Vec::new()]);
        assert_eq!(bodies(&editor), [BODY; 3]);
    }
}

#[test]
fn a_mirror_keeps_the_writers_order() {
    let mut shared = SharedFolder::new();
    let founder = shared.account.did().to_string();
    let space = Space::found(
        "Events",
        Visibility::Public,
        &founder,
        at(0),
        &mut SystemRandomness,
    );
    shared.entry = SpaceEntry::new(space.unwrap(), Vec::new());
    shared.open("a").add_space(&shared.entry).unwrap();
    write_body(&mut shared.replica("a"));
    assert_eq!(bodies(&shared.replica("b")), [BODY]);
}
