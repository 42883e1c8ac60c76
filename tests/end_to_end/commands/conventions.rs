//! The checks and the help that an operator uses before the first start.

use std::process::Command;

use crate::support::{BINARY, expect_failure, expect_success, holdfast};

#[test]
fn config_check_refuses_what_serve_refuses() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");

    for (flags, expected) in [
        (
            "--free-tier-enabled=true",
            "requires `billing.price-per-gb`",
        ),
        (
            "--listen=0.0.0.0:0 --hosting-enabled=true --hosting-free=true",
            "`hosting.free`",
        ),
        ("--listen=:443", "0.0.0.0:443"),
        ("--listen=0.0.0.0:4441", "port 4441 is set twice"),
        ("--role=worker", "need Postgres"),
        ("--store-url-file=missing", "cannot read `store.url-file`"),
        ("--bucket-url=ftp://bucket", "expected s3://"),
        ("--bucket-region=eu", "requires `bucket.url`"),
        ("--admin-token-file=missing", "cannot access missing"),
        ("--mail-url=smtp://mail.example", "`mail."),
        ("--tls-acme-url=https://ca.example", "requires `tls.domain`"),
    ] {
        for command in ["serve", "config check"] {
            let output = expect_failure(holdfast(&data, command).args(flags.split(' ')));
            let error = output
                .lines()
                .rfind(|line| line.starts_with("holdfast: ") || line.starts_with("error: "));
            assert!(
                error.is_some_and(|message| message.contains(expected)),
                "{command} {flags}: {output}"
            );
        }
    }

    let data = folder.path().join("unused");
    expect_success(&mut holdfast(&data, "config check"));
    assert!(!data.exists());

    for (flag, expected) in [
        ("--listen=192.0.2.1:4440", "cannot listen on 192.0.2.1"),
        ("--bucket-folder=/dev/null", "not a folder"),
    ] {
        let output = expect_failure(holdfast(&data, "config check").arg(flag));
        assert!(output.contains(expected), "{output}");
    }
}

#[test]
fn completions_and_man_pages_cover_the_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        let script = expect_success(Command::new(BINARY).args(["completions", shell]));
        assert!(script.contains("takedown") && script.contains("tls-domain"));
    }
    let folder = tempfile::tempdir().unwrap();
    expect_success(Command::new(BINARY).arg("manpages").arg(folder.path()));
    let page = |name| std::fs::read_to_string(folder.path().join(name)).unwrap();
    assert!(page("holdfast-admin-erase.1").contains(".SH SYNOPSIS"));
    assert!(page("holdfast-serve.1").contains("obtains and renews a certificate"));
}
