//! The binary's outgoing connections: which CAs it trusts and which proxies it ignores.

use std::path::Path;

use testkit::s3_server::{OWNER, S3Server};
use testkit::tls_proxy::tls_proxy;

use crate::support::{BINARY, RunningHost};

/// Runs the binary in `folder` with only `variables` set. The error is its output.
async fn run(folder: &Path, command: &str, variables: &[(&str, &str)]) -> Result<(), String> {
    let mut program = tokio::process::Command::new(BINARY);
    program.args(command.split_whitespace()).current_dir(folder);
    program.env_clear().envs(variables.iter().copied());
    if command.starts_with("member") {
        program.env("HOLDFAST_MEMBER", "member");
        program.env("HOLDFAST_MEMBER_STATE", "state");
    }
    let output = program.output().await.unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

#[tokio::test]
async fn member_and_bucket_trust_the_cas_named_by_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let host = RunningHost::start(&folder.join("data"), &[]);
    let (port, certificate) = tls_proxy(host.address).await;
    std::fs::create_dir(folder.join("cas")).unwrap();
    std::fs::write(folder.join("cas/host.pem"), certificate.pem()).unwrap();
    run(folder, "member init", &[]).await.unwrap();
    run(folder, "member found notes", &[]).await.unwrap();
    for command in [
        format!("member host use https://localhost:{port}"),
        format!("member sync --node wss://localhost:{port}/peer"),
    ] {
        let error = run(folder, &command, &[]).await.unwrap_err();
        assert!(error.contains("SSL_CERT_FILE"), "{error}");
        let error = run(folder, &command, &[("SSL_CERT_FILE", "typo.pem")])
            .await
            .unwrap_err();
        assert!(error.contains("typo.pem"), "{error}");
        for variable in [("SSL_CERT_FILE", "cas/host.pem"), ("SSL_CERT_DIR", "cas")] {
            run(folder, &command, &[variable]).await.unwrap();
        }
    }

    let server = S3Server::start().await;
    let (port, certificate) = tls_proxy(server.address()).await;
    std::fs::write(folder.join("bucket.pem"), certificate.pem()).unwrap();
    let restore =
        format!("restore --bucket-url=s3://backup --bucket-endpoint=https://localhost:{port}");
    let variables = [
        ("SSL_CERT_FILE", "bucket.pem"),
        ("HOLDFAST_BUCKET_KEY_ID", OWNER.0),
        ("HOLDFAST_BUCKET_SECRET", OWNER.1),
    ];
    let error = run(folder, &restore, &variables).await.unwrap_err();
    assert!(error.contains("nothing to restore"), "{error}");
}

#[tokio::test]
async fn local_calls_ignore_http_proxy_and_an_unusable_ca_file() {
    let folder = tempfile::tempdir().unwrap();
    let host = RunningHost::start(&folder.path().join("data"), &[]);
    let variables = [
        ("HTTP_PROXY", "http://127.0.0.1:1"),
        ("SSL_CERT_FILE", "missing"),
    ];
    let subscribe = format!("member host use http://{}", host.address);
    for command in ["carry list --data data", "member init", &subscribe] {
        run(folder.path(), command, &variables).await.unwrap();
    }
}
