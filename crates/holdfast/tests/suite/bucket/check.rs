//! `holdfast bucket check`.

use std::path::Path;

use bucket::Check;
use holdfast::bucket_check::run;
use holdfast::config::Config;
use serde_json::Value;

use super::load;
use testkit::s3_server::{OWNER, READER, S3Server};

fn on_server(server: &S3Server, (key_id, secret): (&str, &str)) -> Config {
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
    let is_good = run(config, as_json, &mut out).await.unwrap();
    (is_good, String::from_utf8(out).unwrap())
}

#[tokio::test]
async fn a_folder_passes_beside_its_host_and_nothing_is_left_in_it() {
    let data = tempfile::tempdir().unwrap();
    let flag = format!("--data={}", data.path().display());
    let config = load(&[&flag], &[]).unwrap().config;
    let (is_good, told) = check(&config, false).await;
    assert!(is_good, "{told}");
    assert_eq!(told.lines().count(), Check::ALL.len(), "{told}");
    assert!(
        told.lines().all(|line| line.starts_with("passed  ")),
        "{told}"
    );
    let left = std::fs::read_dir(data.path().join("bucket")).unwrap();
    assert_eq!(left.count(), 0);
    assert!(!Path::new(&data.path().join("bucket-writer")).exists());
}

#[tokio::test]
async fn a_server_passes_and_each_outcome_is_an_object_for_programs() {
    let server = S3Server::start().await;
    let (is_good, told) = check(&on_server(&server, OWNER), true).await;
    assert!(is_good, "{told}");
    let told: Vec<Value> = told
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let names: Vec<_> = told
        .iter()
        .map(|line| line["check"].as_str().unwrap())
        .collect();
    assert_eq!(names, Check::ALL.map(Check::name));
    assert!(told.iter().all(|line| line["passed"] == true));
}

#[tokio::test]
async fn what_fails_is_told_in_the_vendors_words_and_the_rest_is_still_tried() {
    let server = S3Server::start().await;
    let config = on_server(&server, READER);
    let (is_good, told) = check(&config, false).await;
    assert!(!is_good, "{told}");
    assert!(told.starts_with("FAILED  start-up probe"), "{told}");
    assert!(told.contains("AccessDenied: Access Denied"), "{told}");
    assert!(
        told.ends_with("passed  all test objects are removed\n"),
        "{told}"
    );
    let (_, told) = check(&config, true).await;
    let first: Value = serde_json::from_str(told.lines().next().unwrap()).unwrap();
    assert_eq!(first["passed"], false);
    assert!(
        first["error"].as_str().unwrap().contains("AccessDenied"),
        "{first}"
    );
}
