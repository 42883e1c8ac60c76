//! Deleting a space on a running host.

use minca_record::constitution::Visibility;
use testkit::eventually;

use crate::support::{Initiator, Kit, WAIT, body, new_account_with_space, now, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_space_leaves_no_data_and_can_be_hosted_again() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut device = kit.device(&account, &space, Initiator::Device);
    device.create("app.note", body("one"), now()).unwrap();
    let mut connection = kit.connect(&mut device).await;
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    kit.host().control().flush().await.unwrap();
    let folder = kit.bucket().join(space.id().to_string());
    assert!(folder.exists());

    assert!(kit.host().control().delete(space.id()).await.unwrap());
    let ended = connection.drive(&mut device, WAIT, |_| false).await;
    ended.expect_err("peers are disconnected");
    let line = "minca_host_deletions_total{kind=\"space\"} 1\n";
    eventually!(kit.metrics().await.contains(line));
    assert!(!folder.exists() || std::fs::read_dir(&folder).unwrap().next().is_none());
    assert!(!kit.host().control().delete(space.id()).await.unwrap());

    // The device uploads its versions again.
    kit.host_space(&space).await;
    let mut connection = kit.connect(&mut device).await;
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    let mut other = kit.device(&account, &space, Initiator::Host);
    let mut connection = kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    assert_eq!(texts(&other), ["one"]);
    kit.finish().await;
}
