//! Restricted ingest policies: carry spaces (08 §10.1).

use crate::support::files::{file_content, named_file, run_ready, write_with_files};
use crate::support::host::Host;
use engine::{EngineConfig, Event, Metric, PeerMessage};
use minca_record::json::{Object, Value};
use minca_record::note::sign_note;
use minca_sync::message::{Hello, Holds, Message, Reconcile, ReconcileReply, RequestId};
use minca_sync::shallow::Depth;
use rows::{IngestMode, IngestPolicy};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

const SYSTEM_ONLY: IngestPolicy = IngestPolicy {
    is_carry_space: true,
    mode: IngestMode::SystemOnly,
};

/// A host with the given ingest policy and the founder connected as peer 1.
fn host_with_policy(policy: IngestPolicy) -> (Host, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let node = key(900).did();
    let mut host = Host::new(node, &space);
    host.restart_with_policy(policy, node, EngineConfig::default());
    host.join(1, founder.did());
    (host, VersionSigner::new(founder, &space))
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

#[test]
fn a_carry_space_holds_and_advertises_only_system_collections() {
    let (mut host, mut signer) = host_with_policy(SYSTEM_ONLY);
    let pass_version = signer.write(&pass("a"));
    let note = signer.write(&Draft::first("b", "one"));
    host.receive_versions(1, &[note, pass_version.clone()]);
    host.settle();
    assert_eq!(host.acknowledged(1), [version_id(&pass_version)]);
    assert_eq!(host.limit_hits("not_hosted"), 1);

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
        host.receive_sync(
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
                PeerMessage::Sync(Message::Reconciled(answer)) => Some(answer.reply),
                _ => None,
            });
        let answers: Vec<ReconcileReply> = answers.collect();
        assert_eq!(
            (answers.len(), answers[0] != ReconcileReply::NotHeld),
            (1, is_held)
        );
    }
}

#[test]
fn repeatedly_offering_excluded_versions_causes_no_backpressure() {
    let (mut host, mut signer) = host_with_policy(SYSTEM_ONLY);
    host.take_sent(1);
    let notes: Vec<Object> = (0..100)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    // The first delivery caches their ids.
    host.receive_versions(1, &notes);
    let before = host.engine.memory();
    for _ in 0..500 {
        host.receive_versions(1, &notes);
    }
    assert_eq!(
        host.handled_bytes, 501,
        "each message is handled immediately"
    );
    assert!(host.lanes.is_empty(), "nothing is validated");
    assert_eq!(host.engine.memory(), before);
    assert!(host.take_sent(1).is_empty() && host.rows.versions.is_empty());
}

#[test]
fn in_a_carry_space_a_note_must_speak_for_the_account() {
    let account = key(1);
    let space = space(&[&account], &[]);
    // Anyone with an invite can attach a space, which must not affect its other subscribers.
    let also_ordinary = IngestPolicy {
        is_carry_space: true,
        mode: IngestMode::All,
    };
    for (command, policy, is_stored) in [
        ("/", SYSTEM_ONLY, true),
        ("/record", SYSTEM_ONLY, false),
        ("/record", also_ordinary, true),
        ("/record", IngestPolicy::default(), true),
    ] {
        let device = key(2);
        let node = key(900).did();
        let mut host = Host::new(node, &space);
        host.restart_with_policy(policy, node, EngineConfig::default());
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
        let version = VersionSigner::new(device, &space).write_with(&pass("a"), |version| {
            version.insert("proof", note);
        });

        host.receive_versions(1, std::slice::from_ref(&version));
        host.settle();
        assert_eq!(host.rows.versions.len(), usize::from(is_stored));
        let refused = host.metrics.contains(&Metric::Refused("not-allowed"));
        assert_eq!(refused, !is_stored);

        // A restore skips this check: the version was accepted before the space became a carry
        // space.
        host.event(Event::Restore {
            versions: vec![version.into()],
            bytes: 0,
        });
        host.settle();
        assert_eq!(host.rows.versions.len(), 1);
    }
}

#[test]
fn a_carry_space_fetches_no_files() {
    let file = file_content(1_000, 1);
    let (mut host, mut signer) = host_with_policy(SYSTEM_ONLY);
    host.take_sent(1);
    host.event(Event::RescanFiles);
    let version = write_with_files(&mut signer, &pass("a"), &[named_file(&file)]);
    host.receive_versions(1, &[version]);
    run_ready(&mut host);
    assert_eq!(host.acknowledged(1).len(), 1);
    assert!(host.files.stored.is_empty() && host.files.is_idle());
    assert_eq!(
        host.limit_hits("not_hosted"),
        2,
        "once for pending files, once for the new one"
    );
}

#[test]
fn a_restore_ignores_the_ingest_policy() {
    let (mut host, mut signer) = host_with_policy(SYSTEM_ONLY);
    let versions = [
        signer.write(&Draft::first("a", "one")),
        signer.write(&pass("b")),
    ];
    let versions = versions.into_iter().map(Value::Object).collect();
    host.event(Event::Restore { versions, bytes: 0 });
    host.settle();
    assert_eq!(host.rows.versions.len(), 2);
}
