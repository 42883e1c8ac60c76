//! A bucket at a vendor: what it says when it refuses, how it is asked again, and whom it
//! is believed to be.

use std::net::SocketAddr;
use std::sync::Arc;
use testkit::garage_server;

use crate::support::{remote, remote_at_garage};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bucket::remote::{Access, OpenError};
use bucket::{BucketError, Check, ProbeStep, RemoteBucket};
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use testkit::s3_server::{OWNER, READER, S3Server};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{ServerConfig, crypto, pki_types};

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

#[tokio::test]
async fn a_server_that_is_not_there_is_told_with_the_reason() {
    let server = S3Server::start().await;
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = nobody.local_addr().unwrap();
    drop(nobody);
    let mut gone = remote(&server, OWNER);
    gone.endpoint = Some(format!("http://{address}").parse().unwrap());
    let error = refusal(&gone).await;
    assert!(
        error
            .to_string()
            .to_lowercase()
            .contains("connection refused"),
        "{error}"
    );
}

/// Ends TLS and passes everything on. Gives its port and its certificate, in PEM, which is
/// for `localhost`.
async fn tls_before(to: SocketAddr) -> (u16, String) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let mut outside = acceptor.accept(stream).await?;
                let mut inside = TcpStream::connect(to).await?;
                tokio::io::copy_bidirectional(&mut outside, &mut inside).await
            });
        }
    });
    let certificate = STANDARD.encode(made.cert.der());
    let pem = format!("-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----\n");
    (port, pem)
}

#[tokio::test]
async fn a_server_is_trusted_by_a_certificate_of_ones_own_and_not_without() {
    let server = S3Server::start().await;
    let (port, certificate) = tls_before(server.address()).await;
    let mut by_tls = remote(&server, OWNER);
    by_tls.allow_http = false;
    by_tls.endpoint = Some(format!("https://localhost:{port}").parse().unwrap());
    let error = refusal(&by_tls).await;
    assert!(error.to_string().contains("certificate"), "{error}");

    by_tls.certificates = Some(certificate.into_bytes());
    by_tls.open().unwrap().probe().await.unwrap();

    by_tls.certificates = Some(b"no certificate".to_vec());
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
    assert!(garage.open().unwrap().is_empty().await.unwrap());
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
        account: Some("account".to_owned()),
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
