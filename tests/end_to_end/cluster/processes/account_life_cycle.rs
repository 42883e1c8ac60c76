//! An account's life on a cluster, through `holdfast member`: a short link, a removal, and recovery
//! after the loss of every device.

use std::fs;
use std::path::Path;

use sqlx::{Connection, PgConnection};
use testkit::cluster::{Cluster, NodeId, Role};

use crate::support::{BINARY, create_link, member, recover, try_member};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_invites_removes_and_recovers_across_restarts() {
    Box::pin(scenario()).await;
}

async fn json(folder: &Path, line: &[&str]) -> serde_json::Value {
    serde_json::from_str(&member(folder, &[line, &["--json"]].concat()).await).unwrap()
}

/// Returns the sorted bodies of a space's notes. Fails if one is unreadable.
async fn notes(folder: &Path, space: &str) -> Vec<String> {
    let listed = member(folder, &["list", "app.note", "--space", space, "--json"]).await;
    let body = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        record["body"].as_str().unwrap().to_owned()
    };
    let mut notes: Vec<String> = listed.lines().map(body).collect();
    notes.sort();
    notes
}

async fn write(folder: &Path, space: &str, text: &str) {
    member(
        folder,
        &["write", "app.note", &format!("{text:?}"), "--space", space],
    )
    .await;
    member(folder, &["sync"]).await;
}

async fn scenario() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let nodes =
        [Role::Front, Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    let [a, b, workers @ ..] = nodes;
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let url = |cluster: &Cluster, front: NodeId| format!("http://{}", cluster[front].address());
    let lost = tempfile::tempdir().unwrap();
    let kept = tempfile::tempdir().unwrap();
    let alice = lost.path().join("alice");
    let [guest, carol, new_alice] = ["guest", "carol", "alice"].map(|name| kept.path().join(name));

    // Alice has two spaces of her own. Carol is a member of one, and Alice of Carol's.
    let code = json(&alice, &["init"]).await["recoveryCode"].take();
    member(&carol, &["init"]).await;
    let found = async |folder: &Path, name: &str| {
        let id = json(folder, &["found", name]).await["id"].take();
        member(folder, &["host", "use", &url(&cluster, a)]).await;
        id.as_str().unwrap().to_owned()
    };
    let club = found(&alice, "Club").await;
    let diary = found(&alice, "Diary").await;
    let garden = found(&carol, "Garden").await;
    for (inviter, invitee, space) in [(&alice, &carol, &club), (&carol, &alice, &garden)] {
        let link = create_link(inviter, &["open", "editor", "--space", space]).await;
        member(invitee, &["join", &link]).await;
        member(invitee, &["sync"]).await;
        write(invitee, space, "joined").await;
    }
    write(&alice, &diary, "private").await;
    let film = kept.path().join("film");
    let content = vec![7; 600_000];
    fs::write(&film, &content).unwrap();
    let put = ["file", "put", film.to_str().unwrap(), "--space", &diary];
    let film_key = json(&alice, &put).await["key"].take();
    let link = create_link(&alice, &["open", "editor", "--space", &club]).await;

    // Everything restarts while Alice is offline, except for the front-end that the link names.
    for node in nodes {
        cluster.kill(node);
    }
    cluster.postgres().crash();
    cluster.postgres().start_again();
    // Mail expires after two weeks at most, so the link must not depend on it.
    let mut database = PgConnection::connect(&cluster.postgres().url())
        .await
        .unwrap();
    let deleted = sqlx::query("DELETE FROM mail").execute(&mut database).await;
    assert_eq!(deleted.unwrap().rows_affected(), 3);
    cluster.start_all(&[b, workers[0], workers[1]]).await;
    let joined = json(&guest, &["join", &link, "--node", &cluster[b].url_text()]).await;
    assert!(member(&guest, &["sync"]).await.contains("Joined as editor"));
    write(&guest, &club, "from the guest").await;
    assert_eq!(notes(&guest, &club).await, ["from the guest", "joined"]);

    cluster.start(a).await;
    member(&alice, &["sync"]).await;
    member(
        &alice,
        &[
            "remove",
            joined["account"].as_str().unwrap(),
            "--space",
            &club,
        ],
    )
    .await;
    write(&alice, &club, "after the removal").await;
    let sync = ["sync", "--space", &club];
    assert!(try_member(&guest, &sync).await.is_err());
    assert!(try_member(&guest, &["join", &link]).await.is_err());
    assert_eq!(notes(&guest, &club).await, ["from the guest", "joined"]);
    // Carol's only device was offline during the key change.
    member(&carol, &["sync"]).await;
    write(&carol, &club, "under the new key").await;

    // Carol changes her space's key after Alice's last sync, so Alice's registry has the old one.
    drop(lost);
    member(&carol, &["key", "change", "--space", &garden]).await;
    write(&carol, &garden, "rekeyed").await;
    cluster.kill(a);
    // The account knows its host only at the other front-end's address.
    let old_url = url(&cluster, a);
    let new_url = url(&cluster, b);
    recover(&new_alice, &new_url, code.as_str().unwrap())
        .await
        .unwrap_err();
    member(&new_alice, &["host", "move", &old_url, &new_url]).await;
    let all = [
        "after the removal",
        "from the guest",
        "joined",
        "under the new key",
    ];
    assert_eq!(notes(&new_alice, &club).await, all);
    assert_eq!(notes(&new_alice, &garden).await, ["joined", "rekeyed"]);
    write(&new_alice, &diary, "recovered").await;
    assert_eq!(notes(&new_alice, &diary).await, ["private", "recovered"]);
    let copy = kept.path().join("copy");
    let get = [
        "file",
        "get",
        film_key.as_str().unwrap(),
        copy.to_str().unwrap(),
        "--space",
        &diary,
    ];
    member(&new_alice, &get).await;
    assert_eq!(fs::read(copy).unwrap(), content);
}
