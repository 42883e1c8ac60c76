//! A cluster behaves like one host: every change is made at one process and observed at another.

use std::time::Duration;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::hosts::HostClient;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::update_passes;
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness};
use minca_record::constitution::Visibility;
use store::Store;
use store::postgres::PostgresOptions;
use testkit::cluster::{Cluster, Node, Role};

use crate::cluster::device::Device;
use crate::cluster::until;
use crate::support::{
    BINARY, WAIT, assert_not_a_reader, body, content, new_account_with_space, new_device,
    new_space_for, now, replica, write_file_record,
};

/// A device that dials once, so that every refusal and close code is visible.
struct Peer {
    replica: Replica,
    connection: Connection,
}

impl Peer {
    async fn connect(front: &Node, mut replica: Replica) -> Box<Peer> {
        let mut connection = Connection::open(&front.url(), &mut replica, Options::default())
            .await
            .unwrap();
        Box::pin(connection.sync_until_level(&mut replica, WAIT))
            .await
            .unwrap();
        Box::new(Peer {
            replica,
            connection,
        })
    }

    async fn assert_closed(&mut self, code: &str) {
        let end = Box::pin(self.connection.drive(&mut self.replica, WAIT, |_| false));
        let end = end.await.unwrap_err().to_string();
        assert!(end.contains(code), "{end}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_made_at_one_process_take_effect_at_the_others() {
    Box::pin(scenario()).await;
}

async fn scenario() {
    let mut cluster = Cluster::new(BINARY, &["--lease-ttl=30s"]);
    let nodes =
        [Role::Front, Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let options = PostgresOptions::new(&cluster.postgres().url(), 4, Duration::from_secs(60));
    let store = Store::open_postgres(&options.unwrap()).await.unwrap();
    let [a, b, workers @ ..] = nodes;
    let admin = async |command: &str| cluster.run(a, command).await;

    // One space on each worker, so one pass crosses to the other worker.
    let (account, shared) = new_account_with_space(Visibility::Private);
    let map = store.cluster_snapshot().await.unwrap();
    let owner = |space: &Space| map.owner(store.shard_of(&space.id())).unwrap().info.id;
    let mut others = std::iter::repeat_with(|| new_space_for(&account, Visibility::Private));
    let other = others.find(|space| owner(space) != owner(&shared)).unwrap();
    let join = async |space: &Space| {
        Box::pin(Peer::connect(&cluster[b], new_device(&account, space))).await
    };
    let assert_refused = async |space: &Space, code: &str| {
        let url = cluster[b].url();
        let mut replica = new_device(&account, space);
        let opened = Box::pin(Connection::open(&url, &mut replica, Options::default())).await;
        assert_eq!(
            opened.err().map(|error| error.to_string().contains(code)),
            Some(true)
        );
    };

    // Attach and passes.
    let client = HostClient::new(&format!("http://{}", cluster[a].address()));
    let host = client.describe().await.unwrap().did;
    let key = testkit::signer::key(1);
    let subscriber = client.subscription(host, key.clone());
    let carry_space = account_spaces::carry_space(&account, &host, 0).unwrap();
    let mut carry = new_device(&account, &carry_space);
    let invite =
        account_spaces::create_invite(&mut carry, carry_space.current_key().unwrap(), now());
    subscriber
        .attach(&account.did(), &invite.unwrap())
        .await
        .unwrap();
    assert_refused(&shared, "4003").await;
    update_passes(&mut carry, &[shared.clone(), other.clone()], now()).unwrap();
    Peer::connect(&cluster[a], carry).await;

    // Replacement.
    let mut older = join(&other).await;
    Peer::connect(&cluster[a], replica(&other, older.replica.device().clone())).await;
    older.assert_closed("4009").await;

    // A live write, a file and a key change.
    let [mut writer, mut reader] =
        [a, b].map(|front| Box::new(Device::new(&account, &shared, &[cluster[front].url()], 0)));
    reader.sync(&[], &[].into()).await;
    let bytes = content(270_000);
    let (version, file) = write_file_record(
        &mut writer.replica,
        "app.file",
        "file",
        &mut &bytes[..],
        now(),
    );
    until("the host stores the file", async || {
        writer.offer(&file).await
    })
    .await;
    reader.sync(&[], &[version.id()].into()).await;
    assert!(reader.download(&file).await == Some(bytes));
    let key_change = writer.replica.key_writer().change_key(now()).unwrap();
    writer.sync(&key_change, &[].into()).await;
    let stranger = Account::new(&mut SystemRandomness).unwrap();
    assert_not_a_reader(&cluster[b].url(), &mut new_device(&stranger, &shared)).await;
    join(&shared).await;
    let shared = writer.replica.space().clone();

    // Suspension of a space, an account and an address.
    for (target, spaces, close, refusal) in [
        (other.id().to_string(), vec![&other], "4003", "4003"),
        (
            account.did().to_string(),
            vec![&shared, &other],
            "4003",
            "4003",
        ),
        ("127.0.0.1".to_owned(), vec![&other], "1013", "429"),
    ] {
        let peers = futures::future::join_all(spaces.iter().map(|space| join(space))).await;
        admin(&format!("admin suspend {target}")).await;
        for (mut peer, space) in peers.into_iter().zip(spaces) {
            peer.assert_closed(close).await;
            assert_refused(space, refusal).await;
        }
        admin(&format!("admin resume {target}")).await;
    }
    let other_client = HostClient::new(&format!("http://{}", cluster[b].address()));
    until("the address is served again", async || {
        other_client.describe().await.is_ok()
    })
    .await;

    // The file on one worker uses up the quota of the space on the other.
    // The space is open while its quota changes.
    let peer = join(&other).await;
    admin(&format!("admin quota {} 250000", key.did())).await;
    let mut uploader = Box::new(Device::new(&account, &other, &[cluster[b].url()], 0));
    let (_, file) = write_file_record(
        &mut uploader.replica,
        "app.file",
        "file",
        &mut &b"small"[..],
        now(),
    );
    assert!(!uploader.offer(&file).await);
    admin(&format!("admin quota {} default", key.did())).await;
    uploader
        .replica
        .create("app.note", body("below the quota"), now())
        .unwrap();
    until("the host accepts files again", async || {
        uploader.offer(&file).await
    })
    .await;
    drop(peer);

    for (node, command, expected) in [(a, "bucket pause", 1.0), (workers[0], "bucket resume", 0.0)]
    {
        cluster.run(node, command).await;
        for worker in workers {
            assert_eq!(
                cluster[worker]
                    .metric("minca_host_maintenance_paused")
                    .await,
                expected
            );
        }
    }

    let peers = [join(&shared).await, join(&other).await];
    subscriber.detach().await.unwrap();
    for mut peer in peers {
        peer.assert_closed("4003").await;
    }
    assert_refused(&other, "4003").await;
    cluster.assert_healthy();
}
