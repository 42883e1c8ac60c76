//! Several API instances, each with its own connections, on one Postgres and one bucket.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use admin::AdminToken;
use billing::policy::Policy;
use billing::subscription::Subscription;
use control_plane::jobs::Sweep;
use control_plane::settings::Settings;
use futures::StreamExt;
use futures::future::join_all;
use minca_hosting::subscription::SubscriptionId;
use minca_record::derive::identity_key;
use store::postgres::{PostgresOptions, migrate};
use store::{Holder, Store, SubscriptionChange, WorkerInfo, WorkerLoad};
use tempfile::TempDir;
use testkit::eventually;
use testkit::postgres_server::Server;
use tokio::net::TcpListener;

use super::attach::{DAY, SignedCall, attach_body, secret, status};
use super::{Host, NOW, assert_error, key, settings};

struct Cluster {
    options: PostgresOptions,
    folder: Arc<TempDir>,
    _server: Server,
}

impl Cluster {
    async fn start() -> Cluster {
        let server = Server::start();
        let options = PostgresOptions::new(&server.url(), 8, Duration::from_secs(3_600)).unwrap();
        migrate(&options, Some(4)).await.unwrap();
        Cluster {
            options,
            folder: Arc::new(tempfile::tempdir().unwrap()),
            _server: server,
        }
    }

    async fn add_host(&self, settings: &Settings, policy: Policy, clock: fn() -> u64) -> Host {
        let store = Arc::new(Store::open_postgres(&self.options).await.unwrap());
        Host::start_follower(store, Arc::clone(&self.folder), settings, policy, clock).await
    }

    /// Sends one request to an admin API in `host`'s process, and returns the status code.
    async fn admin_request(&self, host: &Host, method_and_path: &str, body: &str) -> u16 {
        let store = Arc::new(Store::open_postgres(&self.options).await.unwrap());
        let admin = crate::admin_context(&store, &host.service, now).await;
        let routes = admin::routes(admin, AdminToken::new("token"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, routes).into_future());
        let request = format!(
            "{method_and_path} HTTP/1.1\r\nHost: host\r\nAuthorization: Bearer token\r\n\
             Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response =
            testkit::raw_client::http(address, request.as_bytes(), Duration::from_secs(60));
        response.await.unwrap().status
    }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn limits_are_shared_survive_a_restart_and_ignore_unknown_keys() {
    let cluster = Cluster::start().await;
    let settings = Settings {
        carry_calls_per_hour: 4,
        new_subscriptions_per_day: 3,
        requests_per_minute: 6_000,
        failures_per_minute: 6_000,
        ..settings()
    };
    let add_host = || cluster.add_host(&settings, Policy::free(None), || NOW);
    let hosts = [add_host().await, add_host().await];
    hosts[0].become_leader().await;
    let body = attach_body(&key("account"), None);
    let subscriber = |n| identity_key(&[n; 32]);
    let attach = |n, at| SignedCall::new("PUT", &subscriber(n), body.clone(), at);
    let count_accepted = async |calls: Vec<SignedCall>| {
        let requests = calls.iter().zip(hosts.iter().cycle());
        let mut responses = join_all(requests.map(|(call, host)| call.send(host))).await;
        responses.retain(|response| response.status != 200);
        for response in &responses {
            assert_error(response, 429);
            assert!(response.header("retry-after").is_some());
        }
        calls.len() - responses.len()
    };
    status(&attach(1, NOW).send(&hosts[1]).await);
    assert_eq!(
        count_accepted((2..12).map(|n| attach(n, NOW)).collect()).await,
        2
    );
    assert_eq!(
        count_accepted((1..11).map(|n| attach(1, NOW + n)).collect()).await,
        3
    );

    drop(hosts);
    let host = add_host().await;
    for n in [1, 12] {
        assert_error(&attach(n, NOW + 20).send(&host).await, 429);
    }

    let mut seed = 0_u64;
    eventually!({
        seed += 1;
        let unknown_key = identity_key(&seed.to_be_bytes().repeat(4));
        let calls: Vec<_> = (0..20)
            .map(|n| SignedCall::new("DELETE", &unknown_key, Vec::new(), NOW + n))
            .collect();
        let responses = join_all(calls.iter().map(|call| call.send(&host))).await;
        responses.iter().any(|response| response.status == 429)
    });
    assert!(seed < 300, "the flood ran into the general request limit");
    let rows = host.store.prune_rate_limits(now() + 2 * DAY).await.unwrap();
    assert_eq!(rows, 4, "one address and three subscriptions");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_request_writes_its_backup_without_a_leader_and_replays_have_no_effect_anywhere() {
    let cluster = Cluster::start().await;
    let settings = settings();
    let add_host = || cluster.add_host(&settings, Policy::free(None), || NOW);
    let follower = add_host().await;
    let leader = add_host().await;
    let subscriber = key("subscription");
    let attach = SignedCall::new("PUT", &subscriber, attach_body(&key("account"), None), NOW);
    assert_eq!(status(&attach.send(&follower).await)["carrying"], true);
    assert_eq!(follower.backup(), follower.subscription_row().await);
    leader.become_leader().await;

    let revision = leader.subscription_row().await.unwrap().revision;
    let detach = SignedCall::new("DELETE", &subscriber, Vec::new(), NOW);
    for call in [&detach, &attach] {
        for response in join_all([call.send(&follower), call.send(&leader)]).await {
            assert_eq!(status(&response)["carrying"], false);
        }
    }
    // One revision for the detach, and one for its notice.
    assert_eq!(leader.backup().unwrap().revision, revision + 2);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn only_the_current_leader_runs_jobs_and_any_instance_sweeps_on_request() {
    let cluster = Cluster::start().await;
    let settings = settings();
    let add_host = || cluster.add_host(&settings, Policy::paid(), now);
    let old = add_host().await;
    let new = add_host().await;
    let lapsed = Subscription::new(SubscriptionId::Account(key("subscription").did()), 1);
    let insert = SubscriptionChange::new(&lapsed, None);
    // Starts the retention clock before there is a subscription from 1970.
    assert!(Sweep::new(&old.service).run().await.unwrap().ran);
    old.store.write_subscription(&insert).await.unwrap();

    let stale = super::acquire_leadership(&old.store).await;
    old.store.release_leases(&[*stale.lease()]).await.unwrap();
    let current = super::acquire_leadership(&new.store).await;
    old.leadership.send_replace(Some(stale));
    let failing =
        || ["sweep", "record_backup", "prune_rate_limits"].map(|job| old.metrics.failing(job));
    eventually!(failing() == [1; 3]);
    assert_eq!(
        (old.subscription_row().await, old.backup()),
        (Some(lapsed.clone()), None)
    );
    old.leadership.send_replace(None);
    eventually!(failing() == [0; 3]);

    assert_eq!(
        Sweep::new(&old.service)
            .run()
            .await
            .unwrap()
            .deleted_subscriptions,
        1
    );

    // The hourly sweep runs at the start of a term, in a former leader too.
    new.store.write_subscription(&insert).await.unwrap();
    new.leadership.send_replace(Some(current));
    eventually!(new.subscription_row().await.is_none());
    new.jobs.stop().await;
    new.store.release_leases(&[*current.lease()]).await.unwrap();
    new.store.write_subscription(&insert).await.unwrap();
    old.become_leader().await;
    eventually!(old.subscription_row().await.is_none());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_operators_flush_and_the_last_workers_stop_include_subscriptions() {
    let cluster = Cluster::start().await;
    let host = cluster.add_host(&settings(), Policy::paid(), now).await;
    let bucket = host.bucket().await;
    let secret = secret();
    let backups = || bucket.list_subscriptions(&secret).count();
    let subscribe = async |n| {
        let row = Subscription::new(SubscriptionId::Account(identity_key(&[n; 32]).did()), NOW);
        let change = SubscriptionChange::new(&row, None);
        host.store.write_subscription(&change).await.unwrap();
    };
    join_all((0..10).map(&subscribe)).await;
    // A file in place of the directory makes the backup fail.
    let obstacle = cluster.folder.path().join("bucket/host/revisions");
    std::fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
    std::fs::write(&obstacle, b"").unwrap();
    assert_eq!(
        cluster.admin_request(&host, "POST /admin/flush", "").await,
        503
    );
    assert!(!host.service.backups().flush_if_last().await);
    std::fs::remove_file(&obstacle).unwrap();
    assert_eq!(
        cluster.admin_request(&host, "POST /admin/flush", "").await,
        204
    );
    assert_eq!(backups().await, 10);

    subscribe(10).await;
    let other = WorkerInfo {
        id: Holder([2; 16]),
        name: "other".to_owned(),
        address: None,
        version: "0".to_owned(),
    };
    let load = WorkerLoad::default();
    let ttl = Duration::from_secs(3_600);
    host.store.heartbeat(&other, load, &[], ttl).await.unwrap();
    for (is_draining, expected) in [(false, 10), (true, 11)] {
        host.store
            .set_draining(other.id, is_draining)
            .await
            .unwrap();
        assert!(host.service.backups().flush_if_last().await);
        assert_eq!(backups().await, expected);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_late_backup_does_not_undo_a_shortened_paid_period() {
    let cluster = Cluster::start().await;
    let host = cluster.add_host(&settings(), Policy::paid(), now).await;
    let id = SubscriptionId::Account(key("subscription").did());
    let route = format!("PUT /admin/subscriptions/{id}/paid-until");
    for paid_until in [NOW + DAY, NOW] {
        // A slow writer records a superseded revision.
        host.store
            .mark_backed_up(
                &store::RecordKey::subscription(&id),
                0,
                store::BackupKind::Revision,
            )
            .await
            .unwrap();
        let body = format!(r#"{{"paid_until":{paid_until}}}"#);
        assert_eq!(cluster.admin_request(&host, &route, &body).await, 200);
        assert_eq!(host.backup().unwrap().paid_until, paid_until);
    }
}
