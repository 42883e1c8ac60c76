//! Two processes of a host serve subscriptions as one would, and either goes on alone.

use hosting::subscription::SubscriptionId;
use member::client::{Connection, Options};
use minca_record::derive::identity_key;
use store::Subscriptions;

use super::{LEASE_SECONDS, Site, connect, device, found_at, host, send, store, until, write};
use crate::kills::kills;
use crate::kit::{WAIT, body, now, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_one_was_asked_the_other_knows_and_a_copy_sent_there_changes_nothing() {
    let site = Site::prepare().await;
    let [first, second] = site.start_two().await;
    let describe =
        b"GET /.well-known/minca-host HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let described = send(&first, describe).await;
    assert_eq!(described.status, 200);
    assert_eq!(send(&second, describe).await.body, described.body);

    for (one, other) in [(&first, &second), (&second, &first)] {
        let mut subscriber = site.subscriber(host(one), site.shard(0)).await;
        let attach = subscriber.attach();
        let attached = subscriber.ask(one, &attach).await;
        assert!(attached.is_carrying);
        assert_eq!(subscriber.status(other).await, attached);
        let kept = site.kept(&subscriber.id).await;
        assert_eq!(subscriber.ask(other, &attach).await, attached);
        assert_eq!(site.kept(&subscriber.id).await, kept);

        let detach = subscriber.detach();
        let detached = subscriber.ask(one, &detach).await;
        assert!(!detached.is_carrying);
        assert_eq!(subscriber.status(other).await, detached);
        let kept = site.kept(&subscriber.id).await;
        for copy in [&detach, &attach] {
            assert_eq!(subscriber.ask(other, copy).await, detached);
            assert_eq!(site.kept(&subscriber.id).await, kept);
        }

        let attach_anew = subscriber.attach();
        let attached = subscriber.ask(one, &attach_anew).await;
        assert!(attached.is_carrying);
        let kept = site.kept(&subscriber.id).await;
        assert_eq!(subscriber.ask(other, &detach).await, attached);
        assert_eq!(site.kept(&subscriber.id).await, kept);
    }
    site.look_back(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_served_at_one_until_the_last_who_asks_for_it_ends_that_at_the_other() {
    let site = Site::prepare().await;
    let [first, second] = site.start_two().await;
    let mut founder = site.subscriber(host(&first), site.shard(0)).await;
    let mut friend = site.subscriber(host(&first), site.shard(1)).await;
    let space = site.found_in(site.shard(1), &founder.account);
    for (subscriber, served) in [(&mut founder, &first), (&mut friend, &second)] {
        let attach = subscriber.attach();
        subscriber.ask(&first, &attach).await;
        subscriber.pass(std::slice::from_ref(&space));
        subscriber.sync_carry_space(served).await;
        until("the space is carried", async || {
            subscriber.status(&first).await.spaces == 1
        })
        .await;
    }
    let mut member = device(&founder.account, &space);
    let mut connection = connect(&second, &mut member).await;
    write(&mut connection, &mut member, "for both").await;

    founder.ask(&first, &founder.detach()).await;
    // Whoever answers a call looks at once who is to be let go.
    let attach = friend.attach();
    friend.ask(&second, &attach).await;
    write(&mut connection, &mut member, "for the friend").await;

    friend.ask(&first, &friend.detach()).await;
    let ended = connection.drive(&mut member, WAIT, |_| false).await;
    let ended = ended.unwrap_err().to_string();
    assert!(ended.contains("4003"), "{ended}");
    let refused = Connection::open(&second.url, &mut member, Options::default()).await;
    assert!(refused.is_err_and(|error| error.is_not_let_in()));

    let attach = founder.attach();
    founder.ask(&first, &attach).await;
    let found = found_at(&second, &founder.account, &space).await;
    assert_eq!(texts(&found), ["for both", "for the friend"]);
    site.look_back(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_one_is_killed_the_other_looks_after_subscriptions_and_serves_all_spaces() {
    let site = Site::prepare().await;
    // The first looks after subscriptions, since it is the leader.
    let [first, second] = site.start_two().await;
    let mut subscriber = site.subscriber(host(&first), site.shard(0)).await;
    let attach = subscriber.attach();
    subscriber.ask(&second, &attach).await;
    let account = subscriber.account.clone();
    let spaces = [0, 1].map(|shard| site.found_in(site.shard(shard), &account));
    subscriber.pass(&spaces);
    subscriber.sync_carry_space(&first).await;
    let [mut at_first, mut at_second] = spaces.each_ref().map(|space| device(&account, space));
    let mut to_first = connect(&first, &mut at_first).await;
    let mut to_second = connect(&second, &mut at_second).await;
    write(&mut to_first, &mut at_first, "at the first").await;
    write(&mut to_second, &mut at_second, "at the second").await;
    for (space, other) in spaces.iter().zip([&second, &first]) {
        assert_eq!(texts(&found_at(other, &account, space).await).len(), 1);
    }

    // The first swept by now, and does again in an hour. The second would at once, if it did at all.
    let mut late = site.subscriber(host(&first), site.shard(1)).await;
    let attach = late.attach();
    late.ask(&second, &attach).await;
    let lapsed = SubscriptionId::Account(identity_key(&[7; 32]).did());
    site.pay(lapsed, 1).await;
    late.ask(&second, &late.detach()).await;
    until("a document is written", async || {
        site.documented(&lapsed).is_some()
    })
    .await;
    assert!(site.kept(&lapsed).await.is_some());

    first.kill();
    // Nobody writes documents now, and nothing is said to be done before somebody does.
    let attach = late.attach();
    until("a change is acknowledged", async || {
        let answer = send(&second, &attach).await;
        answer.status != 503 && late.read(&second, &answer).is_carrying
    })
    .await;
    assert!(site.kept(&late.id).await.unwrap().carry.is_some());
    until("what lapsed is swept", async || {
        let kept = site.store.subscription(&lapsed).await.unwrap();
        kept.is_none() && site.documented(&lapsed).is_none()
    })
    .await;
    assert_eq!(subscriber.status(&second).await.spaces, 2);

    let found = found_at(&second, &account, &spaces[0]).await;
    assert_eq!(texts(&found), ["at the first"]);
    to_first.drop_silently(&mut at_first);
    let mut to_first = connect(&second, &mut at_first).await;
    write(&mut to_first, &mut at_first, "at the other").await;
    // Who was connected there all the while noticed nothing.
    write(&mut to_second, &mut at_second, "still there").await;
    site.look_back(&[&second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_stood_still_while_the_other_took_over_changes_nothing_any_more() {
    let site = Site::prepare().await;
    let [mut first, second] = site.start_two().await;
    let mut subscriber = site.subscriber(host(&first), site.shard(0)).await;
    let attach = subscriber.attach();
    subscriber.ask(&first, &attach).await;
    let account = subscriber.account.clone();
    let space = site.found_in(site.shard(0), &account);
    subscriber.pass(std::slice::from_ref(&space));
    subscriber.sync_carry_space(&first).await;
    let mut member = device(&account, &space);
    let mut connection = connect(&first, &mut member).await;
    write(&mut connection, &mut member, "before").await;

    first.stand_still();
    let late = member.create("app.note", body("late"), now()).unwrap();
    connection.push(&mut member, &late).await.unwrap();
    let mut other = device(&account, &space);
    let mut to_other = connect(&second, &mut other).await;
    write(&mut to_other, &mut other, "meanwhile").await;
    let mut newcomer = site.subscriber(host(&second), site.shard(0)).await;
    let attach = newcomer.attach();
    assert!(newcomer.ask(&second, &attach).await.is_carrying);
    let kept = site.kept(&newcomer.id).await;

    first.go_on();
    let ended = connection.drive(&mut member, WAIT, |_| false).await;
    let ended = ended.unwrap_err().to_string();
    assert!(ended.contains("1001") || ended.contains("1013"), "{ended}");
    assert!(!member.holdings().is_stored_by(&late.id(), &host(&second)));
    until("it owns a shard again", async || {
        super::metric(&second, "minca_host_shards_owned").await == 1
    })
    .await;
    assert!(!first.has_ended());
    assert_eq!(site.kept(&newcomer.id).await, kept);

    let mut connection = connect(&second, &mut member).await;
    let level = connection.sync_until_level(&mut member, WAIT).await;
    level.unwrap();
    let found = found_at(&second, &account, &space).await;
    assert_eq!(texts(&found), ["before", "late", "meanwhile"]);
    site.look_back(&[&second]).await;
}

/// Processes take turns: one serves, and is killed as soon as a device heard of it that something is
/// stored; the next one takes over when its leases expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_stored_the_instant_before_a_kill_the_next_process_has() {
    let site = Site::prepare().await;
    let mut serving = site.start("first", LEASE_SECONDS).serves();
    let mut subscriber = site.subscriber(host(&serving), site.shard(0)).await;
    let attach = subscriber.attach();
    subscriber.ask(&serving, &attach).await;
    let account = subscriber.account.clone();
    for round in 0..kills() / 6 {
        // A pass, which nobody may have read yet.
        let space = site.found_in(site.shard(1), &account);
        let passes = subscriber.pass(std::slice::from_ref(&space));
        let mut connection = connect(&serving, &mut subscriber.carry).await;
        store(&mut connection, &mut subscriber.carry, &passes[0]).await;
        serving.kill();
        connection.drop_silently(&mut subscriber.carry);
        serving = site.start(&format!("{round} a"), LEASE_SECONDS).serves();

        let mut writer = device(&account, &space);
        let mut connection = connect(&serving, &mut writer).await;
        write(&mut connection, &mut writer, "stored").await;
        serving.kill();
        serving = site.start(&format!("{round} b"), LEASE_SECONDS).serves();
        let found = found_at(&serving, &account, &space).await;
        assert_eq!(texts(&found), ["stored"]);
    }
    site.look_back(&[&serving]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_process_serves_a_space_as_soon_as_the_other_has_stored_its_pass() {
    let site = Site::prepare().await;
    let [first, second] = site.start_two().await;
    let mut subscriber = site.subscriber(host(&first), site.shard(0)).await;
    let attach = subscriber.attach();
    subscriber.ask(&second, &attach).await;
    let account = subscriber.account.clone();
    let spaces: Vec<_> = (0..30)
        .map(|_| site.found_in(site.shard(1), &account))
        .collect();
    let mut carry = connect(&first, &mut subscriber.carry).await;
    for space in &spaces {
        let mut member = device(&account, space);
        let pass = subscriber.pass(std::slice::from_ref(space));
        store(&mut carry, &mut subscriber.carry, &pass[0]).await;
        let opened = Connection::open(&second.url, &mut member, Options::default()).await;
        opened.unwrap().close(&mut member).await;
    }
    carry.close(&mut subscriber.carry).await;

    // Passes acknowledged earlier are in effect when a new attach is answered.
    subscriber.ask(&second, &subscriber.detach()).await;
    let attach = subscriber.attach();
    assert_eq!(subscriber.ask(&second, &attach).await.spaces, 30);
    site.look_back(&[&first, &second]).await;
}
