//! A bucket at a vendor: what it says when it refuses, how it is asked again, and whom it
//! is believed to be.

use testkit::garage_server;

use crate::support::{at, remote, remote_at_garage};
use bucket::remote::{Access, OpenError, Secret};
use bucket::{BucketError, Check, ProbeStep, RemoteBucket};
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use testkit::s3_server::{OWNER, READER, S3Server};
use testkit::tls_proxy::tls_proxy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const WRITER: [u8; 16] = [0xab; 16];
const WRITER_TEXT: &str = "abababababababababababababababab";

/// What a put says, of which no id of ours may be left.
async fn refusal(remote: &RemoteBucket) -> BucketError {
    let space = ContentId::of(b"a space");
    let bucket = remote.open().unwrap();
    let error = bucket.put_segment(&space, &WRITER, 1, "x").await;
    let error = error.unwrap_err();
    let text = format!("{error} {error:?}");
    for id in [space.to_string().as_str(), WRITER_TEXT, "the-owners-secret"] {
        assert!(!text.contains(id), "{text}");
    }
    error
}

#[tokio::test]
async fn a_vendors_refusals_are_told_in_its_own_words_without_our_ids() {
    let server = S3Server::start().await;

    let wrong_secret = refusal(&remote(&server, (OWNER.0, "another"))).await;
    assert!(
        matches!(wrong_secret, BucketError::Denied(_)),
        "{wrong_secret}"
    );
    assert!(
        wrong_secret.to_string().contains("SignatureDoesNotMatch"),
        "{wrong_secret}"
    );

    let no_permission = refusal(&remote(&server, READER)).await;
    assert!(
        matches!(no_permission, BucketError::Denied(_)),
        "{no_permission}"
    );
    assert!(
        no_permission
            .to_string()
            .contains("AccessDenied: Access Denied"),
        "{no_permission}"
    );
}

#[tokio::test]
async fn a_bucket_that_is_not_there_is_no_empty_one() {
    let server = S3Server::start().await;
    let mut elsewhere = remote(&server, OWNER);
    elsewhere.name = "no-such-bucket".to_owned();
    let bucket = elsewhere.open().unwrap();
    let error = bucket.probe().await.unwrap_err();
    assert!(error.reason.contains("NoSuchBucket"), "{error}");

    let space = ContentId::of(b"a space");
    let name = SegmentName::of(1, b"x");
    for error in [
        refusal(&elsewhere).await,
        bucket
            .get_segment(&space, &WRITER, &name)
            .await
            .unwrap_err(),
        bucket.list_segments(&space).await.unwrap_err(),
        bucket.delete_carried(&space).await.unwrap_err(),
        bucket.is_empty().await.unwrap_err(),
    ] {
        assert!(matches!(error, BucketError::Unavailable(_)), "{error}");
        assert!(error.to_string().contains("NoSuchBucket"), "{error}");
    }
}

#[tokio::test]
async fn a_probe_says_what_a_reader_may_not_do() {
    let server = S3Server::start().await;
    let bucket = remote(&server, READER).open().unwrap();
    let error = bucket.probe().await.unwrap_err();
    assert_eq!(error.step, ProbeStep::Put);
    assert!(error.reason.contains("AccessDenied"), "{error}");
}

#[tokio::test]
async fn a_server_that_asks_for_fewer_requests_is_asked_again_later() {
    let server = S3Server::start().await;
    let bucket = remote(&server, OWNER).open().unwrap();
    let space = ContentId::of(b"a space");
    server.throttle(2);
    bucket.put_segment(&space, &WRITER, 1, "x").await.unwrap();
    assert_eq!(server.left_to_throttle(), 0);
    assert_eq!(bucket.list_segments(&space).await.unwrap().len(), 1);

    // One that goes on asking is told of in its own words.
    server.throttle(usize::MAX);
    let error = refusal(&remote(&server, OWNER)).await;
    assert!(matches!(error, BucketError::Unavailable(_)), "{error}");
    assert!(
        error
            .to_string()
            .contains("SlowDown: Please reduce your request rate."),
        "{error}"
    );
}

/// The endpoint of a server that gives every request the same response.
async fn responding(response: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_u8().await;
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.shutdown().await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    endpoint
}

#[tokio::test]
async fn each_failure_has_its_own_diagnosis_on_garage() {
    use garage_server::{BUCKET, OWNER as KEY, REGION};
    let server = S3Server::start().await;
    let garage = garage_server::garage().endpoint();
    let (port, certificate) = tls_proxy(server.address()).await;
    let endpoint = |url: &str| at(url, BUCKET, None, OWNER);
    let mut wrong_name = endpoint(&format!("https://127.0.0.1:{port}"));
    wrong_name.certificates = Some(certificate.pem().into());
    let skewed = responding("HTTP/1.1 403 \r\n\r\n<Error><Code>RequestTimeTooSkewed</Code>").await;
    let moved = responding("HTTP/1.1 307 \r\nLocation: http://127.0.0.1:1\r\n\r\n").await;
    // The resolver rejects an overlong label without using the network.
    let unresolvable = format!("http://{}.invalid", "x".repeat(64));
    let cases = [
        (endpoint(&unresolvable), "does not resolve"),
        (endpoint("http://127.0.0.1:1"), "connection was refused"),
        (
            endpoint(&format!("https://localhost:{port}")),
            "not trusted",
        ),
        (endpoint(&moved.replace("http", "https")), "TLS handshake"),
        (wrong_name, "another host name"),
        (endpoint(&skewed), "clock differs"),
        (endpoint(&moved), "redirects requests"),
        (remote(&server, READER), "lack a permission"),
        (remote(&server, (OWNER.0, "wrong")), "secret key is wrong"),
        (remote_at_garage((KEY.0, "wrong")), "secret key is wrong"),
        (remote_at_garage(("wrong", KEY.1)), "key id is unknown"),
        (at(&garage, "wrong", Some(REGION), KEY), "create it"),
        (at(&garage, BUCKET, Some("wrong"), KEY), "region is wrong"),
    ];
    let checks = cases.iter().map(async |(remote, expected)| {
        let error = refusal(remote).await.to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    });
    futures::future::join_all(checks).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let error = refusal(&at(&endpoint, "backup", None, OWNER)).await;
    assert!(error.to_string().contains("request timed out"), "{error}");
}

#[tokio::test]
async fn rotated_key_and_ca_files_are_reloaded() {
    let server = S3Server::start().await;
    let (_, old_ca) = tls_proxy(server.address()).await;
    let (port, new_ca) = tls_proxy(server.address()).await;
    let folder = tempfile::tempdir().unwrap();
    let files = ["id", "secret", "ca"].map(|name| folder.path().join(name));
    let write = |values: [&str; 3]| {
        for (file, value) in files.iter().zip(values) {
            std::fs::write(file, format!("{value}\n")).unwrap();
        }
    };
    write([READER.0, READER.1, &old_ca.pem()]);
    let [id, secret, ca] = files
        .each_ref()
        .map(|file| Secret::from_file(file).unwrap());
    let mut remote = at(&format!("https://localhost:{port}"), "backup", None, READER);
    remote.certificates = Some(ca);
    if let Access::S3 { key, .. } = &mut remote.access {
        *key = Some((id, secret));
    }
    let bucket = remote.open().unwrap();

    write([READER.0, READER.1, &new_ca.pem()]);
    let error = bucket.probe().await.unwrap_err();
    assert!(error.reason.contains("lack a permission"), "{error}");
    write([OWNER.0, OWNER.1, &new_ca.pem()]);
    bucket.probe().await.unwrap();
    for unusable in ["", "two\nlines"] {
        write([unusable; 3]);
        bucket.probe().await.unwrap();
    }
}

#[tokio::test]
async fn a_server_is_trusted_by_a_certificate_of_ones_own_and_not_without() {
    let server = S3Server::start().await;
    let (port, certificate) = tls_proxy(server.address()).await;
    let mut by_tls = remote(&server, OWNER);
    by_tls.allow_http = false;
    by_tls.endpoint = Some(format!("https://localhost:{port}").parse().unwrap());
    let error = refusal(&by_tls).await;
    assert!(error.to_string().contains("certificate"), "{error}");

    by_tls.certificates = Some(certificate.pem().into());
    by_tls.open().unwrap().probe().await.unwrap();

    by_tls.certificates = Some("no certificate".to_owned().into());
    assert!(matches!(by_tls.open(), Err(OpenError::Certificates)));
}

#[tokio::test]
async fn a_server_is_not_asked_in_the_clear_unless_it_may_be() {
    let server = S3Server::start().await;
    let mut in_the_clear = remote(&server, OWNER);
    in_the_clear.allow_http = false;
    assert!(in_the_clear.open().unwrap().probe().await.is_err());
}

/// Has a bucket pass every check.
async fn passes_every_check(mut remote: RemoteBucket) {
    remote.prefix = "hosts/one".to_owned();
    let mut told = Vec::new();
    remote
        .open()
        .unwrap()
        .check(|check, outcome| {
            assert!(outcome.is_ok(), "{check}: {outcome:?}");
            told.push(check);
        })
        .await;
    assert_eq!(told, Check::ALL);
}

#[tokio::test]
async fn a_server_that_speaks_s3_passes_every_check_and_is_left_as_it_was() {
    let server = S3Server::start().await;
    passes_every_check(remote(&server, OWNER)).await;
    assert_eq!(files_in(&server.bucket_folder()), 0);
}

#[tokio::test]
async fn garage_passes_every_check_and_is_left_as_it_was() {
    let garage = remote_at_garage(garage_server::OWNER);
    passes_every_check(garage.clone()).await;
    let left = garage.open_store().unwrap().list(Some(&"hosts".into()));
    assert_eq!(futures::StreamExt::count(left).await, 0);
}

#[tokio::test]
async fn garages_refusals_are_told_in_its_own_words_without_our_ids() {
    let wrong_secret = refusal(&remote_at_garage((garage_server::OWNER.0, "another"))).await;
    assert!(
        matches!(wrong_secret, BucketError::Denied(_)),
        "{wrong_secret}"
    );
    let mut elsewhere = remote_at_garage(garage_server::OWNER);
    elsewhere.name = "no-such-bucket".to_owned();
    let no_bucket = refusal(&elsewhere).await;
    assert!(
        matches!(no_bucket, BucketError::Unavailable(_)),
        "{no_bucket}"
    );
    assert!(
        no_bucket.to_string().contains("NoSuchBucket"),
        "{no_bucket}"
    );
}

#[tokio::test]
async fn googles_client_passes_every_check_where_its_protocol_is_that_of_s3() {
    let server = S3Server::start_for_anyone().await;
    let mut google = remote(&server, OWNER);
    // As Google's own emulators are given it: asks nobody for a token.
    let service_account = r#"{ "private_key": "", "private_key_id": "", "client_email": "",
        "disable_oauth": true }"#;
    google.access = Access::Google {
        service_account: Some(service_account.to_owned().into()),
    };
    passes_every_check(google).await;
    assert_eq!(files_in(&server.bucket_folder()), 0);
}

#[test]
fn a_secret_that_is_none_is_refused_without_being_quoted() {
    let secret = || Some("\"s3cr3t\"".to_owned().into());
    let of = |access| RemoteBucket {
        name: "backup".to_owned(),
        prefix: String::new(),
        endpoint: None,
        certificates: None,
        allow_http: false,
        access,
    };
    let google = Access::Google {
        service_account: secret(),
    };
    let azure = Access::Azure {
        account: Some("account".to_owned().into()),
        key: secret(),
    };
    for access in [google, azure] {
        let error = of(access).open().unwrap_err();
        assert!(!format!("{error} {error:?}").contains("s3cr3t"), "{error}");
    }
}

fn files_in(folder: &std::path::Path) -> usize {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries
        .map(|entry| match entry.path().is_dir() {
            true => files_in(&entry.path()),
            false => 1,
        })
        .sum()
}
