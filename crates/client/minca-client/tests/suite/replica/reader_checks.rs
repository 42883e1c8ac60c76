//! Tests of the checks that a host cannot run: rules on encrypted bodies, and writes to an
//! account's own spaces.

use minca_access::history::Verdict;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::space::draft::{Draft, new_record_key};
use minca_client::advanced::storage::local_store::to_stub;
use minca_client::advanced::sync::gatekeeper::Refusal;
use minca_client::advanced::sync::{Event, SyncStatus};
use minca_client::{Grant, OpenedBody, Role, Space, Visibility, Write, access};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::rules::RuleError;
use minca_record::version::{Version, VersionError};

use crate::support::replicas::{
    NOTES, account, account_did, account_id, apply_change, at, connect_and_sync, definition,
    deliver, device, forge, found_space, founder_and_editor, json, sync_pair, write_note,
};

const POLLS: &str = "app.poll";
const VOTES: &str = "app.vote";

/// Returns a reader and a writer of a private space that defines polls and votes.
fn reader_and_writer() -> [Replica; 2] {
    let [mut founder, mut editor] = founder_and_editor(Visibility::Private);
    let polls = r#"{"topics":["title"],"rules":{"fixed":["options"]}}"#;
    let votes = r#"{"topics":["link:about"],"rules":{"onePer":["@author","link:about"]}}"#;
    for (name, fields) in [(POLLS, polls), (VOTES, votes)] {
        let defined = definition(name, json(fields).into_object().unwrap());
        apply_change(&mut founder, access::define_collection(defined));
    }
    sync_pair(&mut founder, &mut editor);
    [founder, editor]
}

/// Returns a replica without keys. In a sync with `peer`, it initiates if `initiates` is set.
fn blind_host(peer: &Replica, initiates: bool) -> Replica {
    let space = Space::with_keys(peer.space().constitution().clone(), []);
    let mut hosts = (100..).map(|seed| device(&space, 9, seed));
    let has_role = |host: &Replica| (host.device().did() < peer.device().did()) == initiates;
    hosts.find(has_role).unwrap()
}

fn poll(edited: Option<&Version>, title: &str, options: u32) -> Write {
    let body = Object::from([("title", Value::from(title)), ("options", options.into())]);
    let key = edited.map(|version| version.key().to_owned());
    Write::new(POLLS, key, Some(body.into()))
}

fn vote() -> Write {
    Write {
        links: vec![json(r#"{"rel":"about","to":"poll"}"#)],
        ..Write::new(VOTES, None, Some(json(r#"{"choice":1}"#)))
    }
}

/// Returns a vote at a key that `onePer` does not derive.
fn second_vote(writer: &Replica) -> Write {
    let key = new_record_key(&account_did(writer), VOTES, &mut SeededRandomness::new(5));
    Write {
        key: Some(key.unwrap()),
        ..vote()
    }
}

fn untagged(draft: Draft) -> Draft {
    draft.without("tags")
}

/// Returns a function that makes a draft the successor of `previous`.
fn after(previous: &Version) -> impl FnOnce(Draft) -> Draft {
    let genesis = previous.genesis().unwrap_or(previous.id());
    let seq = previous.seq() + 1;
    let prev = previous.id();
    move |draft| {
        let draft = draft.set("seq", seq).set("prev", prev.to_string());
        draft.set("genesis", genesis.to_string())
    }
}

fn titles(replica: &Replica) -> Vec<String> {
    let records = replica.records(Some(POLLS)).into_iter();
    let title = |body: OpenedBody| Some(body.as_object()?.get("title")?.as_str()?.to_owned());
    records.filter_map(|record| title(record.body)).collect()
}

fn refusals(events: &[Event], version: &Version) -> Vec<Refusal> {
    let reason = |event: &Event| match event {
        Event::Refused { id, reason, .. } if *id == Some(version.id()) => Some(*reason),
        _ => None,
    };
    events.iter().filter_map(reason).collect()
}

#[test]
fn tags_one_per_and_fixed_are_enforced_on_encrypted_bodies() {
    let [mut reader, mut writer] = reader_and_writer();
    let valid_poll = apply_change(&mut writer, poll(None, "valid", 2));
    let valid_vote = apply_change(&mut writer, vote());
    assert_eq!(valid_vote.links().count(), 0);
    let twice = second_vote(&writer);
    // A decrypted body that resembles ciphertext is still checked.
    let disguised = json(r#"{"title":"x","sealed":"","keyId":""}"#);
    let disguised = Write::new(POLLS, None, Some(disguised));
    let changed = poll(Some(&valid_poll), "changed", 3);
    let invalid = [
        (
            forge(&mut writer, poll(None, "x", 2), untagged),
            RuleError::Tags,
        ),
        (forge(&mut writer, disguised, untagged), RuleError::Tags),
        (forge(&mut writer, twice, |draft| draft), RuleError::OnePer),
        (forge(&mut writer, changed, |draft| draft), RuleError::Fixed),
    ];
    // Tags are checked with the key that encrypted the body, and `onePer` with the first key.
    reader.key_writer().change_key(at(30)).unwrap();
    let events = sync_pair(&mut reader, &mut writer);
    for (version, rule) in invalid {
        assert_eq!(refusals(&events, &version), [Refusal::Rule(rule)]);
        assert!(!reader.store().contains(&version.id()));
    }
    assert_eq!(titles(&reader), ["valid"]);
    assert_eq!(reader.records(Some(VOTES)).len(), 1);
    assert!(reader.record(valid_vote.key()).is_some());
}

#[test]
fn every_sync_ends_level_although_the_host_stores_refused_versions() {
    for host_initiates in [true, false] {
        let [mut reader, mut writer] = reader_and_writer();
        let mut host = blind_host(&reader, host_initiates);
        let twice = second_vote(&writer);
        let invalid = forge(&mut writer, twice.clone(), |draft| draft);
        // Its successor stays pending.
        forge(&mut writer, twice, after(&invalid));
        sync_pair(&mut writer, &mut host);
        let host_did = host.device().did();
        for _ in 0..2 {
            let own = apply_change(&mut reader, vote());
            let events = connect_and_sync(&mut reader, &mut host);
            assert!(!refusals(&events, &invalid).is_empty());
            assert!(
                reader
                    .store()
                    .confirmations()
                    .is_stored_by(&own.id(), &host_did)
            );
            assert_eq!(reader.sync().status(&host_did), SyncStatus::Level);
            // A later hello does not fetch the version again.
            let hello = host.send_hello(reader.device().did());
            let events = deliver(&mut reader, &mut host, [Vec::new(), hello]);
            assert_eq!(refusals(&events, &invalid), []);
            assert_eq!(reader.sync().status(&host_did), SyncStatus::Level);
        }
        assert_eq!(reader.records(Some(VOTES)).len(), 1);
    }
}

#[test]
fn refused_edit_keeps_the_previous_body_and_does_not_stall_its_successor() {
    let [mut reader, mut writer] = reader_and_writer();
    let mut host = blind_host(&reader, false);
    let first = apply_change(&mut writer, poll(None, "first", 2));
    apply_change(&mut writer, poll(Some(&first), "second", 2));
    sync_pair(&mut writer, &mut reader);
    forge(&mut writer, poll(Some(&first), "invalid", 2), untagged);
    sync_pair(&mut writer, &mut host);
    connect_and_sync(&mut reader, &mut host);
    assert_eq!(titles(&reader), ["second"]);

    // The successor is pushed on the connection that delivered the refused version.
    let successor = apply_change(&mut writer, poll(Some(&first), "third", 2));
    sync_pair(&mut writer, &mut host);
    let pushed = host.push(&successor);
    deliver(&mut reader, &mut host, [Vec::new(), pushed]);
    assert_eq!(titles(&reader), ["third"]);
}

#[test]
fn successor_that_arrives_before_a_refused_edit_is_accepted() {
    let [mut reader, mut writer] = reader_and_writer();
    let first = apply_change(&mut writer, poll(None, "first", 2));
    connect_and_sync(&mut reader, &mut writer);
    let invalid = forge(&mut writer, poll(Some(&first), "invalid", 2), untagged);
    let successor = apply_change(&mut writer, poll(Some(&first), "second", 2));
    for version in [&successor, &invalid] {
        let mut payload = Vec::new();
        minca_sync::message::write_push_update(&mut payload, &version.canonical());
        let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
        reader.on_message(writer.device().did(), payload).unwrap();
    }
    assert_eq!(titles(&reader), ["second"]);
    assert!(reader.store().get(&invalid.id()).unwrap().is_stub());
}

#[test]
fn two_invalid_edits_do_not_erase_a_record() {
    let [mut reader, mut writer] = reader_and_writer();
    let first = apply_change(&mut writer, poll(None, "first", 2));
    let second = apply_change(&mut writer, poll(Some(&first), "second", 2));
    sync_pair(&mut writer, &mut reader);
    let stub = forge(&mut writer, poll(Some(&first), "invalid", 2), untagged);
    forge(&mut writer, poll(Some(&first), "invalid", 2), untagged);
    sync_pair(&mut writer, &mut reader);
    assert!(reader.store().contains(&stub.id()));
    assert_eq!(titles(&reader), ["second"]);

    apply_change(&mut reader, poll(Some(&first), "third", 2));
    assert_eq!(titles(&reader), ["third"]);
    assert!(reader.store().get(&second.id()).unwrap().is_stub());
}

#[test]
fn definition_that_does_not_stand_has_no_effect_on_retain() {
    let [mut reader, mut writer] = reader_and_writer();
    let redefined = access::define_collection(definition(POLLS, Object::new()));
    // Without `seen`, its author is not a member.
    let redefined = forge(&mut writer, redefined, |draft| draft.without("seen"));
    sync_pair(&mut writer, &mut reader);
    assert!(reader.store().contains(&redefined.id()));
    assert!(apply_change(&mut reader, poll(None, "first", 2)).retain());
}

#[test]
fn refused_version_is_fetched_again_when_its_definition_is_struck() {
    for host_initiates in [true, false] {
        let [mut reader, mut writer] = founder_and_editor(Visibility::Private);
        let mut host = blind_host(&reader, host_initiates);
        let mut stolen = device(reader.space(), 1, 13);
        let topics = json(r#"{"topics":["title"]}"#).into_object().unwrap();
        apply_change(
            &mut stolen,
            access::define_collection(definition(POLLS, topics)),
        );
        sync_pair(&mut stolen, &mut writer);
        forge(&mut writer, poll(None, "untagged", 2), untagged);
        sync_pair(&mut writer, &mut host);
        connect_and_sync(&mut reader, &mut host);
        assert_eq!(titles(&reader), [""; 0]);

        let revoke = access::revoke(&stolen.device().did(), &account(1).did(), Object::new());
        let revoke = apply_change(&mut reader, revoke);
        let pushed = reader.push(&revoke);
        deliver(&mut reader, &mut host, [pushed, Vec::new()]);
        assert_eq!(titles(&reader), ["untagged"]);
        let status = reader.sync().status(&host.device().did());
        assert_eq!(status, SyncStatus::Level);
    }
}

#[test]
fn versions_stored_before_their_key_arrived_are_judged_again() {
    let [mut reader, mut writer] = reader_and_writer();
    let mut late = device(reader.space(), 3, 13);
    apply_change(&mut reader, access::assign(&account_id(&late), "editor"));
    writer.key_writer().publish_member_key(at(15)).unwrap();
    sync_pair(&mut reader, &mut writer);
    reader.key_writer().change_key(at(16)).unwrap();
    sync_pair(&mut reader, &mut writer);

    let first = apply_change(&mut writer, poll(None, "valid", 2));
    let retained = Write {
        retain: true,
        ..poll(Some(&first), "invalid", 3)
    };
    let invalid = forge(&mut writer, retained, |draft| draft);
    let successor = poll(Some(&first), "successor", 2);
    let successor = forge(&mut writer, successor, after(&invalid));
    // `onePer` is checked only on a first version, so an edit must not make this vote count.
    let twice = second_vote(&writer);
    let invalid_vote = forge(&mut writer, twice.clone(), |draft| draft);
    let edited_vote = forge(&mut writer, twice, after(&invalid_vote));
    sync_pair(&mut writer, &mut late);
    sync_pair(&mut writer, &mut reader);
    assert_eq!(late.records(Some(VOTES))[0].body, OpenedBody::Unreadable);

    late.key_writer().publish_member_key(at(30)).unwrap();
    sync_pair(&mut late, &mut reader);
    reader.key_writer().share_key(at(31)).unwrap();
    sync_pair(&mut late, &mut reader);
    for version in [&invalid, &successor, &invalid_vote, &edited_vote] {
        assert!(late.store().contains(&version.id()));
        let verdict = late.gatekeeper().verdict(version, late.store());
        assert_eq!(verdict, Verdict::Refused);
    }
    assert_eq!(titles(&late), ["valid"]);
    assert_eq!(late.records(None), reader.records(None));

    // An edit extends the last version that other readers have.
    apply_change(&mut late, poll(Some(&first), "repaired", 2));
    sync_pair(&mut late, &mut reader);
    for replica in [&late, &reader] {
        assert_eq!(titles(replica), ["repaired"]);
    }
}

#[test]
fn stub_does_not_count_if_its_grant_depends_on_the_body() {
    let space = found_space(Visibility::Private);
    let mut founder = device(&space, 1, 11);
    let mut writer = device(&space, 2, 12);
    let role = Role::new(
        "polite",
        [Grant::new("/record").only_if("body.text", "please")],
    );
    let randomness = &mut SeededRandomness::new(40);
    let defined = access::define_role(space.id(), &account_did(&founder), &role, randomness);
    apply_change(&mut founder, defined.unwrap());
    apply_change(&mut founder, access::assign(&account_id(&writer), "polite"));
    let first = write_note(&mut founder, "first");
    sync_pair(&mut founder, &mut writer);
    let edit = Write::new(NOTES, Some(first.key().into()), Some("rude".into()));
    let draft = writer.drafter().draft(edit, at(20)).unwrap();
    let whole = Version::from_json(draft.sign(writer.device().key()).into()).unwrap();
    writer.insert_own(to_stub(&whole)).unwrap();
    sync_pair(&mut founder, &mut writer);
    assert!(founder.store().contains(&whole.id()));
    let body = founder.record(first.key()).unwrap().body;
    assert_eq!(body, OpenedBody::Body("first".into()));
}

#[test]
fn only_the_account_itself_writes_in_its_own_spaces() {
    let owner = account(1);
    let spaces = [
        (account_spaces::registry(&owner).unwrap(), true),
        (
            account_spaces::carry_space(&owner, &account(9).did(), 3).unwrap(),
            true,
        ),
        (
            account_spaces::derive(&owner, "minca/contacts", "", "Contacts").unwrap(),
            true,
        ),
        (found_space(Visibility::Private), false),
    ];
    for (space, is_own) in spaces {
        let mut reader = device(&space, 1, 11);
        let mut app = device(&space, 1, 12);
        let mut guest = device(&space, 2, 13);
        let role = Role::new("guest", [Grant::new("/record")]);
        let randomness = &mut SeededRandomness::new(40);
        let defined = access::define_role(space.id(), &owner.did(), &role, randomness);
        apply_change(&mut reader, defined.unwrap());
        apply_change(&mut reader, access::assign(&account_id(&guest), "guest"));
        let first = write_note(&mut reader, "by the account");
        sync_pair(&mut reader, &mut app);
        sync_pair(&mut reader, &mut guest);

        let records_only = [("cmd", Value::from("/record"))];
        let note = owner.note(app.device().did(), [1; 12], at(25), records_only);
        let edit = Write::new(NOTES, Some(first.key().into()), Some("by an app".into()));
        let by_app = forge(&mut app, edit, |draft| draft.set("proof", note));
        let write = Write::new(NOTES, None, Some("by a guest".into()));
        let by_guest = forge(&mut guest, write, |draft| draft);
        for (mut writer, version) in [(app, by_app), (guest, by_guest)] {
            let events = sync_pair(&mut reader, &mut writer);
            let refusal = Refusal::Invalid(VersionError::NotForAccount);
            assert_eq!(refusals(&events, &version).contains(&refusal), is_own);
            let verdict = writer.gatekeeper().verdict(&version, writer.store());
            assert_eq!(verdict == Verdict::Refused, is_own);
        }
        let body = reader.record(first.key()).unwrap().body;
        assert_eq!(body == OpenedBody::Body("by the account".into()), is_own);
    }
}
