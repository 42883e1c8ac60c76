//! Passes that devices write, delete, make up and close.

use std::time::Duration;

use hosting::names::{CARRY_CLOSED, PASSES};
use hosting::pass::{pass_body, pass_key};
use hosting::subscription::SubscriptionId;
use link::{ConnectionId, DoorAnswer, ToFront};
use minca_access::keys;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};
use minca_sync::close::Close;
use store::{Store, Subscriptions};
use tokio::time::timeout;
use worker::WorkerConfig;

use super::carrier::{Account, Carrier, HANGS, config, seal, words};
use testkit::accounts;
use testkit::pen::{Draft, Pen, id_of, key, note, space};

#[tokio::test]
async fn a_space_is_served_from_when_its_pass_is_written_until_that_is_deleted() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let mut pen = Pen::new(key(1), &club);
    let pass = carrier.have_carried(&mut account, &club).await;

    let front = &mut carrier.host.front;
    front.join(2, club.id(), key(1).did()).await;
    front.push(2, &words(&mut pen, "a")).await;
    front.next_stored(2).await;
    let gone = account.pen.write(&Draft::after(&pass, None));
    carrier.write(3, &account, &gone).await;
    assert_eq!(
        carrier.host.front.next_code(2).await,
        Close::NotAReader.code()
    );
    assert!(!carrier.is_held(&club).await);

    // Asked for again it is as it was.
    let at = pass_key(&club.id());
    let place = (&account.space_key, account.carry.id(), &*at);
    let draft = Draft::after(&gone, Some(""));
    let again = seal(
        &mut account.pen,
        &draft,
        place,
        pass_body(&club, None),
        |_| {},
    );
    carrier.write(4, &account, &again).await;
    carrier.until_held(&club, true).await;
    let opened = carrier.store.open(&club.id()).await.unwrap().unwrap();
    assert_eq!(opened.sums.len(), 1);
    assert_eq!((carrier.read("counts"), carrier.read("none")), (2, 1));
}

#[tokio::test]
async fn a_pass_that_nobody_read_before_a_crash_is_read_at_the_next_start() {
    let carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    carrier.attach(&account).await;
    let folder = carrier.stop().await;
    let mut carrier = Carrier::start_in(folder, None).await;
    let pass = account.pass(&club, None);
    carrier.write(1, &account, &pass).await;
    assert!(!carrier.is_held(&club).await);
    let folder = carrier.stop().await;

    let carrier = Carrier::start_in(folder, Some(false)).await;
    carrier.until_held(&club, true).await;
}

#[tokio::test]
async fn a_made_up_pass_disconnects_nobody() {
    let mut carrier = Carrier::start().await;
    let (mut member, mut stranger) = (Account::new(1), Account::new(2));
    let club_key = SpaceKey::new([7; 32]);
    let club = accounts::private_space(&[member.did(), key(3).did()], &club_key);
    for account in [&member, &stranger] {
        carrier.attach(account).await;
    }
    let pass = member.pass(&club, Some(&club_key));
    carrier.write(1, &member, &pass).await;
    carrier.until_held(&club, true).await;
    let read_key = *club.read_key().unwrap();
    let front = &mut carrier.host.front;
    front.admit_on(2, club.id(), member.did(), read_key).await;
    let connection = ConnectionId(2);
    assert_eq!(front.next(2).await, ToFront::Admitted { connection });

    // With a read key that was never the space's, and for a space that only looks like it.
    let later = stranger.pass(&club, Some(&SpaceKey::new([8; 32])));
    carrier.write(3, &stranger, &later).await;
    let broken = stranger.record(&pass_key(&club.id()), Object::new());
    carrier.write(4, &stranger, &broken).await;
    while carrier.read("counts") + carrier.read("none") < 3 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let door = carrier.store.door(&club.id()).await.unwrap().unwrap();
    assert_eq!(door.read_key, Some(read_key));
    let mut pen = Pen::new(key(1), &club);
    let version = words(&mut pen, "a");
    carrier.host.front.push(2, &version).await;
    let stored = carrier.host.front.next_stored(2).await;
    assert_eq!(stored, [id_of(&version)], "still in, and served");
}

#[tokio::test]
async fn who_passes_a_space_first_with_a_made_up_key_keeps_nobody_out() {
    let config = WorkerConfig {
        idle_close: Duration::from_millis(50),
        ..config()
    };
    let folder = tempfile::tempdir().unwrap();
    let mut carrier = Carrier::start_with(folder, config, Some(false)).await;
    let (member, mut stranger) = (Account::new(1), Account::new(2));
    let club = accounts::private_space(&[member.did(), key(3).did()], &SpaceKey::new([7; 32]));
    carrier.attach(&stranger).await;
    let made_up = SpaceKey::new([8; 32]);
    let pass = stranger.pass(&club, Some(&made_up));
    carrier.write(1, &stranger, &pass).await;
    carrier.until_held(&club, true).await;

    // A version that members wrote once, so that there is a history.
    let old = words(&mut Pen::new(key(1), &club), "old");
    let door = carrier.store.door(&club.id()).await.unwrap().unwrap();
    let wrong = door.read_key.unwrap();
    let front = &mut carrier.host.front;
    front.admit_on(2, club.id(), stranger.did(), wrong).await;
    let connection = ConnectionId(2);
    assert_eq!(front.next(2).await, ToFront::Admitted { connection });
    front.push(2, &old).await;
    assert_eq!(front.next_stored(2).await, [id_of(&old)]);
    front.gone(2).await;

    let right = *club.read_key().unwrap();
    assert_ne!(wrong, right);
    let wait = async {
        for ask in 100.. {
            if carrier.host.front.door(ask, club.id()).await
                == (DoorAnswer::Private { read_key: right })
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(HANGS, wait).await.expect("the history is asked");
    let front = &mut carrier.host.front;
    front.admit_on(3, club.id(), member.did(), right).await;
    let connection = ConnectionId(3);
    assert_eq!(front.next(3).await, ToFront::Admitted { connection });
}

#[tokio::test]
async fn closing_a_carry_space_detaches_it_and_all_it_asked_for() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    carrier.have_carried(&mut account, &club).await;
    carrier.host.front.join(2, club.id(), key(1).did()).await;

    let body = Object::from([("v", Value::from(1u32)), ("closed", true.into())]);
    let closed = account.record(CARRY_CLOSED, body);
    carrier.write(3, &account, &closed).await;
    assert_eq!(
        carrier.host.front.next_code(2).await,
        Close::NotAReader.code()
    );
    carrier.until_held(&account.carry, false).await;
    let id = SubscriptionId::Account(account.did());
    let subscription = carrier.store.subscription(&id).await.unwrap().unwrap();
    assert_eq!(subscription.carry, None, "and the subscription stays");
}

#[tokio::test]
async fn a_revoked_device_has_its_passes_withdrawn() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let (club, choir) = (space(&[&key(1)], &[]), space(&[&key(1), &key(2)], &[]));
    carrier.attach(&account).await;
    let own = account.pass(&choir, None);
    carrier.write(1, &account, &own).await;
    let device = key(5);
    let mut pen = Pen::new(device.clone(), &account.carry);
    let note = note(&account.key, &device.did(), "/");
    let draft = Draft {
        collection: PASSES,
        ..Draft::first("", "")
    };
    let at = pass_key(&club.id());
    let place = (&account.space_key, account.carry.id(), &*at);
    let pass = seal(&mut pen, &draft, place, pass_body(&club, None), |version| {
        version.insert("proof", note);
    });
    carrier.write(2, &account, &pass).await;
    carrier.until_held(&club, true).await;

    let stolen = device.did().to_string();
    let record = keys::revoke(&stolen.as_str().into(), &account.did());
    let body = Object::from([("key", stolen)]);
    let revoke = account.pen.change("sys.revoke", &record, body, &[]);
    carrier.write(3, &account, &revoke).await;
    carrier.until_held(&club, false).await;
    assert!(carrier.is_held(&choir).await, "the account's own stands");
}
