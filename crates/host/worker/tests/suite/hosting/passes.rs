//! Passes that devices write, delete or forge, and the closing of a carry space.

use link::{ConnectionId, ReadPolicy, ToFront};
use minca_access::record_keys;
use minca_hosting::constants::{CARRY_CLOSED, PASSES};
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};
use minca_sync::close::Close;

use super::fixture::{Account, Fixture, new_record, seal};
use testkit::signer::{Draft, VersionSigner, key, note, private_space, space, version_id};
use testkit::{accounts, eventually};

#[tokio::test]
async fn a_space_is_served_while_its_pass_exists() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let mut signer = VersionSigner::new(key(1), &club);
    let pass = fixture.host_space(&mut account, &club).await;

    let front = &mut fixture.host.front;
    front.join(2, club.id(), key(1).did()).await;
    front.push(2, &new_record(&mut signer, "a")).await;
    front.next_stored(2).await;
    let deletion = account.signer.write(&Draft::after(&pass, None));
    fixture.write(3, &account, &deletion).await;
    assert_eq!(
        fixture.host.front.next_code(2).await,
        Close::NotAReader.code()
    );
    assert!(!fixture.is_hosted(&club).await);

    // A new pass brings the space back with its data.
    let record_key = pass_key(&club.id());
    let location = (&account.space_key, account.carry.id(), &*record_key);
    let draft = Draft::after(&deletion, Some(""));
    let renewed = seal(
        &mut account.signer,
        &draft,
        location,
        pass_body(&club, None),
        |_| {},
    );
    fixture.write(4, &account, &renewed).await;
    let opened = fixture.store.open_space(&club.id()).await.unwrap().unwrap();
    assert_eq!(opened.sums.len(), 1);
    assert_eq!(
        (fixture.passes_read("valid"), fixture.passes_read("removed")),
        (2, 1)
    );
}

#[tokio::test]
async fn a_pending_pass_is_applied_after_a_restart() {
    let fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    fixture.attach(&account).await;
    let folder = fixture.stop().await;
    let mut fixture = Fixture::start_in(folder, false).await;
    let pass = account.pass(&club, None);
    fixture.write(1, &account, &pass).await;
    assert!(!fixture.is_hosted(&club).await);
    let folder = fixture.stop().await;

    let fixture = Fixture::start_in(folder, true).await;
    fixture.wait_until_hosted(&club, true).await;
}

#[tokio::test]
async fn a_forged_pass_disconnects_no_peer() {
    let mut fixture = Fixture::start().await;
    let mut member = Account::new(1);
    let mut stranger = Account::new(2);
    let club_key = SpaceKey::new([7; 32]);
    let club = accounts::private_space(&[member.did(), key(3).did()], &club_key);
    for account in [&member, &stranger] {
        fixture.attach(account).await;
    }
    let pass = member.pass(&club, Some(&club_key));
    fixture.write(1, &member, &pass).await;
    fixture.wait_until_hosted(&club, true).await;
    let read_key = *club.read_key().unwrap();
    let front = &mut fixture.host.front;
    front
        .admit_with_key(2, club.id(), member.did(), read_key)
        .await;
    let connection = ConnectionId(2);
    assert_eq!(front.next(2).await, ToFront::Admitted { connection });

    // One pass with a wrong read key, and one with an invalid body.
    let later = stranger.pass(&club, Some(&SpaceKey::new([8; 32])));
    fixture.write(3, &stranger, &later).await;
    let broken = stranger.record(&pass_key(&club.id()), Object::new());
    fixture.write(4, &stranger, &broken).await;
    let policy = fixture
        .store
        .read_policy(&club.id())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(policy.read_key, Some(read_key));
    let mut signer = VersionSigner::new(key(1), &club);
    let version = new_record(&mut signer, "a");
    fixture.host.front.push(2, &version).await;
    let stored = fixture.host.front.next_stored(2).await;
    assert_eq!(
        stored,
        [version_id(&version)],
        "the peer is still connected and served"
    );
}

#[tokio::test]
async fn every_form_of_pass_admits_readers_on_the_constitutions_key() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    fixture.attach(&account).await;
    let wrong_key = SpaceKey::new([8; 32]);
    for (n, format, space_key) in [(2, 1u32, Some(&wrong_key)), (3, 1, None), (4, 2, None)] {
        let club = accounts::private_space(&[key(n).did()], &SpaceKey::new([7; 32]));
        let mut body = pass_body(&club, space_key);
        body.insert("v", format);
        let pass = account.record(&pass_key(&club.id()), body);
        fixture.write(n, &account, &pass).await;
        let read_key = *club.read_key().unwrap();
        assert_eq!(
            fixture.host.front.read_policy(100 + n, club.id()).await,
            ReadPolicy::Private { read_key }
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_space_is_served_as_soon_as_its_pass_is_acknowledged() {
    let mut fixture = Fixture::start().await;
    for n in 1..=100 {
        let mut account = Account::new(n);
        let club = space(&[&account.key], &[]);
        let n = u64::from(n);
        fixture.attach(&account).await;
        let pass = account.pass(&club, None);
        fixture.write(n, &account, &pass).await;
        assert_eq!(
            fixture.host.front.read_policy(1_000 + n, club.id()).await,
            ReadPolicy::Public
        );
    }
}

#[tokio::test]
async fn a_carry_space_does_not_open_until_its_pending_passes_are_applied() {
    let mut fixture = Fixture::start_in(tempfile::tempdir().unwrap(), false).await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    fixture.attach(&account).await;
    let pass = account.pass(&club, None);
    fixture.write(1, &account, &pass).await;
    fixture.fail_at("INSERT ON passes").await;

    let mut fixture = Fixture::start_in(fixture.stop().await, true).await;
    let carry = account.carry.id();
    let read_key = *account.carry.read_key().unwrap();
    let front = &mut fixture.host.front;
    front
        .admit_with_key(2, carry, account.did(), read_key)
        .await;
    let connection = ConnectionId(2);
    let code = Close::CouldNotOpen.code();
    assert_eq!(front.next(2).await, ToFront::Refused { connection, code });
    let opens = &fixture.host.metrics.space_opens;
    assert!(opens.with_label_values(&["error"]).get() > 0);
    fixture.clear_fault().await;
    fixture.push(3, &account, &pass).await;
    assert!(fixture.is_hosted(&club).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_unreadable_pass_keeps_its_space_hosted_and_adds_none() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let choir = space(&[&key(2)], &[]);
    let mut pass = fixture.host_space(&mut account, &club).await;
    let record_key = pass_key(&club.id());
    let known = account.space_key.clone();
    let unknown = SpaceKey::new([9; 32]);
    let future = |space| {
        let mut body = pass_body(space, None);
        body.insert("v", 3u32);
        body
    };
    for (connection, seal_key, body) in [
        (2, &known, future(&club)),
        (3, &known, Object::new()),
        (4, &known, pass_body(&choir, None)),
        (5, &unknown, pass_body(&club, None)),
    ] {
        let location = (seal_key, account.carry.id(), &*record_key);
        pass = seal(
            &mut account.signer,
            &Draft::after(&pass, Some("")),
            location,
            body,
            |_| {},
        );
        fixture.write(connection, &account, &pass).await;
        assert!(fixture.is_hosted(&club).await, "case {connection}");
    }
    let new = account.record(&pass_key(&choir.id()), future(&choir));
    fixture.write(6, &account, &new).await;
    assert!(!fixture.is_hosted(&choir).await);
    assert_eq!(fixture.passes_read("unreadable"), 5);

    fixture.subscribe(&account, None, u32::MAX.into()).await;
    fixture.attach(&account).await;
    fixture.wait_until_hosted(&club, true).await;
    let deletion = account.signer.write(&Draft::after(&pass, None));
    fixture.write(7, &account, &deletion).await;
    assert!(!fixture.is_hosted(&club).await);
}

#[tokio::test]
async fn another_members_record_is_not_a_pass_of_the_account() {
    let mut fixture = Fixture::start().await;
    // The host finds a space by a pass's record key once the space has lost a pass.
    let mut owner = Account::new(3);
    let club = space(&[&key(3)], &[]);
    let pass = fixture.host_space(&mut owner, &club).await;
    let deletion = owner.signer.write(&Draft::after(&pass, None));
    fixture.write(2, &owner, &deletion).await;

    // A member attaches a shared space in its founder's name, and writes in it.
    let founder = Account::new(1);
    let read_key = founder.space_key.read_key().did();
    let shared = private_space(&[&founder.key], &[&key(2)], &read_key);
    let mut shared = shared.object().clone();
    shared.insert("encryptionKeyId", founder.space_key.key_id());
    shared.insert("id", ContentId::of(&shared.canonical()).to_string());
    let carry = Constitution::check(shared.into()).unwrap();
    let mut impostor = Account {
        signer: VersionSigner::new(key(2), &carry),
        carry,
        ..founder
    };
    fixture.attach(&impostor).await;
    let forged = impostor.pass(&club, None);
    fixture.write(3, &impostor, &forged).await;
    let usage = fixture.store.usage(&impostor.carry.id()).await.unwrap();
    assert_eq!(usage.passed, []);
    assert_eq!(fixture.passes_read("removed"), 2);
}

/// A pass for `space` that an app writes in the account's carry space, under a note for records
/// only. `number` selects the app's key.
fn pass_by_app(
    number: u64,
    account: &Account,
    space: &Constitution,
    prev: Option<&Object>,
) -> Object {
    let app = key(number);
    let note = note(&account.key, &app.did(), "/record/write");
    let mut signer = VersionSigner::new(app, &account.carry);
    let draft = Draft {
        collection: PASSES,
        prev,
        ..Draft::first("", "")
    };
    let record_key = pass_key(&space.id());
    let location = (&account.space_key, account.carry.id(), &*record_key);
    let body = pass_body(space, None);
    seal(&mut signer, &draft, location, body, |version| {
        version.insert("proof", note);
    })
}

/// An account whose carry space is also hosted as an ordinary space, so that apps can write in it.
async fn account_with_ordinary_carry_space(fixture: &Fixture) -> Account {
    let account = Account::new(1);
    let read_key = account.carry.read_key().copied();
    let host = &fixture.host;
    host.host_space_with_key(&account.carry, read_key).await;
    account
}

#[tokio::test]
async fn a_carry_space_refuses_a_version_under_a_narrow_note() {
    let mut fixture = Fixture::start().await;
    let account = Account::new(1);
    fixture.attach(&account).await;
    let forged = pass_by_app(5, &account, &space(&[&key(3)], &[]), None);
    fixture.push(1, &account, &forged).await;

    let verifications = &fixture.host.metrics.verifications;
    let count = |result| verifications.with_label_values(&[result]).get();
    eventually!(count("valid") + count("invalid") > 0);
    assert_eq!((count("valid"), count("invalid")), (0, 1));
}

#[tokio::test]
async fn an_app_with_a_narrow_note_cannot_add_a_pass() {
    let mut fixture = Fixture::start().await;
    // The host finds a space by a pass's record key once the space has lost a pass.
    let mut owner = Account::new(3);
    let club = space(&[&key(3)], &[]);
    let pass = fixture.host_space(&mut owner, &club).await;
    let deletion = owner.signer.write(&Draft::after(&pass, None));
    fixture.write(2, &owner, &deletion).await;

    let account = account_with_ordinary_carry_space(&fixture).await;
    fixture.attach(&account).await;
    let forged = pass_by_app(5, &account, &club, None);
    fixture.write(3, &account, &forged).await;
    let usage = fixture.store.usage(&account.carry.id()).await.unwrap();
    assert_eq!(usage.passed, []);
    assert!(!fixture.is_hosted(&club).await);
}

#[tokio::test]
async fn a_pass_that_an_app_overwrote_counts_until_the_account_deletes_it() {
    let mut fixture = Fixture::start().await;
    let mut account = account_with_ordinary_carry_space(&fixture).await;
    let club = space(&[&key(1)], &[]);
    let pass = fixture.host_space(&mut account, &club).await;
    let first = pass_by_app(5, &account, &club, Some(&pass));
    fixture.write(2, &account, &first).await;
    assert!(fixture.is_hosted(&club).await);

    // As after a restore, the pass has no row, and only the stored versions show that it existed.
    fixture.subscribe(&account, None, u32::MAX.into()).await;
    assert!(!fixture.is_hosted(&club).await);
    fixture.attach(&account).await;
    fixture.wait_until_hosted(&club, true).await;

    let deletion = account.signer.write(&Draft::after(&first, None));
    fixture.write(3, &account, &deletion).await;
    assert!(!fixture.is_hosted(&club).await);
    let revival = pass_by_app(6, &account, &club, Some(&deletion));
    fixture.write(4, &account, &revival).await;
    assert!(!fixture.is_hosted(&club).await);
}

#[tokio::test]
async fn closing_a_carry_space_detaches_it_and_its_spaces() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    fixture.host_space(&mut account, &club).await;
    fixture.host.front.join(2, club.id(), key(1).did()).await;

    let body = Object::from([("v", Value::from(1u32)), ("closed", true.into())]);
    let closed = account.record(CARRY_CLOSED, body);
    fixture.write(3, &account, &closed).await;
    assert_eq!(
        fixture.host.front.next_code(2).await,
        Close::NotAReader.code()
    );
    fixture.wait_until_hosted(&account.carry, false).await;
    let id = SubscriptionId::Account(account.did());
    let subscription = fixture.store.subscription(&id).await.unwrap().unwrap();
    assert!(subscription.lifecycle.left_at.is_some());
    assert!(subscription.carry.is_some(), "the spaces must be retained");
}

#[tokio::test]
async fn a_revoked_device_has_its_passes_withdrawn() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let choir = space(&[&key(1), &key(2)], &[]);
    fixture.attach(&account).await;
    let own = account.pass(&choir, None);
    fixture.write(1, &account, &own).await;
    let device = key(5);
    let mut signer = VersionSigner::new(device.clone(), &account.carry);
    let note = note(&account.key, &device.did(), "/");
    let draft = Draft {
        collection: PASSES,
        ..Draft::first("", "")
    };
    let record_key = pass_key(&club.id());
    let location = (&account.space_key, account.carry.id(), &*record_key);
    let pass = seal(
        &mut signer,
        &draft,
        location,
        pass_body(&club, None),
        |version| {
            version.insert("proof", note);
        },
    );
    fixture.write(2, &account, &pass).await;
    fixture.wait_until_hosted(&club, true).await;

    let stolen = device.did().to_string();
    let record = record_keys::revoke(&stolen.as_str().into(), &account.did());
    let body = Object::from([("key", stolen)]);
    let revoke = account.signer.change("sys.revoke", &record, body, &[]);
    fixture.write(3, &account, &revoke).await;
    fixture.wait_until_hosted(&club, false).await;
    assert!(
        fixture.is_hosted(&choir).await,
        "the account's own pass still stands"
    );
}
