//! `holdfast bucket check`.

use std::path::Path;

use bucket::Check;
use holdfast::commands::bucket::check::run;
use serde_json::Value;
use server::config::Config;
use testkit::s3_server::{OWNER, READER, S3Server};

use super::load;

fn server_config(server: &S3Server, (key_id, secret): (&str, &str)) -> Config {
    let flags = [
        "--bucket-url=s3://backup/hosts/one".to_owned(),
        format!("--bucket-endpoint={}", server.endpoint()),
        "--bucket-allow-http=true".to_owned(),
        format!("--bucket-key-id={key_id}"),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    load(&flags, &[("HOLDFAST_BUCKET_SECRET", secret)])
        .unwrap()
        .config
}

async fn check(config: &Config, as_json: bool) -> (bool, String) {
    let mut out = Vec::new();
    let all_passed = run(config, as_json, &mut out).await.unwrap();
    (all_passed, String::from_utf8(out).unwrap())
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_folder_bucket_passes_and_is_left_empty() {
    let data = tempfile::tempdir().unwrap();
    let flag = format!("--data={}", data.path().display());
    let config = load(&[&flag], &[]).unwrap().config;
    let (all_passed, output) = check(&config, false).await;
    assert!(all_passed, "{output}");
    assert_eq!(output.lines().count(), Check::ALL.len(), "{output}");
    assert!(
        output.lines().all(|line| line.starts_with("passed  ")),
        "{output}"
    );
    let remaining = std::fs::read_dir(data.path().join("bucket")).unwrap();
    assert_eq!(remaining.count(), 0);
    assert!(!Path::new(&data.path().join("bucket-writer")).exists());
}

#[tokio::test]
#[ignore = "slow"]
async fn an_s3_bucket_passes_with_one_json_object_per_check() {
    let server = S3Server::start().await;
    let (all_passed, output) = check(&server_config(&server, OWNER), true).await;
    assert!(all_passed, "{output}");
    let output: Vec<Value> = output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let names: Vec<_> = output
        .iter()
        .map(|line| line["check"].as_str().unwrap())
        .collect();
    assert_eq!(names, Check::ALL.map(Check::name));
    assert!(output.iter().all(|line| line["passed"] == true));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn failures_quote_the_provider_and_later_checks_still_run() {
    let server = S3Server::start().await;
    let config = server_config(&server, READER);
    let (all_passed, output) = check(&config, false).await;
    assert!(!all_passed, "{output}");
    assert!(output.starts_with("FAILED  start-up probe"), "{output}");
    assert!(output.contains("AccessDenied: Access Denied"), "{output}");
    assert!(
        output.ends_with("passed  all test objects are removed\n"),
        "{output}"
    );
    let (_, output) = check(&config, true).await;
    let first: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
    assert_eq!(first["passed"], false);
    assert!(
        first["error"].as_str().unwrap().contains("AccessDenied"),
        "{first}"
    );
}
