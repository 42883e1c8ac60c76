//! Two processes serve subscriptions like a single host, and either can continue alone.

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_hosting::subscription::SubscriptionId;
use minca_record::derive::identity_key;

use super::{
    Deployment, LEASE_SECONDS, connect, host_did, push_until_stored, send, sync_new_device, until,
    write,
};
use crate::support::{WAIT, body, http_get, kill_count, new_device, now, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_processes_see_a_change_and_a_replay_at_the_other_has_no_effect() {
    let deployment = Deployment::prepare().await;
    let [first, second] = deployment.start_two().await;
    let describe = "/.well-known/minca-host";
    let described = http_get(first.address, describe).await;
    assert_eq!(described.status, 200);
    assert_eq!(
        http_get(second.address, describe).await.body,
        described.body
    );

    for (one, other) in [(&first, &second), (&second, &first)] {
        let mut subscriber = deployment
            .subscriber(host_did(one), deployment.shard(0))
            .await;
        let attach = subscriber.attach_request();
        let attached = subscriber.request(one, &attach).await;
        assert!(attached.is_carrying);
        assert_eq!(subscriber.status(other).await, attached);
        let stored = deployment.stored_subscription(&subscriber.id).await;
        assert_eq!(subscriber.request(other, &attach).await, attached);
        assert_eq!(deployment.stored_subscription(&subscriber.id).await, stored);

        let detach = subscriber.detach_request();
        let detached = subscriber.request(one, &detach).await;
        assert!(!detached.is_carrying);
        assert_eq!(subscriber.status(other).await, detached);
        let stored = deployment.stored_subscription(&subscriber.id).await;
        for replay in [&detach, &attach] {
            assert_eq!(subscriber.request(other, replay).await, detached);
            assert_eq!(deployment.stored_subscription(&subscriber.id).await, stored);
        }

        let reattach = subscriber.attach_request();
        let attached = subscriber.request(one, &reattach).await;
        assert!(attached.is_carrying);
        let stored = deployment.stored_subscription(&subscriber.id).await;
        assert_eq!(subscriber.request(other, &detach).await, attached);
        assert_eq!(deployment.stored_subscription(&subscriber.id).await, stored);
    }
    deployment.assert_no_leaks(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_served_until_its_last_subscriber_detaches_at_the_other_process() {
    let deployment = Deployment::prepare().await;
    let [first, second] = deployment.start_two().await;
    let mut founder = deployment
        .subscriber(host_did(&first), deployment.shard(0))
        .await;
    let mut friend = deployment
        .subscriber(host_did(&first), deployment.shard(1))
        .await;
    let space = deployment.new_space_in(deployment.shard(1), &founder.account);
    for (subscriber, process) in [(&mut founder, &first), (&mut friend, &second)] {
        let attach = subscriber.attach_request();
        subscriber.request(&first, &attach).await;
        subscriber.write_passes(std::slice::from_ref(&space));
        subscriber.sync_carry_space(process).await;
        until("the space is hosted", async || {
            subscriber.status(&first).await.spaces == 1
        })
        .await;
    }
    let mut member = new_device(&founder.account, &space);
    let mut connection = connect(&second, &mut member).await;
    write(&mut connection, &mut member, "for both").await;

    founder.request(&first, &founder.detach_request()).await;
    // The process that handles a call immediately checks which peers to disconnect.
    let attach = friend.attach_request();
    friend.request(&second, &attach).await;
    write(&mut connection, &mut member, "for the friend").await;

    friend.request(&first, &friend.detach_request()).await;
    let ended = connection.drive(&mut member, WAIT, |_| false).await;
    let ended = ended.unwrap_err().to_string();
    assert!(ended.contains("4003"), "{ended}");
    let refused = Connection::open(&second.url, &mut member, Options::default()).await;
    assert!(refused.is_err_and(|error| error.is_admission_denied()));

    let attach = founder.attach_request();
    founder.request(&first, &attach).await;
    let synced = sync_new_device(&second, &founder.account, &space).await;
    assert_eq!(texts(&synced), ["for both", "for the friend"]);
    deployment.assert_no_leaks(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_of_a_kill_takes_over_subscription_jobs_and_all_spaces() {
    let deployment = Deployment::prepare().await;
    // The first process is the leader, so it runs the subscription jobs.
    let [first, second] = deployment.start_two().await;
    let mut subscriber = deployment
        .subscriber(host_did(&first), deployment.shard(0))
        .await;
    let attach = subscriber.attach_request();
    subscriber.request(&second, &attach).await;
    let account = subscriber.account.clone();
    let spaces = [0, 1].map(|shard| deployment.new_space_in(deployment.shard(shard), &account));
    subscriber.write_passes(&spaces);
    subscriber.sync_carry_space(&first).await;
    let [mut at_first, mut at_second] = spaces.each_ref().map(|space| new_device(&account, space));
    let mut to_first = connect(&first, &mut at_first).await;
    let mut to_second = connect(&second, &mut at_second).await;
    write(&mut to_first, &mut at_first, "at the first").await;
    write(&mut to_second, &mut at_second, "at the second").await;
    for (space, other) in spaces.iter().zip([&second, &first]) {
        assert_eq!(
            texts(&sync_new_device(other, &account, space).await).len(),
            1
        );
    }

    // The first process has swept by now, and next sweeps in an hour. If the second process swept
    // at all, it would do so immediately.
    let mut late = deployment
        .subscriber(host_did(&first), deployment.shard(1))
        .await;
    let attach = late.attach_request();
    late.request(&second, &attach).await;
    let lapsed = SubscriptionId::Account(identity_key(&[7; 32]).did());
    deployment.pay(lapsed, 1).await;
    late.request(&second, &late.detach_request()).await;
    until("the subscription is backed up", async || {
        deployment.subscription_backup(&lapsed).is_some()
    })
    .await;
    assert!(deployment.stored_subscription(&lapsed).await.is_some());

    first.kill();
    // The surviving process must acknowledge changes, although it may answer 503 at first.
    let attach = late.attach_request();
    until("a change is acknowledged", async || {
        let response = send(&second, &attach).await;
        response.status != 503 && late.parse_status(&second, &response).is_carrying
    })
    .await;
    assert!(
        deployment
            .stored_subscription(&late.id)
            .await
            .unwrap()
            .carry
            .is_some()
    );
    until("the lapsed subscription is swept", async || {
        let stored = deployment.store.subscription(&lapsed).await.unwrap();
        stored.is_none() && deployment.subscription_backup(&lapsed).is_none()
    })
    .await;
    assert_eq!(subscriber.status(&second).await.spaces, 2);

    let synced = sync_new_device(&second, &account, &spaces[0]).await;
    assert_eq!(texts(&synced), ["at the first"]);
    to_first.abort(&mut at_first);
    let mut to_first = connect(&second, &mut at_first).await;
    write(&mut to_first, &mut at_first, "at the other").await;
    // The device connected to the second process was not interrupted.
    write(&mut to_second, &mut at_second, "still there").await;
    deployment.assert_no_leaks(&[&second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_paused_during_a_takeover_loses_no_write_and_undoes_no_change() {
    let deployment = Deployment::prepare().await;
    let [mut first, second] = deployment.start_two().await;
    let mut subscriber = deployment
        .subscriber(host_did(&first), deployment.shard(0))
        .await;
    let attach = subscriber.attach_request();
    subscriber.request(&first, &attach).await;
    let account = subscriber.account.clone();
    let space = deployment.new_space_in(deployment.shard(0), &account);
    subscriber.write_passes(std::slice::from_ref(&space));
    subscriber.sync_carry_space(&first).await;
    let mut member = new_device(&account, &space);
    let mut connection = connect(&first, &mut member).await;
    write(&mut connection, &mut member, "before").await;

    first.pause();
    let late = member.create("app.note", body("late"), now()).unwrap();
    connection.push(&mut member, &late).await.unwrap();
    let mut other = new_device(&account, &space);
    let mut to_other = connect(&second, &mut other).await;
    write(&mut to_other, &mut other, "takeover").await;
    let mut newcomer = deployment
        .subscriber(host_did(&second), deployment.shard(0))
        .await;
    let attach = newcomer.attach_request();
    assert!(newcomer.request(&second, &attach).await.is_carrying);
    let stored = deployment.stored_subscription(&newcomer.id).await;

    first.resume();
    // The resumed front-end passes the write to the new owner. It closes the socket instead if a
    // shard moves during an exchange.
    let host = host_did(&second);
    let is_stored = |member: &Replica| {
        member
            .store()
            .confirmations()
            .is_stored_by(&late.id(), &host)
    };
    match connection.drive(&mut member, WAIT, is_stored).await {
        Ok(()) => {
            let synced = sync_new_device(&second, &account, &space).await;
            assert_eq!(texts(&synced), ["before", "late", "takeover"]);
        }
        Err(error) => {
            let ended = error.to_string();
            assert!(ended.contains("1001") || ended.contains("1013"), "{ended}");
        }
    }
    until("the resumed process owns a shard again", async || {
        super::metric(&second, "minca_host_shards_owned").await == 1
    })
    .await;
    assert!(!first.has_exited());
    assert_eq!(deployment.stored_subscription(&newcomer.id).await, stored);

    let mut connection = connect(&second, &mut member).await;
    let synced = connection.sync_until_level(&mut member, WAIT).await;
    synced.unwrap();
    let synced = sync_new_device(&second, &account, &space).await;
    assert_eq!(texts(&synced), ["before", "late", "takeover"]);
    deployment.assert_no_leaks(&[&second]).await;
}

/// Each process is killed right after it acknowledges a write. The next one takes over when the
/// leases expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_acknowledged_just_before_a_kill_is_served_by_the_next_process() {
    let deployment = Deployment::prepare().await;
    let mut serving = deployment.start("first", LEASE_SECONDS).until_serving();
    let mut subscriber = deployment
        .subscriber(host_did(&serving), deployment.shard(0))
        .await;
    let attach = subscriber.attach_request();
    subscriber.request(&serving, &attach).await;
    let account = subscriber.account.clone();
    for round in 0..kill_count() / 6 {
        // The process may be killed before it has processed this pass.
        let space = deployment.new_space_in(deployment.shard(1), &account);
        let passes = subscriber.write_passes(std::slice::from_ref(&space));
        let mut connection = connect(&serving, &mut subscriber.carry).await;
        push_until_stored(&mut connection, &mut subscriber.carry, &passes[0]).await;
        serving.kill();
        connection.abort(&mut subscriber.carry);
        serving = deployment
            .start(&format!("{round} a"), LEASE_SECONDS)
            .until_serving();

        let mut writer = new_device(&account, &space);
        let mut connection = connect(&serving, &mut writer).await;
        write(&mut connection, &mut writer, "stored").await;
        serving.kill();
        serving = deployment
            .start(&format!("{round} b"), LEASE_SECONDS)
            .until_serving();
        let synced = sync_new_device(&serving, &account, &space).await;
        assert_eq!(texts(&synced), ["stored"]);
    }
    deployment.assert_no_leaks(&[&serving]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_process_serves_a_space_as_soon_as_the_other_has_stored_its_pass() {
    let deployment = Deployment::prepare().await;
    let [first, second] = deployment.start_two().await;
    let mut subscriber = deployment
        .subscriber(host_did(&first), deployment.shard(0))
        .await;
    let attach = subscriber.attach_request();
    subscriber.request(&second, &attach).await;
    let account = subscriber.account.clone();
    let spaces: Vec<_> = (0..30)
        .map(|_| deployment.new_space_in(deployment.shard(1), &account))
        .collect();
    let mut carry = connect(&first, &mut subscriber.carry).await;
    for space in &spaces {
        let mut member = new_device(&account, space);
        let pass = subscriber.write_passes(std::slice::from_ref(space));
        push_until_stored(&mut carry, &mut subscriber.carry, &pass[0]).await;
        let opened = Connection::open(&second.url, &mut member, Options::default()).await;
        opened.unwrap().close(&mut member).await;
    }
    carry.close(&mut subscriber.carry).await;

    // Passes acknowledged earlier are in effect when a new attach is answered.
    subscriber
        .request(&second, &subscriber.detach_request())
        .await;
    let attach = subscriber.attach_request();
    assert_eq!(subscriber.request(&second, &attach).await.spaces, 30);
    deployment.assert_no_leaks(&[&first, &second]).await;
}
