//! `holdfast carry` and `holdfast bucket pause` against a running and a stopped host.

use minca_record::constitution::Visibility;
use testkit::raw_client::http;

use crate::support::{
    Kit, RunningHost, Tenant, WAIT, add_space, expect_failure, expect_success, holdfast,
    new_account_with_space, output_text, run_holdfast, scrape_metrics,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spaces_are_added_and_removed_while_the_host_is_running_or_stopped() {
    let mut kit = Kit::start().await;
    let folder = kit.config().data;
    let (_, space) = new_account_with_space(Visibility::Private);
    let id = space.id().to_string();
    kit.register_secret(id.clone());
    let file = folder.join("space.json");
    std::fs::write(&file, space.constitution_json().canonical()).unwrap();
    let file = file.to_str().unwrap();

    let added = run_holdfast(&folder, &["carry", "add", file]).await;
    assert!(
        added.status.success() && output_text(&added).contains(&id),
        "{}",
        output_text(&added)
    );
    assert_eq!(kit.hosted_spaces().await.len(), 1);
    let again = run_holdfast(&folder, &["carry", "add", file]).await;
    assert!(
        again.status.success(),
        "adding a space is idempotent: {}",
        output_text(&again)
    );
    kit.stop().await;

    let listed = run_holdfast(&folder, &["carry", "list"]).await;
    assert!(
        output_text(&listed).contains(&id),
        "{}",
        output_text(&listed)
    );
    let removed = run_holdfast(&folder, &["carry", "remove", &id]).await;
    assert!(removed.status.success(), "{}", output_text(&removed));
    let removed_again = run_holdfast(&folder, &["carry", "remove", &id]).await;
    assert!(!removed_again.status.success());
    kit.restart().await;
    assert_eq!(kit.hosted_spaces().await.len(), 0);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_api_requires_the_token() {
    let kit = Kit::start().await;
    let address = kit.host().admin_address();
    let token = std::fs::read_to_string(kit.config().data.join("admin.token")).unwrap();
    let wrong = "A".repeat(token.len());
    for (credential, expected) in [(None, 401), (Some(&wrong), 401), (Some(&token), 200)] {
        let credential = credential
            .map(|token| format!("Authorization: Bearer {token}\r\n"))
            .unwrap_or_default();
        let request = format!(
            "GET /admin/spaces HTTP/1.1\r\nHost: {address}\r\n{credential}Connection: close\r\n\r\n"
        );
        let response = http(address, request.as_bytes(), WAIT).await.unwrap();
        assert_eq!(response.status, expected);
        assert_eq!(response.header("access-control-allow-origin"), None);
    }
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_space_file_is_rejected_with_a_reason() {
    let mut kit = Kit::start().await;
    let folder = kit.config().data;
    let file = folder.join("space.json");
    let (_, space) = new_account_with_space(Visibility::Public);
    kit.register_secret(space.id().to_string());
    let mut changed = space.constitution_json();
    changed.as_object_mut().unwrap().insert("name", "another");
    for (bytes, expected) in [
        (b"no json".to_vec(), "not valid JSON"),
        (b"{}".to_vec(), "constitution is invalid"),
        (changed.canonical(), "constitution is invalid"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let added = run_holdfast(&folder, &["carry", "add", file.to_str().unwrap()]).await;
        assert!(!added.status.success());
        assert!(
            output_text(&added).contains(expected),
            "{}",
            output_text(&added)
        );
    }
    std::fs::write(&file, space.constitution_json().canonical()).unwrap();
    let key = kit.host().did().to_string();
    let added = run_holdfast(
        &folder,
        &["carry", "add", file.to_str().unwrap(), "--read-key", &key],
    )
    .await;
    assert!(
        output_text(&added).contains("public"),
        "{}",
        output_text(&added)
    );
    assert_eq!(kit.hosted_spaces().await.len(), 0);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_pause_persists_across_restarts() {
    let mut kit = Kit::start().await;
    let folder = kit.config().data;
    let paused = async |kit: &Kit| {
        kit.metrics()
            .await
            .contains("\nminca_host_maintenance_paused 1")
    };
    let run_bucket = async |verb: &str| {
        let output = run_holdfast(&folder, &["bucket", verb]).await;
        assert!(output.status.success(), "{}", output_text(&output));
    };
    assert!(!paused(&kit).await);
    run_bucket("pause").await;
    assert!(paused(&kit).await);
    kit.stop().await;
    kit.restart().await;
    assert!(paused(&kit).await);
    run_bucket("resume").await;
    assert!(!paused(&kit).await);
    kit.stop().await;

    // A pause requested while the host is stopped applies at the next start.
    let output = run_holdfast(&folder, &["bucket", "pause"]).await;
    assert!(output.status.success(), "{}", output_text(&output));
    kit.restart().await;
    assert!(paused(&kit).await);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_pause_backs_up_the_newest_writes() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let host = RunningHost::start(folder, &[]);
    let tenant = Tenant::add(holdfast(folder, "carry add"));
    // The second round checks that the command also flushes while a pause is in effect.
    for (text, expected) in [("first", "with 1 version "), ("second", "with 2 versions")] {
        tenant.write(&host.url, text).await;
        expect_success(&mut holdfast(folder, "bucket pause"));
        let report = expect_success(&mut holdfast(folder, "restore --dry-run"));
        assert!(report.contains(expected), "{report}");
        assert!(!report.contains("Warning"), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_pause_fails_but_takes_effect_if_its_flush_fails() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let host = RunningHost::start(folder, &[]);
    let tenant = Tenant::add(holdfast(folder, "carry add"));
    // A file in place of the space's folder makes every write of a segment fail.
    let obstacle = folder.join("bucket").join(tenant.space.id().to_string());
    std::fs::write(&obstacle, "").unwrap();
    tenant.write(&host.url, "unflushed").await;

    let error = expect_failure(&mut holdfast(folder, "bucket pause"));
    assert!(error.contains("would lack recent changes"), "{error}");
    let metrics = scrape_metrics(host.metrics_address).await;
    assert!(metrics.contains("\nminca_host_maintenance_paused 1"));

    std::fs::remove_file(&obstacle).unwrap();
    expect_success(&mut holdfast(folder, "bucket pause"));
}

#[tokio::test]
async fn a_bucket_pause_fails_if_a_stopped_host_has_changes_to_back_up() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (_, space) = new_account_with_space(Visibility::Public);
    add_space(holdfast(folder, "carry add"), &space);
    let error = expect_failure(&mut holdfast(folder, "bucket pause"));
    assert!(error.contains("start the host"), "{error}");

    let _host = RunningHost::start(folder, &[]);
    expect_success(&mut holdfast(folder, "bucket pause"));
    let report = expect_success(&mut holdfast(folder, "restore --dry-run"));
    assert!(report.contains("bring back 1 space "), "{report}");
}

#[tokio::test]
async fn an_unreachable_host_is_not_mistaken_for_a_stopped_one() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let host = RunningHost::start(folder, &[]);
    assert!(
        run_holdfast(folder, &["bucket", "pause"])
            .await
            .status
            .success()
    );
    for (file, content, expected) in [
        ("admin.token", "wrong", "rejected the token"),
        ("admin.address", "", "missing or invalid"),
        ("admin.address", "127.0.0.1:1", "connection was refused"),
    ] {
        std::fs::write(folder.join(file), content).unwrap();
        for command in ["bucket pause", "bucket resume", "carry list", "try"] {
            let output = run_holdfast(folder, &command.split(' ').collect::<Vec<_>>()).await;
            assert!(!output.status.success(), "{command}");
            assert!(
                output_text(&output).contains(expected),
                "{}",
                output_text(&output)
            );
        }
    }
    let store = store::Store::observe_sqlite(folder).await.unwrap();
    assert!(store::Store::pause_state(&store).await.unwrap().is_paused);
    host.kill();
    assert!(
        run_holdfast(folder, &["bucket", "resume"])
            .await
            .status
            .success()
    );
}
