//! Syncing by shallow sets (05 §5.1).

use engine::{EngineConfig, PeerMessage};
use minca_record::json::Object;
use minca_sync::message::{Message, Reconcile, RequestId};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, to_stub, version_id};
use testkit::sync_client::CopyKind;

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_signer;

/// A host whose records have four versions each. Also returns the current versions.
fn edited_records(count: usize) -> (Host, VersionSigner, Vec<Object>) {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let first = |n| signer.write(&Draft::first(&format!("r{n}"), "one"));
    let mut current: Vec<Object> = (0..count).map(first).collect();
    host.receive_versions(1, &current);
    for _ in 0..3 {
        edit(&mut host, &mut signer, &mut current);
        host.settle();
    }
    (host, signer, current)
}

fn edit(host: &mut Host, signer: &mut VersionSigner, records: &mut [Object]) {
    for record in &mut *records {
        *record = signer.write(&Draft::after(record, Some("edited")));
    }
    host.receive_versions(1, records);
}

/// Like an agent, the client first syncs `sys.*` only, then asks for shallow sets.
fn agent(host: &mut Host, peer: u64, initiates: bool) -> Client {
    let mut client = Client::connect(host, peer, initiates);
    client.set_copy(CopyKind::Partial, &[]);
    client.run(host, 100);
    client.set_copy(CopyKind::Shallow, &[]);
    client
}

#[test]
fn a_shallow_client_gets_first_and_current_versions_until_it_asks_for_all() {
    for initiates in [true, false] {
        let (mut host, _, current) = edited_records(30);
        let mut client = agent(&mut host, 2, initiates);
        client.run(&mut host, 2_000);
        assert!(client.is_synced() && current.iter().all(|version| client.has(version)));
        let reads = host.reads;
        client.run(&mut host, 100_000);
        assert_eq!(
            (client.counters().versions_received, host.reads),
            (60, reads)
        );

        client.set_copy(CopyKind::Full, &[]);
        client.run(&mut host, 2_000);
        assert_eq!(
            (client.counters().versions_received, client.is_synced()),
            (120, true)
        );
    }
}

#[test]
fn a_shallow_request_that_precedes_its_hello_is_reversed_with_shallow_sets() {
    let (mut host, _, _) = edited_records(3);
    agent(&mut host, 2, true);
    let request = Reconcile {
        id: RequestId::from(1_000),
        collection: Some("app.note".into()),
        // Only the protocol's version, which makes it no first download.
        message: Some(vec![0x61]),
        depth: Depth::Shallow,
    };
    host.receive_sync(2, Message::Reconcile(request));
    while host.step() {}

    let depths: Vec<Depth> = host
        .take_sent(2)
        .into_iter()
        .filter_map(|message| match message {
            PeerMessage::Sync(Message::Reconcile(reversed)) => Some(reversed.depth),
            _ => None,
        })
        .collect();
    assert_eq!(depths, [Depth::Shallow]);
}

#[test]
fn offline_edits_of_a_shallow_client_are_stored_with_their_stubs() {
    for initiates in [true, false] {
        let (mut host, mut signer, current) = edited_records(3);
        let mut client = agent(&mut host, 2, initiates);
        let edit = signer.write(&Draft::after(&current[0], Some("two")));
        client.write_offline(&to_stub(&edit));
        client.write_offline(&signer.write(&Draft::after(&edit, None)));
        client.run(&mut host, 2_000);
        assert_eq!((host.rows.versions.len(), client.is_synced()), (14, true));
    }
}

#[test]
fn an_interrupted_upload_of_a_shallow_clients_edits_resumes() {
    for (initiates, may_discard) in [(false, false), (true, true), (true, false)] {
        let (mut host, mut signer, mut edits) = edited_records(1);
        for index in 0..3 {
            edits.push(signer.write(&Draft::after(&edits[index], Some("offline"))));
        }
        // The host restarts before it has fetched the first of the three edits.
        host.receive_versions(1, &edits[2..]);
        host.settle();
        host.options.expects_discards = may_discard;
        host.restart(host.node, EngineConfig::default());
        assert_eq!(host.rows.waiting.len(), 2);
        let mut client = agent(&mut host, 2, initiates);
        for edit in &edits[1..] {
            client.write_offline(edit);
        }
        client.run(&mut host, 2_000);
        let case = format!("device initiates: {initiates}, may discard: {may_discard}");
        assert_eq!(host.rows.versions.len(), 7, "{case}");
    }
}

#[test]
fn a_stub_enters_the_set_with_its_body_even_if_the_commit_seemed_to_fail() {
    for (initiates, failing_commits) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let (mut host, mut signer, current) = edited_records(3);
        let edit = signer.write(&Draft::after(&current[0], Some("two")));
        host.receive_versions(1, &[to_stub(&edit)]);
        let mut client = agent(&mut host, 2, initiates);
        client.run(&mut host, 2_000);
        assert_eq!(client.counters().versions_received, 5);

        (host.failing_commits, host.persist_on_failure) = (failing_commits, true);
        client.write_offline(&edit);
        client.run(&mut host, 120_000);
        assert!(host.rows.versions[&version_id(&edit)].is_whole());
        assert_eq!(
            (client.counters().versions_uploaded, client.is_synced()),
            (1, true)
        );
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn shallow_clients_converge_while_bodies_are_dropped() {
    for seed in 0..8 {
        let (mut host, mut signer, mut current) = edited_records(60);
        let mut clients = [agent(&mut host, 2, true), agent(&mut host, 3, false)];
        for client in &mut clients {
            current[..40]
                .iter()
                .for_each(|version| client.store(version));
        }

        host.shuffle(seed);
        (host.fail_one_in, host.persist_on_failure) = ((seed % 2 == 1).then_some(10), true);
        for records in current.chunks_mut(3) {
            edit(&mut host, &mut signer, records);
            for _ in 0..5 {
                clients.iter_mut().for_each(|client| client.step(&mut host));
                host.step();
            }
        }

        host.fail_one_in = None;
        for _ in 0..4_000 {
            clients
                .iter_mut()
                .for_each(|client| client.run(&mut host, 10));
        }

        for client in &mut clients {
            assert!(
                current.iter().all(|version| client.has(version)),
                "seed {seed}"
            );

            // The sums match: one hello confirms it, without a session.
            let received = client.counters().messages_received;
            client.set_copy(CopyKind::Shallow, &[]);
            client.run(&mut host, 100);
            assert!(client.is_synced(), "seed {seed}");
            assert_eq!(
                client.counters().messages_received,
                received + 1,
                "seed {seed}"
            );
        }
    }
}
