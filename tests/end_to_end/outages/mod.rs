//! A host on a Postgres that fails in every way there is, and a device that writes all the
//! while: its connection stays, nothing acknowledged is lost, all is acknowledged in the end,
//! and the log says it once.

mod failing;

use std::collections::HashSet;
use std::time::{Duration, Instant};

use link::INBOUND_WINDOW;
use member::client::Caller;
use member::client::pushing::{self, live_push};
use member::randomness::{SystemRandomness, random_bytes};
use minca_sync::handshake::Nonce;
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use crate::kit::{WAIT, body, logged, now};
use failing::{FAILS, Failing, loud};
use testkit::postgres_server::Server;

const PAUSED: &str = "leases could not be renewed in time";
const END_CONNECTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = 'holdfast'";
const END_HELD: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks
    WHERE NOT granted AND relation = 'to_segment'::regclass";
const END_OTHERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
const REFUSE_NO_MORE: &str = "DROP TRIGGER refuses ON spaces";

/// Whether what takes long is run too, such as waiting for a lease to run out.
fn has_time() -> bool {
    std::env::var_os("HOLDFAST_SLOW_TESTS").is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_is_started_again_is_a_pause() {
    let mut failing = Failing::start(&[]).await;
    let begin = async |failing: &mut Failing| failing.server.stop();
    let end = async |failing: &mut Failing| failing.server.start_again();
    failing.go_through(&["Postgres"], begin, end).await;
    failing.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_gone_for_longer_than_a_lease_is_a_pause() {
    if !has_time() {
        return;
    }
    let mut failing = Failing::start(&[]).await;
    let begin = async |failing: &mut Failing| failing.server.crash();
    let end = async |failing: &mut Failing| {
        let stored = failing.stored();
        failing.until_logged(PAUSED, 1).await;
        assert_eq!(failing.stored(), stored);
        failing.server.start_again();
    };
    let reasons = ["was lost", "was refused", "socket does not exist"];
    failing.go_through(&reasons, begin, end).await;
    failing.finish(1, &[PAUSED]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_is_slow_is_slow_and_one_that_freezes_is_a_pause() {
    if !has_time() {
        return;
    }
    let mut failing = Failing::start(&[]).await;
    failing.proxy.delay(Duration::from_millis(30));
    failing.write().await;
    failing.until_all_is_stored().await;
    failing.proxy.delay(Duration::ZERO);
    assert_eq!(loud(), "");

    let begin = async |failing: &mut Failing| failing.proxy.freeze();
    let end = async |failing: &mut Failing| {
        failing.until_logged(PAUSED, 1).await;
        failing.proxy.thaw();
    };
    failing.go_through(&["answer"], begin, end).await;
    failing.finish(1, &[PAUSED]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_is_read_only_is_a_pause() {
    let mut failing = Failing::start(&[]).await;
    let begin = async |failing: &mut Failing| {
        let set = "ALTER SYSTEM SET default_transaction_read_only = on";
        failing.run(set).await;
        failing.run("SELECT pg_reload_conf()").await;
    };
    let end = async |failing: &mut Failing| {
        failing.run(END_CONNECTIONS).await;
        failing.until_writing_fails().await;
        let reset = "ALTER SYSTEM RESET default_transaction_read_only";
        failing.run(reset).await;
        failing.run("SELECT pg_reload_conf()").await;
    };
    failing.go_through(&["read-only"], begin, end).await;
    failing.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_without_a_connection_left_is_a_pause() {
    let settings = ["max_connections=10", "superuser_reserved_connections=0"];
    let mut failing = Failing::start(&settings).await;
    let mut others = Vec::new();
    // Until the others have all but the meddler's.
    let begin = async |failing: &mut Failing| {
        while others.len() < 9 {
            failing.run(END_CONNECTIONS).await;
            others.extend(PgConnection::connect(&failing.server.url()).await);
        }
    };
    let end = async |failing: &mut Failing| {
        failing.until_writing_fails().await;
        failing.run(END_OTHERS).await;
    };
    failing.go_through(&["Postgres"], begin, end).await;
    failing.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_whose_connection_is_killed_is_made_again() {
    let mut failing = Failing::start(&[]).await;
    let begin = async |failing: &mut Failing| {
        failing.hold_a_commit().await;
        failing.run(END_HELD).await;
    };
    let end = async |failing: &mut Failing| failing.run("ROLLBACK").await;
    failing.go_through(&["57P01"], begin, end).await;
    failing.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_landed_and_did_not_say_so_is_acknowledged_all_the_same() {
    let mut failing = Failing::start(&[]).await;
    for _ in 0..3 {
        failing.proxy.lose_a_commit();
        failing.write().await;
        failing.until_all_is_stored().await;
        assert!(failing.proxy.has_cut());
    }
    // One after the other they are one outage, unless they are slow to come.
    let outages = logged().matches(FAILS).count();
    failing.until_works(outages).await;
    failing.finish(outages, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_has_to_give_way_to_another_is_made_again() {
    let mut failing = Failing::start(&["deadlock_timeout=1s"]).await;
    let begin = async |failing: &mut Failing| {
        // The host's is the one that finds the deadlock, and gives way.
        failing.run("SET deadlock_timeout = '1h'").await;
        failing.hold_a_commit().await;
        failing.run("SELECT FROM spaces FOR UPDATE").await;
    };
    let end = async |failing: &mut Failing| failing.run("ROLLBACK").await;
    failing.go_through(&["40P01"], begin, end).await;

    if !has_time() {
        return failing.finish(1, &[]).await;
    }
    // Postgres says this of no transaction of the kind the host's are, so it is made to.
    let begin = async |failing: &mut Failing| failing.refuse_commits("40001").await;
    let end = async |failing: &mut Failing| failing.run(REFUSE_NO_MORE).await;
    failing.go_through(&["40001"], begin, end).await;
    failing.finish(2, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_whose_disk_is_full_is_a_pause() {
    const FULL: &str = "Postgres' disk is full";
    let Some((server, disk)) = Server::with_small_disk() else {
        // Who may mount nothing has Postgres say it.
        let mut failing = Failing::start(&[]).await;
        let begin = async |failing: &mut Failing| failing.refuse_commits("53100").await;
        let end = async |failing: &mut Failing| failing.run(REFUSE_NO_MORE).await;
        failing.go_through(&[FULL], begin, end).await;
        return failing.finish(1, &[]).await;
    };
    let mut failing = Failing::start_on(server).await;
    let disk = disk.to_str().unwrap();
    let make = format!("CREATE TABLESPACE small LOCATION '{disk}'");
    failing.run(AssertSqlSafe(make)).await;
    failing
        .run("ALTER TABLE versions SET TABLESPACE small")
        .await;
    let begin = async |failing: &mut Failing| {
        failing.server.fill_small_disk();
        // There is room in pages begun.
        failing.until_writing_fails().await;
    };
    let end = async |failing: &mut Failing| failing.server.make_room();
    failing.go_through(&[FULL], begin, end).await;
    failing.finish(1, &[]).await;
}

/// Postgres ends itself then, and can't start before there is room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_whose_log_of_writes_has_no_room_is_a_pause() {
    let Some(server) = Server::with_log_on_small_disk() else {
        // Who may mount nothing can't have this happen.
        return;
    };
    let mut failing = Failing::start_on(server).await;
    let begin = async |failing: &mut Failing| {
        failing.server.fill_small_disk();
        // There are files for some MiB ahead.
        while failing.write_much().await {}
    };
    let end = async |failing: &mut Failing| {
        let begun = Instant::now();
        while !failing.server.has_ended() {
            assert!(begun.elapsed() < WAIT, "{}", failing.server.log());
            failing.write().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let log = failing.server.log();
        assert!(
            log.contains("PANIC") && log.contains("No space left on device"),
            "{log}"
        );
        failing.server.make_room();
        failing.server.stop();
        failing.server.start_again();
    };
    failing.go_through(&["Postgres"], begin, end).await;
    // It may have taken longer than a lease lasts.
    let paused = logged().matches(PAUSED).count();
    failing.finish(1, &vec![PAUSED; paused]).await;
}

/// A device that pushes far more than a host may hold of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_host_takes_in_while_its_database_is_frozen_is_bounded() {
    const MESSAGES: usize = 60;
    const BYTES: usize = 100_000;
    let mut failing = Failing::start(&[]).await;
    let mut device = failing.kit.device(&failing.account, &failing.space, true);
    let did = device.device().did();
    let mut pushed = Vec::new();
    let mut messages = Vec::new();
    for _ in 0..MESSAGES {
        let version = device.create("app.note", body(&"x".repeat(BYTES)), now());
        let version = version.unwrap();
        pushed.push(version.id());
        messages.push(live_push(&did, &version.canonical()));
    }
    let id = failing.space.id().to_string();
    let caller = Caller {
        space: &id,
        session: device.device().key(),
        read_keys: failing.space.read_keys().collect(),
        nonce: Nonce(random_bytes(&mut SystemRandomness).unwrap()),
        extra_roots: Vec::new(),
    };
    let (mut pusher, mut answers) = pushing::open(&failing.kit.url(), &caller, None)
        .await
        .unwrap();
    failing.proxy.freeze();
    let before = failing.bytes_in().await;
    let longest = messages.iter().map(Vec::len).max().unwrap();
    let pushing = tokio::spawn(async move {
        for message in messages {
            pusher.send(message).await.unwrap();
        }
        pusher
    });
    let mut taken = 0;
    while !logged().contains(FAILS) || taken < INBOUND_WINDOW / 2 {
        taken = failing.bytes_in().await - before;
        // What its window holds, and a message that waits to fit in.
        assert!(taken <= INBOUND_WINDOW + 2 * longest, "{taken}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    failing.proxy.thaw();
    let mut stored = HashSet::new();
    while stored.len() < MESSAGES {
        stored.extend(answers.stored().await.unwrap());
    }
    assert_eq!(stored, pushed.into_iter().collect());
    drop(pushing.await.unwrap());
}
