//! Spaces of which not everything is taken in: carry spaces and frozen ones (08 §10.1, §17.1).

use crate::support::files::{named, run, stored, write};
use crate::support::host::{Host, talk};
use engine::rows::{Takes, Terms};
use engine::{Count, EngineConfig, Event, PeerId, PeerMessage};
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::note::sign_note;
use minca_record::signing::SigningKey;
use minca_sync::message::{Hello, Holds, Message, Reconcile, RequestId, Says};
use minca_sync::shallow::Depth;
use testkit::pen::{Draft, Pen, id_of, key, space};

const FROZEN: Terms = Terms {
    is_carry_space: false,
    takes: Takes::Frozen,
};

fn system(most_bytes: u64, bytes: u64) -> Terms {
    Terms {
        is_carry_space: true,
        takes: Takes::System { most_bytes, bytes },
    }
}

/// A host of a space held on these terms, with one peer, the founder's.
fn host_on(terms: Terms) -> (Host, Pen) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let node = key(900).did();
    let mut host = Host::new(node, &space);
    host.restart_on(terms, node, EngineConfig::default());
    host.join(1, founder.did());
    (host, Pen::new(founder, &space))
}

fn pass(name: &str) -> Draft<'_> {
    Draft {
        collection: "sys.pass",
        ..Draft::first(name, "one")
    }
}

fn hellos(messages: Vec<PeerMessage>) -> Vec<Hello> {
    let hellos = messages.into_iter().filter_map(|message| match message {
        PeerMessage::Sync(Message::Hello(hello)) => Some(hello),
        _ => None,
    });
    hellos.collect()
}

/// Two DIDs, the lower first.
fn nodes() -> (Did, Did) {
    let (a, b) = (key(901).did(), key(902).did());
    (a.min(b), a.max(b))
}

/// A host of the space that has these versions from its founder.
fn holder(node: Did, founder: &SigningKey, versions: &[Object]) -> Host {
    let mut host = Host::new(node, &space(&[founder], &[]));
    host.join(7, founder.did());
    host.hear_versions(7, versions);
    host.settle();
    host.event(Event::PeerLeft { peer: PeerId(7) });
    host.sent.clear();
    host
}

#[test]
fn a_carry_space_holds_its_own_collections_alone_and_says_so() {
    let (mut host, mut pen) = host_on(system(1 << 20, 0));
    let (passes, note) = (pen.write(&pass("a")), pen.write(&Draft::first("b", "one")));
    host.hear_versions(1, &[note, passes.clone()]);
    host.settle();
    assert_eq!(host.acknowledged(1), [id_of(&passes)]);
    assert_eq!(host.limited("not_hosted"), 1);

    host.now += 300_000;
    host.event(Event::Tick);
    let hello = hellos(host.take_sent(1)).pop().expect("a hello");
    assert_eq!(hello.holds, Holds::Only([].into()));
    assert_eq!(
        hello.sums.keys().map(|name| &**name).collect::<Vec<_>>(),
        ["sys.pass"]
    );

    let held = [("app.note", false), ("sys.pass", true)];
    for (message, (collection, is_held)) in [Some(vec![0x61]), None]
        .into_iter()
        .flat_map(|message| held.map(|held| (message.clone(), held)))
    {
        host.hear_sync(
            1,
            Message::Reconcile(Reconcile {
                id: RequestId::from(7),
                collection: Some(collection.into()),
                message,
                depth: Depth::Full,
            }),
        );
        while host.step() {}
        let answers = host
            .take_sent(1)
            .into_iter()
            .filter_map(|message| match message {
                PeerMessage::Sync(Message::Reconciled(answer)) => Some(answer.says),
                _ => None,
            });
        let answers: Vec<Says> = answers.collect();
        assert_eq!((answers.len(), answers[0] != Says::NotHeld), (1, is_held));
    }
}

#[test]
fn who_offers_what_is_not_held_again_and_again_is_never_held_up() {
    for terms in [system(1 << 20, 0), FROZEN] {
        let (mut host, mut pen) = host_on(terms);
        host.take_sent(1);
        let notes: Vec<Object> = (0..100)
            .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        // Which they are is remembered once.
        host.hear_versions(1, &notes);
        let before = host.engine.memory();
        for _ in 0..500 {
            host.hear_versions(1, &notes);
        }
        assert_eq!(host.handled, 501, "each message is done with as it comes");
        assert!(host.lanes.is_empty(), "and nothing of it is checked");
        assert_eq!(host.engine.memory(), before);
        assert!(host.take_sent(1).is_empty() && host.rows.versions.is_empty());
    }
}

#[test]
fn a_full_carry_space_takes_access_changes_and_deletes_until_there_is_room() {
    let (mut host, mut pen) = host_on(system(5_000, 0));
    let mut taken = Vec::new();
    while host.rows.bytes() < 5_000 {
        let version = pen.write(&pass(&format!("r{}", taken.len())));
        host.hear_versions(1, std::slice::from_ref(&version));
        host.settle();
        assert_eq!(host.acknowledged(1), [id_of(&version)], "there is room yet");
        taken.push(version);
    }
    let over = pen.write(&pass("over"));
    host.hear_versions(1, std::slice::from_ref(&over));
    host.settle();
    assert_eq!(host.acknowledged(1), []);
    assert_eq!(host.limited("carry_space_bytes"), 1);

    let delete = pen.write(&Draft::after(&taken[0], None));
    let assign = pen.assign(&key(2).did(), "guest", true, &[]);
    host.hear_versions(1, &[over.clone(), delete, assign]);
    host.settle();
    assert_eq!(host.acknowledged(1).len(), 2);
    assert_eq!(host.limited("carry_space_bytes"), 2);
}

#[test]
fn bodies_that_went_make_room_in_a_carry_space() {
    let large = "x".repeat(4_000);
    let (mut host, mut pen) = host_on(system(6_000, 0));
    let first = pen.write(&Draft {
        collection: "sys.pass",
        ..Draft::first("a", &large)
    });
    let edit = pen.write(&Draft::after(&first, Some(&large)));
    let other = pen.write(&pass("b"));
    for version in [&first, &edit] {
        host.hear_versions(1, std::slice::from_ref(version));
        host.settle();
    }
    assert!(host.rows.bytes() < 6_000, "one of the bodies is gone");
    host.take_sent(1);
    // What is in the store is looked up as soon as it matters, and again if that fails.
    host.failing_reads = 1;
    host.hear_versions(1, std::slice::from_ref(&other));
    host.settle();
    assert_eq!(host.acknowledged(1), []);
    let reads = host.reads;
    host.hear_versions(1, std::slice::from_ref(&other));
    host.settle();
    assert_eq!(host.acknowledged(1), [id_of(&other)]);
    assert_eq!(host.reads, reads + 1, "it isn't counted again for nothing");
}

#[test]
fn in_a_carry_space_a_note_must_speak_for_the_account() {
    let account = key(1);
    let space = space(&[&account], &[]);
    for (command, in_carry_space, is_taken) in [
        ("/", true, true),
        ("/record", true, false),
        ("/record", false, true),
    ] {
        let device = key(2);
        let node = key(900).did();
        let mut host = Host::new(node, &space);
        let terms = Terms {
            is_carry_space: in_carry_space,
            takes: Takes::All,
        };
        host.restart_on(terms, node, EngineConfig::default());
        host.join(1, device.did());
        host.take_sent(1);
        let note = sign_note(
            Object::from([
                ("iss", account.did().to_string().into()),
                ("aud", device.did().to_string().into()),
                ("sub", account.did().to_string().into()),
                ("cmd", command.into()),
                ("pol", Vec::<Value>::new().into()),
                ("nonce", "AAECAwQFBgcICQoL".into()),
                ("nbf", Value::from(0u32)),
                ("exp", u32::MAX.into()),
            ]),
            &account,
        );
        let version = Pen::new(device, &space).write_with(&pass("a"), |version| {
            version.insert("proof", note);
        });
        host.hear_versions(1, std::slice::from_ref(&version));
        host.settle();
        assert_eq!(host.rows.versions.len(), usize::from(is_taken));
        let refused = host.counts.contains(&Count::Refused("not-allowed"));
        assert_eq!(refused, !is_taken);
        // What the bucket has was taken in before the space was anybody's carry space.
        host.event(Event::ReadBack {
            versions: vec![version.into()],
            bytes: 0,
        });
        host.settle();
        assert_eq!(host.rows.versions.len(), 1);
    }
}

#[test]
fn a_frozen_space_is_served_and_takes_in_its_own_collections_and_deletes_alone() {
    let founder = key(1);
    let mut pen = Pen::new(founder.clone(), &space(&[&founder], &[]));
    let common: Vec<Object> = (0..20)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    let lost = pen.write(&Draft::first("lost", "one"));
    let (later, access) = (
        pen.write(&Draft::first("later", "one")),
        pen.write(&pass("a")),
    );
    let edited = pen.write(&Draft::after(&common[0], Some("two")));
    let deleted = pen.write(&Draft::after(&edited, None));
    for is_initiator in [true, false] {
        let (lower, higher) = nodes();
        let (node, other) = if is_initiator {
            (lower, higher)
        } else {
            (higher, lower)
        };
        let mut frozen = holder(
            node,
            &founder,
            &[&common[..], std::slice::from_ref(&lost)].concat(),
        );
        frozen.restart_on(FROZEN, node, EngineConfig::default());
        let both = [&common[..], &[later.clone(), access.clone()]].concat();
        let both = [&both[..], &[edited.clone(), deleted.clone()]].concat();
        let mut peer = holder(other, &founder, &both);
        for _ in 0..3 {
            // They meet again and again, and come to rest each time.
            frozen.join(1, other);
            peer.join(1, node);
            talk(&mut frozen, &mut peer);
            frozen.event(Event::PeerLeft { peer: PeerId(1) });
            peer.event(Event::PeerLeft { peer: PeerId(1) });
        }
        assert!(
            peer.rows.versions.contains_key(&id_of(&lost)),
            "it is served"
        );
        assert!(frozen.rows.versions.contains_key(&id_of(&access)));
        assert!(!frozen.rows.versions.contains_key(&id_of(&later)));
        assert!(frozen.rows.versions.contains_key(&id_of(&deleted)));
        assert_eq!(frozen.rows.versions[&id_of(&common[0])].body, None);
        assert_eq!(
            frozen.limited("quota_frozen"),
            3,
            "fetched once per connection"
        );

        // Thawed, it gets what it lacks.
        frozen.restart(node, EngineConfig::default());
        frozen.join(1, other);
        peer.join(1, node);
        talk(&mut frozen, &mut peer);
        assert_eq!(frozen.rows, peer.rows);
    }
}

#[test]
fn a_frozen_space_fetches_no_files() {
    let file = stored(1_000, 1);
    for (terms, limit) in [(FROZEN, "quota_frozen"), (system(1 << 20, 0), "not_hosted")] {
        let (mut host, mut pen) = host_on(terms);
        host.take_sent(1);
        host.engine.fetch_wanted_files();
        let version = write(&mut pen, &pass("a"), &[named(&file)]);
        host.hear_versions(1, &[version]);
        run(&mut host);
        assert_eq!(host.acknowledged(1).len(), 1);
        assert!(host.files.kept.is_empty() && host.files.is_quiet());
        assert_eq!(host.limited(limit), 2, "what was wanted before, and since");
    }
}

#[test]
fn what_was_held_before_is_read_back_from_the_bucket_whatever_is_taken_in_now() {
    for terms in [system(0, 0), FROZEN] {
        let (mut host, mut pen) = host_on(terms);
        let versions = [pen.write(&Draft::first("a", "one")), pen.write(&pass("b"))];
        let versions = versions.into_iter().map(Value::Object).collect();
        host.event(Event::ReadBack { versions, bytes: 0 });
        host.settle();
        assert_eq!(host.rows.versions.len(), 2);
    }
}
