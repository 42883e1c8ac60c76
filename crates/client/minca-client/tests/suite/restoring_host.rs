//! A host that is still restoring a space takes writes and joins, but never counts as complete.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use minca_client::verification::Coverage;
use minca_client::{Client, ClientError, Obstacle, ReduceOptions, SpaceHandle, Visibility};
use tempfile::TempDir;

use crate::support::clients::{publish, texts};
use crate::support::fake_host::{Behavior, FakeHost};

fn device(directory: &TempDir, name: &str) -> Client {
    Client::open_or_create(directory.path().join(name), None).unwrap()
}

async fn hosted_space(client: &Client) -> (FakeHost, SpaceHandle) {
    let space = client.found("Notes", Visibility::Private).unwrap();
    let constitution = space.description().unwrap().constitution_json();
    let host = FakeHost::start(constitution, Behavior::Normal).await;
    let nodes = [host.url()];
    client.manual().sync(space.id(), &nodes).await.unwrap();
    (host, space)
}

#[tokio::test]
async fn only_the_calls_that_need_all_versions_wait_for_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let [ann, bob] = ["ann", "bob"].map(|name| device(&directory, name));
    let (host, space) = hosted_space(&ann).await;
    let invite = space.members().invite(Some("editor")).unwrap();
    space.until_synced().await.unwrap();

    host.hosted().is_restoring.store(true, SeqCst);
    let joined = bob.join(&invite.text).await.unwrap();
    publish(&joined, "during the restore").await;
    space.until_synced().await.unwrap();
    assert_eq!(texts(&space), ["during the restore"]);

    ann.set_timeout(Duration::from_millis(500));
    let error = space.sync().await.unwrap_err();
    assert!(error.to_string().contains("still restoring"), "{error}");
    let plan = ann.plan_verification(None, Coverage::Sample).await.unwrap();
    let reports = plan.run(|_| {}).await.unwrap();
    assert!(format!("{reports:?}").contains("still restoring"));

    let account = bob.account().did();
    let members = space.members();
    let refused = members.remove(&account, ReduceOptions::default()).await;
    let Err(ClientError::Obstructed(obstacles)) = refused else {
        panic!("{refused:?}");
    };
    assert_matches!(&obstacles[..], [Obstacle::HostNotRead { cause, .. }] if cause.is_host_restoring());

    ann.set_timeout(Duration::from_secs(60));
    let options = ReduceOptions {
        skip_sync: true,
        ..ReduceOptions::default()
    };
    for _repeat in 0..2 {
        let removed = members.remove(&account, options).await.unwrap();
        assert_eq!(removed.confirmed_by.len(), 1, "{removed:?}");
    }

    host.hosted().is_restoring.store(false, SeqCst);
    space.sync().await.unwrap();
}
