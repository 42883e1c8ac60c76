//! Runs `tests/browser/support.js` against the console of a cluster.

use std::path::Path;

use futures::TryStreamExt;
use minca_client::access;
use minca_client::advanced::connection::{Connection, Options};
use minca_record::content_id::ContentId;
use minca_record::hex;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use testkit::cluster::{Cluster, Role};
use testkit::{eventually, eventually_eq};

use crate::support::{BINARY, Tenant, body, member, now, open_folder, try_member};

/// Creates an account with one space, and asks to use the host. Returns the account and the space.
async fn apply(folder: &Path, url: &str) -> (String, String) {
    member(folder, &["init"]).await;
    let founded = member(folder, &["found", "Notes", "--json"]).await;
    let founded: serde_json::Value = serde_json::from_str(&founded).unwrap();
    member(folder, &["write", "app.note", "\"a note\""]).await;
    assert!(try_member(folder, &["host", "use", url]).await.is_err());
    let account = open_folder(folder).account().did().to_string();
    (account, founded["id"].as_str().unwrap().to_owned())
}

/// The tables and object keys that contain any of `ids`.
async fn traces(cluster: &Cluster, ids: &[String]) -> Vec<String> {
    let digests = ids
        .iter()
        .flat_map(|id| ContentId::parse(id))
        .map(|id| hex::encode(id.digest()));
    let encoded = ids
        .iter()
        .flat_map(|id| [id.clone(), hex::encode(id.as_bytes())]);
    let pattern = encoded.chain(digests).collect::<Vec<_>>().join("|");

    let mut database = PgConnection::connect(&cluster.database_url())
        .await
        .unwrap();
    let tables = "SELECT tablename::text FROM pg_tables WHERE schemaname = 'public'";
    let tables: Vec<String> = sqlx::query_scalar(tables)
        .fetch_all(&mut database)
        .await
        .unwrap();
    let mut found = Vec::new();
    for table in tables {
        let query = AssertSqlSafe(format!(
            "SELECT EXISTS (SELECT FROM {table} t WHERE t::text ~ $1)"
        ));
        let is_found: bool = sqlx::query_scalar(query)
            .bind(&pattern)
            .fetch_one(&mut database)
            .await
            .unwrap();
        found.extend(is_found.then_some(table));
    }

    let keys = cluster
        .bucket()
        .list(None)
        .map_ok(|object| object.location.to_string());
    let keys: Vec<String> = keys.try_collect().await.unwrap();
    found.extend(
        keys.into_iter()
            .filter(|key| ids.iter().any(|id| key.contains(id))),
    );

    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn support_requests_are_answered_in_chromium() {
    testkit::services::require("chromium");
    Box::pin(scenario()).await;
}

async fn scenario() {
    let mut cluster = Cluster::new(BINARY, &["--hosting-approval=true"]);
    let nodes = [Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    let [front, worker, _] = nodes;
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let url = format!("http://{}", cluster[front].address());
    let folder = tempfile::tempdir().unwrap();
    let [leaver, abuser, newcomer, archive] =
        ["leaver", "abuser", "newcomer", "account.tar"].map(|name| folder.path().join(name));
    let (account, notes) = apply(&leaver, &url).await;
    let (other, abusive) = apply(&abuser, &url).await;
    for (device, account) in [(&leaver, &account), (&abuser, &other)] {
        cluster.run(worker, &format!("admin allow {account}")).await;
        member(device, &["host", "use", &url]).await;
    }
    apply(&newcomer, &url).await;
    eventually!(
        cluster
            .run(front, "admin top --by storage")
            .await
            .contains("did:key")
    );

    // This device sends a record without the access change that it depends on.
    let tenant = Tenant::add(cluster.command(front, "carry add").into_std());
    let mut device = tenant.device();
    let stalled = tenant.space.id().to_string();
    let connection = Connection::open(&cluster[front].url(), &mut device, Options::default()).await;
    device
        .write(access::assign(&other, "editor"), now())
        .unwrap();
    let record = device.create("app.note", body("blocked"), now()).unwrap();
    let mut connection = connection.unwrap();
    connection.push(&mut device, &record).await.unwrap();
    eventually!(cluster.run(front, "admin stalled").await.contains(&stalled));

    let spaces = open_folder(&leaver).spaces().unwrap().into_iter();
    let ids: Vec<_> = spaces.map(|entry| entry.space.id().to_string()).collect();
    assert!(!traces(&cluster, &ids).await.is_empty());
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/browser/support.js"
    );
    let status = tokio::process::Command::new("node")
        .arg(script)
        .args([front, worker].map(|node| format!("http://{}", cluster[node].admin_address())))
        .args([
            cluster.run(front, "admin-token").await.trim(),
            &account,
            &abusive,
            &stalled,
        ])
        .arg(&archive)
        .status();
    assert!(status.await.unwrap().success());

    member(&newcomer, &["host", "use", &url]).await;
    assert!(
        member(&abuser, &["host", "status"])
            .await
            .contains("taken down")
    );
    let exported = backup::ArchiveReader::open(std::fs::File::open(archive).unwrap()).unwrap();
    assert!(
        exported
            .spaces()
            .any(|space| space.constitution.id().to_string() == notes)
    );
    eventually_eq!(traces(&cluster, &ids).await, [""; 0]);
    // The entry that records the account's admission is all that names it.
    assert_eq!(traces(&cluster, &[account]).await, ["audit_log"]);
    cluster.assert_healthy();
}
