//! Tests of `holdfast try` against a fake host.

use std::time::Duration;

use client_cli::demo::{BucketObject, DemoOptions, run_demo};
use minca_client::{Account, Space};
use minca_record::url::NodeUrl;

use crate::support::fake_host::{Behavior, FakeHost};

const OPTIONS: DemoOptions = DemoOptions {
    records: 200,
    step_timeout: Duration::from_secs(8),
};

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn demo_reports_every_step_in_order() {
    let host = FakeHost::empty(Behavior::Normal).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let host_space = async |_: &Account, space: &Space| {
        host.host_space(space.constitution_json());
        Ok(())
    };
    let objects = vec![BucketObject {
        key: "a/b/000001-c.seg".to_owned(),
        bytes: 7,
    }];
    let list_bucket = async || Ok(objects.clone());
    let mut output = Vec::new();
    let summary = run_demo(&url, OPTIONS, host_space, list_bucket, &mut output)
        .await
        .unwrap();
    assert!(
        summary.ends_with(": 199 records, 202 versions."),
        "{summary}"
    );

    let output = String::from_utf8(output).unwrap();
    let steps = [
        "founded a private space",
        "  account  did:key:",
        "  space    b",
        "The host stores the space",
        "A first device connected",
        "  host     did:key:",
        "200 encrypted records, and the host stored all of them",
        "The first device was discarded",
        "A second device",
        "all 200 records",
        "199 records remain",
        "Backup objects",
        "7  a/b/000001-c.seg",
    ];
    assert_eq!(output.lines().count(), steps.len(), "{output}");
    for (line, step) in output.lines().zip(steps) {
        assert!(line.contains(step), "{step:?} is out of place:\n{output}");
    }
}

#[tokio::test]
async fn demo_reports_a_failure_to_host_the_space() {
    let host = FakeHost::empty(Behavior::Normal).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let host_space = async |_: &Account, _: &Space| anyhow::bail!("over quota");
    let list_bucket = async || Ok(Vec::new());
    let error = run_demo(&url, OPTIONS, host_space, list_bucket, &mut Vec::new()).await;
    let error = format!("{:#}", error.unwrap_err());
    assert_eq!(error, "adding the space to the host: over quota");
}
