//! Start-up, commands, shutdown and recovery of a host whose roles run in several processes.

use std::path::Path;
use std::process::Command;

use futures::future::join_all;
use server::roles::{Host, LinkKind};
use testkit::cluster::{Cluster, NodeId, Role, Route};
use testkit::postgres_server::Server;
use testkit::{eventually, eventually_eq};

use crate::support::{
    BINARY, Process, Tenant, config_from_flags, expect_failure, expect_success, holdfast,
    migrate_with_shards, responds_with, run_command, try_sync,
};

#[test]
fn invalid_role_and_link_settings_are_refused_before_anything_is_created() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    for (flags, expected) in [
        ("--role=front", "need Postgres"),
        ("--link-listen=127.0.0.1:4443", "need Postgres"),
        (
            "--store-url=postgres://db --link-advertise=0.0.0.0",
            "not a wildcard",
        ),
        (
            "--store-url=postgres://db --link-ca-file=ca.pem",
            "set all of",
        ),
    ] {
        let text = expect_failure(&mut holdfast(&data, &format!("serve {flags}")));
        assert!(text.contains(expected), "{text}");
    }
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_starts_agree_on_one_key_and_one_bucket_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 4).await;
    let root = tempfile::tempdir().unwrap();
    let path =
        |name: &str, index: usize| format!("--{name}={}/{name}{index}", root.path().display());
    // Two processes for each combination of two keys and two buckets.
    let configs: Vec<_> = (0..8)
        .map(|index| {
            config_from_flags(&[
                &format!("--store-url={}", server.url()),
                &path("data", index),
                &path("host-key", index % 2),
                &path("bucket-folder", index / 2 % 2),
                "--listen=127.0.0.1:0",
                "--metrics-listen=127.0.0.1:0",
            ])
        })
        .collect();
    let starts = configs
        .iter()
        .map(|config| Host::start(config, LinkKind::Channel));
    let mut winners = Vec::new();
    for (index, result) in join_all(starts).await.into_iter().enumerate() {
        match result.map_err(|error| error.to_string()) {
            Ok(host) => {
                winners.push((index % 4, host.did()));
                assert!(host.stop().await);
            }
            Err(text) => assert!(
                text.contains("host key") || text.contains("bucket is empty"),
                "{text}"
            ),
        }
    }
    assert_eq!(winners, [winners[0]; 2]);
}

/// A command with a node's settings, but no data folder and no writable working directory. Where
/// mounting is allowed, the root and temporary file systems are read-only too.
fn stateless(cluster: &Cluster, node: NodeId, arguments: &str) -> Command {
    let mut command = Command::new(BINARY);
    if Command::new("unshare")
        .args(["-m", "true"])
        .status()
        .is_ok_and(|status| status.success())
    {
        let script = r#"for path in /tmp /var/tmp; do mount --rbind $path $path; done
            for path in /tmp /var/tmp /; do mount -o remount,bind,ro $path; done
            exec "$0" "$@""#;
        command = Command::new("unshare");
        command.args(["-m", "sh", "-ec", script, BINARY]);
    }
    let settings = cluster.command(node, "").into_std();
    command
        .envs(
            settings
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .env_remove("HOLDFAST_DATA")
        .current_dir("/proc")
        .args(arguments.split(' '));
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_served_administered_and_restored_without_a_writable_disk() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let nodes = [Role::All; 2].map(|role| cluster.define(role));
    let unused = cluster.define(Role::All);
    let logs = tempfile::tempdir().unwrap();
    let start = |logs: &Path| {
        let processes = nodes.map(|node| {
            // `doctor` finds a process without a data folder at the metrics address of its
            // settings.
            let metrics = format!("--metrics-listen={}", cluster[node].metrics_address());
            Process::spawn(stateless(&cluster, node, "serve"), logs, &[&metrics])
        });
        processes.map(Process::until_serving)
    };
    let run = |node, arguments: &str, succeeds| {
        run_command(&mut stateless(&cluster, node, arguments), succeeds)
    };
    let key = logs.path().join("missing.key");
    let text = run(
        unused,
        &format!("serve --host-key={}", key.display()),
        false,
    );
    assert!(
        text.contains("holdfast key --create") && !key.exists(),
        "{text}"
    );
    let hosts = start(logs.path());
    let has_route =
        std::net::UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect("198.51.100.1:9"));
    if has_route.is_ok() {
        assert!(!run(nodes[0], "admin cluster", true).contains("127.0.0.1"));
    }
    let tenant = Tenant::add(stateless(&cluster, nodes[0], "carry add"));
    // Only one of the two owns the space.
    tenant.write(&hosts[0].url, "a").await;
    tenant.write(&hosts[1].url, "b").await;

    let id = tenant.space.id().to_string();
    let token = logs.path().join("token");
    let remote = format!(
        "carry list --admin-url=http://{} --admin-token-file={} --host-key=/missing",
        cluster[nodes[1]].admin_address(),
        token.display()
    );
    std::fs::write(&token, run(unused, "admin-token", true)).unwrap();
    assert!(run(unused, &remote, true).contains(&id));
    std::fs::write(&token, "a-token-of-another-host").unwrap();
    assert!(run(unused, &remote, false).contains("rejected the token"));
    assert!(run(nodes[0], "doctor", true).contains("workers: 2, all reachable"));
    let [suspend, resume] = ["suspend", "resume"].map(|verb| format!("admin {verb} {id}"));
    for command in ["bucket pause", "bucket resume", &suspend, "verify", &resume] {
        run(nodes[1], command, true);
    }
    assert!(run(unused, "restore", false).contains("workers are running"));
    for node in [unused, nodes[0]] {
        assert!(run(node, "verify --repair", true).contains("No differences found"));
    }
    for host in hosts {
        assert!(host.stop());
    }

    cluster.erase_database();
    run(unused, "restore", true);
    assert!(run(unused, "carry list", true).contains(&id));
    for host in &start(logs.path()) {
        eventually_eq!(tenant.read(&host.url).await, "a,b");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_waits_out_a_bucket_outage_at_start_up_but_not_a_misconfiguration() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let node = cluster.define(Role::Front);
    for flag in ["--bucket-url=s3://missing", "--bucket-key-id=unknown"] {
        let text = expect_failure(cluster.command(node, "serve").arg(flag).as_std_mut());
        assert!(text.contains("bucket check failed"), "{text}");
    }
    let metrics = cluster[node].metrics_address();
    cluster[node].proxy(Route::Bucket).reset();
    tokio::select! {
        () = cluster.start(node) => panic!("ready without a bucket"),
        () = async { eventually!(responds_with(metrics, "/ready", 503, "bucket check failed").await) } => {}
    }
    assert!(responds_with(metrics, "/live", 200, "").await);
    cluster[node].proxy(Route::Bucket).heal();
    eventually!(cluster[node].is_ready().await);
    assert!(responds_with(metrics, "/metrics", 200, "minca_host_handshakes_waiting").await);

    cluster[node].proxy(Route::Postgres).blackhole();
    eventually!(cluster[node].log().contains("the query timed out"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_worker_takes_no_shards_until_its_advertised_address_works() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let node = cluster.define(Role::Worker);
    let metrics = cluster[node].metrics_address();
    cluster[node].proxy(Route::Link).reset();
    tokio::select! {
        () = cluster.start(node) => panic!("ready although unreachable"),
        () = async { eventually!(responds_with(metrics, "/ready", 503, "link.advertise").await) } => {}
    }
    cluster
        .postgres()
        .run_sql("DO 'BEGIN ASSERT NOT EXISTS (SELECT FROM workers); END'");
    cluster[node].proxy(Route::Link).heal();
    eventually!(cluster[node].is_ready().await);
    cluster.until_balanced().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readiness_and_diagnostics_follow_the_role_in_a_cluster() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let front = cluster.add(Role::Front).await;
    let text = expect_failure(cluster.command(front, "doctor --role=front").as_std_mut());
    assert!(text.contains("no worker is running"), "{text}");
    let worker = cluster.add(Role::Worker).await;
    assert!(std::net::TcpStream::connect(cluster[worker].address()).is_err());

    cluster[worker].proxy(Route::Link).reset();
    let text = expect_failure(cluster.command(front, "doctor").as_std_mut());
    assert!(text.contains("This is a loopback address"), "{text}");
    cluster[worker].proxy(Route::Link).heal();

    // A pending backup is not reported as a problem. Later it delays the worker's shutdown.
    cluster[worker].proxy(Route::Bucket).blackhole();
    let tenant = Tenant::add(cluster.command(front, "carry add").into_std());
    tenant.write(&cluster[front].url(), "a").await;
    cluster.run(front, "verify").await;

    cluster[front].proxy(Route::Postgres).reset();
    eventually!(!cluster[front].is_ready().await);
    assert_eq!(tenant.read(&cluster[front].url()).await, "a");
    cluster[front].proxy(Route::Postgres).heal();
    eventually!(cluster[front].is_ready().await);

    expect_success(Command::new("kill").arg(cluster[worker].pid().to_string()));
    let metrics = cluster[worker].metrics_address();
    eventually!(responds_with(metrics, "/ready", 503, "shutting down").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_from_a_rollback_and_mistakes_no_handover_for_one() {
    let mut cluster = Cluster::new(BINARY, &["--bucket-flush-interval=1s"]);
    let nodes =
        [Role::Front, Role::All, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&nodes).await;
    let front = nodes[0];
    let url = cluster[nodes[0]].url();
    let add = |cluster: &Cluster| Tenant::add(cluster.command(front, "carry add").into_std());
    let mut tenants: Vec<_> = (0..6).map(|_| add(&cluster)).collect();
    cluster.postgres().base_backup();
    tenants.extend((0..6).map(|_| add(&cluster)));

    // All workers write checkpoints while shards move and `verify` reads.
    let writes = join_all(tenants.iter().map(|tenant| tenant.write(&url, "a")));
    let verify = cluster.command(front, "verify").output();
    let (_, verified, ()) = tokio::join!(writes, verify, async {
        cluster.stop(nodes[3]).await;
        cluster.start(nodes[3]).await;
    });
    assert!(verified.as_ref().unwrap().status.success(), "{verified:?}");
    cluster.until_balanced().await;
    let token = cluster.run(front, "admin-token").await;
    let admin = format!("http://{}", cluster[front].admin_address());
    let admin = holdfast::admin_client::AdminClient::at(&admin, token.trim());
    admin
        .send(hyper::Method::POST, "/admin/flush", Vec::new())
        .await
        .unwrap();
    cluster.assert_healthy();

    let mut device = tenants[0].write(&url, "b").await;
    cluster.postgres().fail_over();
    for node in nodes {
        eventually!(cluster[node].log().contains("serving again"));
    }
    eventually!(try_sync(&url, &mut device).await);
    eventually_eq!(tenants[0].read(&cluster[nodes[1]].url()).await, "a,b");
    for tenant in &tenants[1..] {
        eventually_eq!(tenant.read(&url).await, "a");
    }
    cluster.until_balanced().await;
    cluster.run(front, "verify").await;
    let merges = nodes.map(|node| cluster[node].log().matches("merging the bucket").count());
    assert_eq!(merges.iter().sum::<usize>(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_standby_is_named_and_does_not_exhaust_the_sessions_of_a_cluster() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let front = cluster.add(Role::Front).await;
    let worker = cluster.add(Role::Worker).await;
    cluster.until_balanced().await;
    cluster.run_sql("ALTER SYSTEM SET synchronous_standby_names = 'gone'");
    cluster.run_sql("SELECT pg_reload_conf()");

    // Each probe takes seconds to fail, and the next one follows at once.
    let failed = |result| {
        format!(r#"minca_host_database_operations_total{{operation="probe",result="{result}"}}"#)
    };
    for probes in 1..=3 {
        eventually!({
            let cancelled = cluster[worker].metric(&failed("cancelled")).await;
            cancelled + cluster[worker].metric(&failed("error")).await >= f64::from(probes)
        });
    }
    cluster.run_sql(
        "DO $$ BEGIN ASSERT (SELECT count(DISTINCT pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE wait_event = 'SyncRep' AND relation = 'runs'::regclass) <= 1; END $$",
    );
    let text = expect_failure(cluster.command(front, "doctor").as_std_mut());
    assert!(text.contains("standby_names = 'gone'"), "{text}");
    assert!(!text.contains("no worker is running"), "{text}");

    cluster.run_sql("ALTER SYSTEM RESET synchronous_standby_names");
    cluster.run_sql("SELECT pg_reload_conf()");
    eventually!(cluster[worker].is_ready().await && cluster[front].is_ready().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_and_the_metrics_of_a_cluster_show_the_phases_of_a_recovery() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let node = cluster.add(Role::All).await;
    Tenant::add(cluster.command(node, "carry add").into_std());
    cluster.stop(node).await;
    let doctor = async |cluster: &Cluster, expected: &str| {
        let output = cluster.command(node, "doctor").output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.contains(expected), "{text}");
        text
    };

    cluster.run_sql("UPDATE spaces SET restore_priority = 0");
    doctor(&cluster, "with 1 space left to restore").await;
    cluster.run_sql("UPDATE spaces SET restore_priority = NULL");
    cluster.run_sql("INSERT INTO host_properties (name, value) VALUES ('restoring', '')");
    doctor(&cluster, "warn  consistency    a recovery is in its last").await;
    cluster.run_sql("UPDATE watermark SET recovering = true");
    doctor(&cluster, "no process is running it").await;

    // Another process appears to run the merge.
    cluster.run_sql(
        "UPDATE leases SET holder = '0123456789abcdef', expires_at = now() + interval '1 hour'",
    );
    cluster.spawn(node);
    let metrics = cluster[node].metrics_address();
    eventually!(responds_with(metrics, "/ready", 503, "recovering the database").await);
    assert!(cluster[node].metric("minca_host_recovering").await > 0.0);
    let text = doctor(&cluster, "a recovery is merging the bucket").await;
    assert!(!text.contains("worker"), "{text}");

    cluster.run_sql("UPDATE leases SET holder = NULL");
    eventually!(cluster[node].is_ready().await);
    assert!(cluster[node].metric("minca_host_recovering").await < 1.0);
    eventually!(responds_with(metrics, "/metrics", 200, "\nminca_host_spaces_to_restore ").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_drops_the_upgrade_fails_doctor_in_a_cluster() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("--hosting-url=http://{}", listener.local_addr().unwrap());
    let mut cluster = Cluster::new(BINARY, &[&url, "--hosting-approval=true"]);
    let node = cluster.define(Role::All);
    let host = cluster[node].address();
    let forward_without_headers = move |uri: axum::http::Uri| async move {
        let builder = outbound::client_builder(&[]).unwrap();
        let client = builder.no_proxy().build().unwrap();
        let response = client.get(format!("http://{host}{uri}")).send().await;
        let response = response.unwrap();
        (response.status(), response.bytes().await.unwrap())
    };
    let routes: axum::Router = axum::Router::new().fallback(forward_without_headers);
    tokio::spawn(axum::serve(listener, routes).into_future());
    cluster.start(node).await;

    // The second command finds no local process, and checks the address itself.
    for command in ["doctor", "doctor --metrics-listen=127.0.0.1:0"] {
        eventually!({
            let output = cluster.command(node, command).output().await.unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            text.lines().any(|line| {
                line.starts_with("fail  host ") && line.contains("does not forward WebSockets")
            })
        });
    }
}
