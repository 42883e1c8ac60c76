//! The calls that sync all spaces of an account.

use std::path::Path;

use minca_client::json::Object;
use minca_client::{Client, DataFolder, HostInfo, SyncOutcome, Visibility};

use super::setup::{Bucket, DistantHost, Timing};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::{Run, scaled};

const SPACES: usize = 20;

/// The round trips of the client library's `sync` when no space has changed.
pub(crate) async fn spaces(run: Run, report: &mut Report) {
    let count = scaled(SPACES, run.scale);
    let distant = DistantHost::start(run.backend, Bucket::Local);
    let directory = tempfile::tempdir().unwrap();
    let client = account_with_spaces(&distant, directory.path(), count).await;

    let (outcomes, timing) = distant.link.measure(client.sync()).await;
    assert_synced(&outcomes.unwrap(), count);
    add_timing(report, count, &timing, 30.0);
}

/// The round trips in which a new device recovers an account.
pub(crate) async fn recovery(run: Run, report: &mut Report) {
    let count = scaled(SPACES, run.scale);
    let distant = DistantHost::start(run.backend, Bucket::Local);
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let old = account_with_spaces(&distant, &root.join("old"), count).await;

    let origin = old.hosts().list().unwrap().remove(0).url;
    let data = DataFolder::new(&root.join("data"), &root.join("state")).unwrap();
    let new = Client::new(data.create("Me", old.account().clone(), None).unwrap());
    let recover = async {
        let info = HostInfo::fetch(&origin).await.unwrap();
        info.check_account(new.account()).await.unwrap();
        new.hosts().recover(&info).await.unwrap()
    };

    let (outcomes, timing) = distant.link.measure(Box::pin(recover)).await;
    assert_synced(&outcomes, count);
    add_timing(report, count, &timing, 60.0);
}

/// Returns a subscriber with `count` synced spaces of one record each.
async fn account_with_spaces(distant: &DistantHost, directory: &Path, count: usize) -> Client {
    let client = distant.subscribe(directory).await;
    for number in 0..count {
        let space = client.found(&format!("Space {number}"), Visibility::Private);
        let body = Object::from([("text", "A note")]);
        space.unwrap().create("app.note", body.into()).unwrap();
    }
    assert_synced(&client.sync().await.unwrap(), count);
    client
}

fn assert_synced(outcomes: &[SyncOutcome], count: usize) {
    assert_eq!(outcomes.len(), count);
    assert!(outcomes.iter().all(|outcome| outcome.result.is_ok()));
}

fn add_timing(report: &mut Report, count: usize, timing: &Timing, max_round_trips: f64) {
    let target = (count == SPACES).then_some(AtMost(max_round_trips));
    let measure = format!("{count} spaces, round trips");
    report.add(&measure, timing.round_trips(), target);
    report.add(
        "elapsed time / round-trip time",
        timing.elapsed_rtts(),
        None,
    );
}
