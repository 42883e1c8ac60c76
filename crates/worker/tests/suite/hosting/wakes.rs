//! Accounts are told of new records that their wakes ask for.

use std::time::Duration;

use hosting::names::WAKES;
use hosting::pass::pass_key;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::wake::{MAX_TOLD_AN_HOUR, Wake};
use minca_record::constitution::Constitution;
use minca_record::json::{Object, Value};
use sqlx::ConnectOptions;
use sqlx::sqlite::SqliteConnectOptions;
use store::{
    AskedSpace, ChangedPass, LostSpace, NewSpace, Reasons, Store, Subscriptions, Told, Wakes,
};
use tokio::time::timeout;

use super::carrier::{Account, Carrier, HANGS};
use crate::support::{open, take_lease};
use testkit::pen::{Draft, Pen, id_of, key, space};

/// Where the account's wake is.
const AT: &str = "wake:a";

/// What others write in `app.note`, in every space.
fn wake() -> Object {
    Object::from([
        ("v", Value::from(1u32)),
        ("collection", "app.note".into()),
        ("spaces", "all".into()),
        ("others", true.into()),
        ("paused", false.into()),
        ("since", "2026-01-01T00:00:00.000Z".into()),
    ])
}

/// A time as versions have it, so long before now.
async fn ago(before: &str) -> String {
    let memory = SqliteConnectOptions::new().in_memory(true);
    let mut memory = memory.connect().await.unwrap();
    let time = sqlx::query_scalar("SELECT strftime('%Y-%m-%dT%H:%M:%fZ', 'now', ?1)");
    time.bind(before).fetch_one(&mut memory).await.unwrap()
}

/// A version that was written just now.
async fn written(pen: &mut Pen, draft: &Draft<'_>) -> Object {
    written_at(pen, draft, &ago("0 hours").await)
}

fn written_at(pen: &mut Pen, draft: &Draft<'_>, at: &str) -> Object {
    pen.write_with(draft, |version| {
        version.insert("createdAt", at);
    })
}

fn club() -> Constitution {
    space(&[&key(1), &key(2)], &[])
}

fn row(space: &Constitution) -> NewSpace {
    NewSpace {
        space: space.id(),
        constitution: space.canonical(),
        read_key: space.read_key().copied(),
    }
}

impl Carrier {
    fn wakes(&self, result: &str) -> u64 {
        let wakes = &self.host.metrics.wakes;
        wakes.with_label_values(&[result]).get()
    }

    async fn until_told(&self, count: u64) {
        let wait = async {
            while self.wakes("told") < count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(HANGS, wait).await.expect("it is told");
    }

    /// Has the club carried for the account, and its wake heeded.
    async fn have_woken(&mut self, account: &mut Account) {
        self.have_carried(account, &club()).await;
        let wake = account.record_in(WAKES, AT, wake());
        self.write(2, account, &wake).await;
        self.until_heeded().await;
    }

    async fn until_heeded(&self) {
        let wait = async {
            while self.read("wake") == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(HANGS, wait).await.expect("it is heeded");
    }

    /// Whether the account was told of a version. From then on it counts as told.
    async fn was_told(&self, account: &Account, version: &Object) -> bool {
        let told = Told {
            carry_space: account.carry.id(),
            version: id_of(version),
            key: AT.to_owned(),
        };
        let is_new = self.store.remember_told(&[told], 0, 1).await.unwrap();
        is_new == [false]
    }
}

#[tokio::test]
async fn an_account_is_told_of_new_records_that_others_began_and_of_nothing_else() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    carrier.have_woken(&mut account).await;
    let (mut own, mut other) = (Pen::new(key(1), &club()), Pen::new(key(2), &club()));
    let first = written(&mut other, &Draft::first("first", "words")).await;
    let elsewhere = Draft {
        collection: "app.photo",
        ..Draft::first("photo", "of words")
    };
    let old = Draft::first("old", "words");
    let others = [
        written(&mut other, &Draft::after(&first, Some("edited"))).await,
        written(&mut other, &elsewhere).await,
        written_at(&mut other, &old, &ago("-25 hours").await),
        written(&mut own, &Draft::first("own", "words")).await,
    ];
    let last = written(&mut other, &Draft::first("last", "words")).await;

    let front = &mut carrier.host.front;
    front.join(3, club().id(), key(2).did()).await;
    for version in [&first].into_iter().chain(&others).chain([&last]) {
        front.push(3, version).await;
        front.next_stored(3).await;
    }
    carrier.until_told(2).await;
    for version in [&first, &last] {
        assert!(carrier.was_told(&account, version).await);
    }
    for version in &others {
        assert!(!carrier.was_told(&account, version).await);
    }
    assert_eq!((carrier.wakes("told"), carrier.wakes("before")), (2, 0));
}

#[tokio::test]
async fn a_wake_that_nobody_read_before_a_crash_is_heeded_after_the_next_start() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    carrier.have_carried(&mut account, &club()).await;
    let folder = carrier.stop().await;
    let mut carrier = Carrier::start_in(folder, None).await;
    let wake = account.record_in(WAKES, AT, wake());
    carrier.write(1, &account, &wake).await;
    let folder = carrier.stop().await;

    let mut carrier = Carrier::start_in(folder, Some(false)).await;
    carrier.until_heeded().await;
    let mut other = Pen::new(key(2), &club());
    let new = written(&mut other, &Draft::first("new", "words")).await;
    carrier.host.front.join(3, club().id(), key(2).did()).await;
    carrier.host.front.push(3, &new).await;
    carrier.until_told(1).await;

    // And no more once its record is gone.
    let gone = account.pen.write(&Draft::after(&wake, None));
    carrier.write(4, &account, &gone).await;
    let wait = async {
        while carrier.read("none") == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANGS, wait).await.expect("it is read");
    let club = club().id();
    let heard = carrier.store.wakes_in(&club, &["app.note"], 9).await;
    assert_eq!(heard.unwrap(), []);
}

#[tokio::test]
async fn what_a_failing_store_could_not_say_is_told_once_it_can() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    carrier.have_woken(&mut account).await;
    let mut other = Pen::new(key(2), &club());
    let new = written(&mut other, &Draft::first("new", "words")).await;
    let push = async |carrier: &mut Carrier| {
        carrier.host.front.join(3, club().id(), key(2).did()).await;
        carrier.host.front.push(3, &new).await;
        carrier.host.front.next_stored(3).await;
    };
    carrier.failing_at("INSERT ON told_wakes", push).await;
    assert_eq!(carrier.wakes("told"), 0);
    carrier.mend().await;
    carrier.until_told(1).await;
}

#[tokio::test]
async fn an_account_is_told_of_so_many_records_an_hour_and_of_no_more() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    carrier.have_woken(&mut account).await;
    let mut other = Pen::new(key(2), &club());
    let at = ago("0 hours").await;
    let mut write = |number: u32| {
        let name = number.to_string();
        written_at(&mut other, &Draft::first(&name, "words"), &at)
    };
    let most: Vec<Object> = (0..MAX_TOLD_AN_HOUR).map(&mut write).collect();
    let one_more = write(MAX_TOLD_AN_HOUR);
    let front = &mut carrier.host.front;
    front.join(3, club().id(), key(2).did()).await;
    for some in most.chunks(50) {
        front.send_versions(3, some).await;
    }
    carrier.until_told(u64::from(MAX_TOLD_AN_HOUR)).await;
    assert_eq!(carrier.wakes("over"), 0);
    carrier.host.front.push(3, &one_more).await;
    let wait = async {
        while carrier.wakes("over") == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANGS, wait).await.expect("it is over");
    assert!(!carrier.was_told(&account, &one_more).await);
    assert_eq!(carrier.wakes("told"), u64::from(MAX_TOLD_AN_HOUR));
}

/// Has a database that is empty know a subscription with its carry space, pass and wake, and that
/// the club is yet to be read back from the bucket.
async fn restore(folder: &tempfile::TempDir, account: &Account) {
    let store = open(folder, "db").await;
    let lease = take_lease(&store).await;
    let id = SubscriptionId::Account(account.did());
    let subscription = Subscription {
        carry: Some(account.carry()),
        ..Subscription::new(id, 1)
    };
    let known = [(subscription, Some(row(&account.carry)))];
    store.restore_subscriptions(&known).await.unwrap();
    let lost = LostSpace {
        space: row(&club()),
        revision: 1,
        written: 1,
        by_operator: false,
    };
    store.carry_lost(&lease, &[lost], false).await.unwrap();
    let noted = |key: String| ChangedPass {
        carry_space: account.carry.id(),
        version: club().id(),
        key,
    };
    let asked = AskedSpace {
        space: row(&club()),
        has_first_key: true,
        waits: false,
    };
    let pass = noted(pass_key(&club().id()));
    let written = store.write_pass(&lease, &pass, Some(&asked), 0).await;
    written.unwrap();
    let wake = Wake::read(&wake().into()).unwrap();
    let noted = noted(AT.to_owned());
    let written = store.write_wake(&lease, &noted, &wake, 0).await;
    written.unwrap();
    store.release_lease(&lease).await.unwrap();
    store.close().await;
}

#[tokio::test]
async fn what_is_read_back_from_the_bucket_is_no_news() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    carrier.have_carried(&mut account, &club()).await;
    let mut other = Pen::new(key(2), &club());
    let kept = written(&mut other, &Draft::first("kept", "words")).await;
    carrier.host.front.join(3, club().id(), key(2).did()).await;
    carrier.host.front.push(3, &kept).await;
    carrier.host.front.next_stored(3).await;
    let folder = carrier.stop().await;
    std::fs::remove_dir_all(folder.path().join("db")).unwrap();
    restore(&folder, &account).await;

    let mut carrier = Carrier::start_in(folder, Some(false)).await;
    carrier.host.front.join(3, club().id(), key(2).did()).await;
    let wait = async {
        let (club, ids) = (club().id(), [id_of(&kept)]);
        let read = || carrier.store.versions(&club, &ids, 1_000);
        while read().await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANGS, wait).await.expect("it is read back");
    let new = written(&mut other, &Draft::first("new", "words")).await;
    carrier.host.front.push(3, &new).await;
    carrier.until_told(1).await;
    assert!(carrier.was_told(&account, &new).await);
    assert!(!carrier.was_told(&account, &kept).await);
}
