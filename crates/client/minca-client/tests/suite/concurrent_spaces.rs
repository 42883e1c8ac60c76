//! Calls that sync all spaces work on several at once.

use std::path::Path;

use minca_client::subscription::Addresses;
use minca_client::verification::{Coverage, Report};
use minca_client::{Client, DataFolder, HostInfo, Space, SyncOutcome, Visibility};

use crate::support::clients::{NOTES, note, texts};
use crate::support::subscription_host::SubscriptionHost;

/// Returns a client that has not subscribed yet, with `count` spaces of one note each.
fn client_with_spaces(root: &Path, count: usize) -> Client {
    let client = Client::open_or_create(root.join("old"), None).unwrap();
    for number in 0..count {
        let space = client.found(&number.to_string(), Visibility::Private);
        space.unwrap().create(NOTES, note("kept")).unwrap();
    }
    client
}

fn assert_all_synced_in_order(client: &Client, outcomes: &[SyncOutcome]) {
    let spaces = client.spaces().unwrap();
    let synced = outcomes.iter().map(|outcome| outcome.space);
    assert!(synced.eq(spaces.iter().map(Space::id)));
    assert!(outcomes.iter().all(|outcome| outcome.result.is_ok()));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn each_call_connects_a_bounded_number_of_spaces_at_once() {
    let root = tempfile::tempdir().unwrap();
    let host = SubscriptionHost::start().await;
    let info = HostInfo::fetch(&host.url).await.unwrap();
    let client = client_with_spaces(root.path(), 10);
    let assert_concurrent = || {
        let most = std::mem::take(&mut host.state().most_connections);
        assert!((4..=8).contains(&most), "{most}");
    };

    let outcomes = client.hosts().subscribe(&info).await.unwrap();
    assert_all_synced_in_order(&client, &outcomes);
    assert_concurrent();

    let exclusive = client.hosts().exclusive_files(&host.url, Addresses::Named);
    assert!(exclusive.await.unwrap().is_empty());
    assert_concurrent();

    let plan = client.plan_verification(None, Coverage::All).await.unwrap();
    assert_concurrent();
    let reports = plan.run(|_| {}).await.unwrap();
    assert_eq!(reports.len(), 11);
    assert!(reports.iter().all(Report::is_intact));
    assert_concurrent();
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn spaces_that_cannot_share_the_link_sync_one_at_a_time() {
    let root = tempfile::tempdir().unwrap();
    let host = SubscriptionHost::start().await;
    let info = HostInfo::fetch(&host.url).await.unwrap();
    let old = client_with_spaces(root.path(), 3);
    old.hosts().subscribe(&info).await.unwrap();

    let data = DataFolder::new(&root.path().join("data"), &root.path().join("state")).unwrap();
    let new = Client::new(data.create("Me", old.account().clone(), None).unwrap());
    let mirror = root.path().join("mirror");
    std::fs::create_dir(&mirror).unwrap();
    new.folder().add_mirror(&mirror).unwrap();
    host.state().drops_concurrent_connections = true;

    let outcomes = new.hosts().recover(&info).await.unwrap();
    assert_all_synced_in_order(&new, &outcomes);
    for outcome in outcomes {
        assert_eq!(texts(&new.space(outcome.space).unwrap()), ["kept"]);
    }
    // The failed attempts leave no trace.
    assert!(!new.has_failure_notice());
    assert!(new.folder().mirror_complete_at(&mirror).unwrap().is_some());

    let plan = new.plan_verification(None, Coverage::All).await.unwrap();
    let reports = plan.run(|_| {}).await.unwrap();
    assert!(reports.iter().all(Report::is_intact));
}
