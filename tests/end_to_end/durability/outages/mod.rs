//! Postgres outages of every kind while a device keeps writing. The device stays connected, no
//! acknowledged version is lost, every version is eventually acknowledged, and each outage is
//! logged once.

mod fixture;

use std::collections::HashSet;
use std::time::{Duration, Instant};

use link::INBOUND_WINDOW;
use minca_client::SystemRandomness;
use minca_client::advanced::connection::DialParams;
use minca_client::advanced::connection::push_only::{self, live_push};
use minca_client::advanced::identity::randomness::random_bytes;
use minca_sync::handshake::Nonce;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use testkit::postgres_server::Server;

use crate::support::{Initiator, WAIT, body, captured_logs, now};
use fixture::{OUTAGE_LOG, OutageFixture, logged_warnings};

const FULL: &str = "Postgres' disk is full";
const PAUSED: &str = "leases could not be renewed in time";
const TERMINATE_HOST_CONNECTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = 'holdfast'";
const TERMINATE_BLOCKED_COMMIT: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks
    WHERE NOT granted AND relation = 'flush_queue'::regclass";
const TERMINATE_OTHER_CONNECTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
const STOP_FAILING_COMMITS: &str = "DROP TRIGGER refuses ON spaces";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_a_database_restart() {
    let mut fixture = OutageFixture::start(&[]).await;
    let begin = async |fixture: &mut OutageFixture| fixture.server.stop();
    let end = async |fixture: &mut OutageFixture| fixture.server.start_again();
    fixture.run_outage(&["Postgres"], begin, end).await;
    // On a busy machine, the restart can take longer than the lease.
    let pauses = logged_warnings().matches(PAUSED).count();
    fixture.finish(1, &vec![PAUSED; pauses]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_an_outage_longer_than_the_lease() {
    let mut fixture = OutageFixture::start(&[]).await;
    let begin = async |fixture: &mut OutageFixture| fixture.server.crash();
    let end = async |fixture: &mut OutageFixture| {
        let stored = fixture.acknowledged_count();
        fixture.until_logged(PAUSED, 1).await;
        assert_eq!(fixture.acknowledged_count(), stored);
        fixture.server.start_again();
    };
    let reasons = ["was lost", "was refused", "socket does not exist"];
    fixture.run_outage(&reasons, begin, end).await;
    fixture.finish(1, &[PAUSED]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_acknowledges_nothing_that_the_synchronous_standby_lacks() {
    let mut fixture = OutageFixture::start(&[]).await;
    fixture.write_without_standby().await;
    fixture.server.stop();
    fixture.server.start_again();
    fixture.until_logged(PAUSED, 1).await;
    assert!(!fixture.is_all_acknowledged());
    fixture.require_standby(false);
    fixture.until_all_acknowledged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_database_is_tolerated_and_a_frozen_one_pauses_writes() {
    let mut fixture = OutageFixture::start(&[]).await;
    fixture.proxy.set_delay(Duration::from_millis(30));
    fixture.write().await;
    fixture.until_all_acknowledged().await;
    fixture.proxy.set_delay(Duration::ZERO);
    assert_eq!(logged_warnings(), "");

    let begin = async |fixture: &mut OutageFixture| fixture.proxy.freeze();
    let end = async |fixture: &mut OutageFixture| {
        fixture.until_logged(PAUSED, 1).await;
        fixture.proxy.thaw();
    };
    fixture
        .run_outage(&["did not answer", "timed out"], begin, end)
        .await;
    fixture.finish(1, &[PAUSED]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_the_database_was_read_only() {
    let mut fixture = OutageFixture::start(&[]).await;
    let begin = async |fixture: &mut OutageFixture| {
        let set = "ALTER SYSTEM SET default_transaction_read_only = on";
        fixture.run_sql(set).await;
        fixture.run_sql("SELECT pg_reload_conf()").await;
    };
    let end = async |fixture: &mut OutageFixture| {
        fixture.run_sql(TERMINATE_HOST_CONNECTIONS).await;
        fixture.until_writing_fails().await;
        let reset = "ALTER SYSTEM RESET default_transaction_read_only";
        fixture.run_sql(reset).await;
        fixture.run_sql("SELECT pg_reload_conf()").await;
    };
    fixture.run_outage(&["read-only"], begin, end).await;
    fixture.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_the_database_ran_out_of_connections() {
    let settings = ["max_connections=10", "superuser_reserved_connections=0"];
    let mut fixture = OutageFixture::start(&settings).await;
    let mut others = Vec::new();
    // Occupies every connection slot except the admin connection's.
    let begin = async |fixture: &mut OutageFixture| {
        while others.len() < 9 {
            fixture.run_sql(TERMINATE_HOST_CONNECTIONS).await;
            others.extend(PgConnection::connect(&fixture.server.url()).await);
        }
    };
    let end = async |fixture: &mut OutageFixture| {
        fixture.until_writing_fails().await;
        fixture.run_sql(TERMINATE_OTHER_CONNECTIONS).await;
    };
    fixture.run_outage(&["Postgres"], begin, end).await;
    fixture.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_retried_when_its_connection_is_killed() {
    let mut fixture = OutageFixture::start(&[]).await;
    let begin = async |fixture: &mut OutageFixture| {
        fixture.block_a_commit().await;
        fixture.run_sql(TERMINATE_BLOCKED_COMMIT).await;
    };
    let end = async |fixture: &mut OutageFixture| fixture.run_sql("ROLLBACK").await;
    fixture.run_outage(&["57P01"], begin, end).await;
    fixture.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_whose_response_is_lost_is_still_acknowledged() {
    let mut fixture = OutageFixture::start(&[]).await;
    for _ in 0..3 {
        fixture.proxy.drop_next_commit_response();
        fixture.write().await;
        fixture.until_all_acknowledged().await;
        assert!(fixture.proxy.take_has_cut());
    }
    // Failures in quick succession count as one outage, so the count depends on timing.
    let outages = captured_logs().matches(OUTAGE_LOG).count();
    fixture.until_recovered(outages).await;
    fixture.finish(outages, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_retried_after_a_deadlock_or_serialization_failure() {
    let mut fixture = OutageFixture::start(&["deadlock_timeout=1s"]).await;
    let begin = async |fixture: &mut OutageFixture| {
        // Ensures that the host's transaction detects the deadlock and is the one aborted.
        fixture.run_sql("SET deadlock_timeout = '1h'").await;
        fixture.block_a_commit().await;
        fixture.run_sql("SELECT FROM spaces FOR UPDATE").await;
    };
    let end = async |fixture: &mut OutageFixture| fixture.run_sql("ROLLBACK").await;
    fixture.run_outage(&["40P01"], begin, end).await;

    // The host's transactions never cause a serialization failure, so one is injected.
    let begin = async |fixture: &mut OutageFixture| fixture.fail_commits("40001").await;
    let end = async |fixture: &mut OutageFixture| fixture.run_sql(STOP_FAILING_COMMITS).await;
    fixture.run_outage(&["40001"], begin, end).await;
    fixture.finish(2, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_the_database_disk_was_full() {
    let mut fixture = OutageFixture::start(&[]).await;
    let begin = async |fixture: &mut OutageFixture| fixture.fail_commits("53100").await;
    let end = async |fixture: &mut OutageFixture| fixture.run_sql(STOP_FAILING_COMMITS).await;
    fixture.run_outage(&[FULL], begin, end).await;
    fixture.finish(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn writes_resume_after_a_real_disk_was_full_as_root() {
    let (server, disk) = Server::with_small_disk();
    let mut fixture = OutageFixture::start_on(server).await;
    let disk = disk.to_str().unwrap();
    let create = format!("CREATE TABLESPACE small LOCATION '{disk}'");
    fixture.run_sql(AssertSqlSafe(create)).await;
    fixture
        .run_sql(
            "DO $$ BEGIN FOR nth IN 0..7 LOOP
                EXECUTE format('ALTER TABLE versions_%s SET TABLESPACE small', nth);
            END LOOP; END $$",
        )
        .await;
    let begin = async |fixture: &mut OutageFixture| {
        fixture.server.fill_small_disk();
        // Partly filled pages still have free space.
        fixture.until_writing_fails().await;
    };
    let end = async |fixture: &mut OutageFixture| fixture.server.free_small_disk();
    fixture.run_outage(&[FULL], begin, end).await;
    fixture.finish(1, &[]).await;
}

/// Postgres shuts down when its WAL disk is full, and cannot start until space is freed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn writes_resume_after_the_wal_disk_was_full_as_root() {
    let server = Server::with_wal_on_small_disk();
    let mut fixture = OutageFixture::start_on(server).await;
    let begin = async |fixture: &mut OutageFixture| {
        fixture.server.fill_small_disk();
        // Some MiB of WAL are preallocated.
        while fixture.write_to_wal().await {}
    };
    let end = async |fixture: &mut OutageFixture| {
        let started = Instant::now();
        while !fixture.server.has_exited() {
            assert!(started.elapsed() < WAIT, "{}", fixture.server.log());
            fixture.write().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let log = fixture.server.log();
        assert!(
            log.contains("PANIC") && log.contains("No space left on device"),
            "{log}"
        );
        fixture.server.free_small_disk();
        fixture.server.stop();
        fixture.server.start_again();
    };
    fixture.run_outage(&["Postgres"], begin, end).await;
    // The outage may have outlasted the lease.
    let paused = captured_logs().matches(PAUSED).count();
    fixture.finish(1, &vec![PAUSED; paused]).await;
}

/// The device pushes far more than the host may buffer for one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inbound_buffering_is_bounded_while_the_database_is_frozen() {
    const MESSAGES: usize = 60;
    const BYTES: usize = 100_000;

    let mut fixture = OutageFixture::start(&[]).await;
    let mut device = fixture
        .kit
        .device(&fixture.account, &fixture.space, Initiator::Device);
    let did = device.device().did();

    let mut pushed = Vec::new();
    let mut messages = Vec::new();
    for _ in 0..MESSAGES {
        let version = device.create("app.note", body(&"x".repeat(BYTES)), now());
        let version = version.unwrap();
        pushed.push(version.id());
        messages.push(live_push(&did, &version.canonical()));
    }

    let id = fixture.space.id().to_string();
    let params = DialParams {
        space: &id,
        session: device.device().key(),
        read_keys: fixture.space.read_keys().collect(),
        nonce: Nonce(random_bytes(&mut SystemRandomness).unwrap()),
        extra_roots: Vec::new(),
    };
    let (mut pusher, mut responses) = push_only::open(&fixture.kit.url(), &params, None)
        .await
        .unwrap();

    fixture.proxy.freeze();
    let before = fixture.bytes_in().await;
    let longest = messages.iter().map(Vec::len).max().unwrap();
    let pushing = tokio::spawn(async move {
        for message in messages {
            pusher.send(message).await.unwrap();
        }
        pusher
    });

    let mut received = 0;
    while !captured_logs().contains(OUTAGE_LOG) || received < INBOUND_WINDOW / 2 {
        received = fixture.bytes_in().await - before;
        // The flow-control window, plus a message that is waiting for credit.
        assert!(received <= INBOUND_WINDOW + 2 * longest, "{received}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    fixture.proxy.thaw();
    let mut stored = HashSet::new();
    while stored.len() < MESSAGES {
        stored.extend(responses.next_stored().await.unwrap());
    }
    assert_eq!(stored, pushed.into_iter().collect());
    drop(pushing.await.unwrap());
}
