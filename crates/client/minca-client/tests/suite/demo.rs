//! Tests of `holdfast try` against a fake host.

use client_cli::demo::output::DemoPrinter;
use client_cli::demo::{BucketObject, DemoOptions, Progress, run_demo};
use indicatif::ProgressDrawTarget;
use minca_client::{Account, Space};
use minca_record::url::NodeUrl;

use crate::support::fake_host::{Behavior, FakeHost};

#[tokio::test]
async fn demo_reports_every_step_in_order() {
    let host = FakeHost::empty(Behavior::Normal).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let host_space = async |_: &Account, space: &Space| {
        host.host_space(space.constitution_json()).await;
        Ok(())
    };
    let objects = vec![BucketObject {
        key: "a/b/000001-c.seg".to_owned(),
        bytes: 7,
    }];
    let list_bucket = async || Ok(objects.clone());
    let mut events = Vec::new();
    let mut output = Vec::new();
    let mut printer = DemoPrinter::with_draw_target(&mut output, ProgressDrawTarget::hidden());
    let mut progress = |progress: &Progress| {
        printer.print_progress(progress).unwrap();
        events.push(progress.clone());
    };
    let options = DemoOptions::default();
    let report = run_demo(&url, options, host_space, list_bucket, &mut progress)
        .await
        .unwrap();
    printer.print_summary(&report).unwrap();
    assert_eq!((report.records, report.versions), (199, 202));
    assert_eq!(report.bucket, objects);

    let mut steps: Vec<_> = events.iter().map(std::mem::discriminant).collect();
    steps.dedup();
    assert_eq!(steps.len(), 9, "{events:?}");
    let last_wrote = events
        .iter()
        .rev()
        .find(|p| matches!(p, Progress::Wrote { .. }))
        .unwrap();
    assert_eq!(
        *last_wrote,
        Progress::Wrote {
            written: 200,
            stored: 200,
            total: 200
        }
    );
    let output = String::from_utf8(output).unwrap();
    for line in [
        "host stored all of them",
        "all 200 records",
        "000001-c.seg",
        "199 records",
    ] {
        assert!(output.contains(line), "{line:?} is not in:\n{output}");
    }
    assert_eq!(output.matches("stored all of them").count(), 1);
}

#[tokio::test]
async fn demo_reports_a_failure_to_host_the_space() {
    let host = FakeHost::empty(Behavior::Normal).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let host_space = async |_: &Account, _: &Space| anyhow::bail!("over quota");
    let list_bucket = async || Ok(Vec::new());
    let error = run_demo(
        &url,
        DemoOptions::default(),
        host_space,
        list_bucket,
        &mut |_| {},
    )
    .await;
    let error = format!("{:#}", error.unwrap_err());
    assert_eq!(error, "adding the space to the host: over quota");
}
