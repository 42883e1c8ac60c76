//! Authentication and version tests, which need clients that the public API cannot build.

use std::assert_matches;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, version};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::proto::pb::{self, link_client::LinkClient};
use crate::{Credentials, Multiplexer, ToWorker, WorkerEnd};

/// The CA for the secret `host`, made independently with OpenSSL. It pins the derivation.
const DERIVED_CA: &[u8] = include_bytes!("../../../tests/fixtures/derived-ca.pem");
const WORKER: &[u8] = b"worker";

fn host() -> Credentials {
    Credentials::derive(b"host").unwrap()
}

async fn start(credentials: &Credentials) -> (String, WorkerEnd) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (multiplexer, worker) = Multiplexer::new();
    let credentials = credentials.clone();
    tokio::spawn(serve(
        listener,
        WORKER,
        move || credentials.clone(),
        multiplexer,
        Default::default(),
    ));
    (address, worker)
}

/// Sends a message of an unknown kind and a lookup, without waiting to be accepted.
async fn call(
    mut client: LinkClient<Channel>,
    versions: RangeInclusive<u32>,
) -> Result<impl Sized, Status> {
    let space = vec![0; 32].into();
    let kinds = [
        None,
        Some(pb::to_worker::Kind::Lookup(pb::Lookup {
            space,
            read_keys: Vec::new(),
        })),
    ];
    let messages = stream::iter(kinds.map(|kind| pb::ToWorker { id: 1, kind }));
    let mut request = tonic::Request::new(messages.chain(stream::pending()));
    advertise(versions, request.metadata_mut());
    set_worker(WORKER, request.metadata_mut());
    Ok((client.session(request).await?, client))
}

fn trusting(
    ca: &[u8],
    tls: &'static rustls::SupportedProtocolVersion,
) -> ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca).unwrap())
        .unwrap();
    ClientConfig::builder_with_provider(host().client.crypto_provider().clone())
        .with_protocol_versions(&[tls])
        .unwrap()
        .with_root_certificates(roots)
}

async fn is_accepted(address: &str, config: ClientConfig) -> bool {
    let credentials = Credentials {
        client: Arc::new(config),
        ..host()
    };
    match client::dial(address, &credentials).await {
        Ok(client) => call(client, VERSIONS).await.is_ok(),
        Err(_) => false,
    }
}

#[tokio::test]
async fn a_caller_without_the_credentials_gets_nothing() {
    let (address, mut worker) = start(&host()).await;
    let plaintext = Endpoint::from_shared(format!("http://{address}")).unwrap();
    assert!(
        call(LinkClient::new(plaintext.connect_lazy()), VERSIONS)
            .await
            .is_err()
    );

    // These callers trust the server, so only the server can reject them.
    let anonymous = trusting(DERIVED_CA, &version::TLS13).with_no_client_auth();
    let caller = |secret: &[u8], tls| {
        let own = Credentials::derive(secret).unwrap().client;
        trusting(DERIVED_CA, tls).with_client_cert_resolver(own.client_auth_cert_resolver.clone())
    };
    assert!(!is_accepted(&address, anonymous).await);
    assert!(!is_accepted(&address, caller(b"other host", &version::TLS13)).await);
    assert!(!is_accepted(&address, caller(b"host", &version::TLS12)).await);
    assert_eq!(worker.recv().now_or_never(), None);
    assert!(is_accepted(&address, caller(b"host", &version::TLS13)).await);
}

#[tokio::test]
async fn an_impostor_worker_is_rejected() {
    let mut impostor = Credentials::derive(b"other host").unwrap();
    let accepts_all =
        ServerConfig::builder_with_provider(impostor.server.crypto_provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(impostor.server.cert_resolver.clone());
    impostor.server = Arc::new(accepts_all);
    let (address, _worker) = start(&impostor).await;
    let error = connect(&address, WORKER, &host())
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn supplied_certificates_replace_the_derived_ones_and_must_name_the_link() {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let ca = issuer.pem();
    let key = KeyPair::generate().unwrap();
    let issue = |name: &str| {
        let parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.signed_by(&key, &issuer).unwrap()
    };
    let load = |ca: &str, name| {
        let cert = issue(name).pem();
        let key = key.serialize_pem();
        Credentials::from_pem(ca.as_bytes(), cert.as_bytes(), key.as_bytes())
    };
    assert!(load(&ca, "other.internal").is_err());
    assert!(load("", "link.holdfast.internal").is_err());
    let supplied = load(&ca, "link.holdfast.internal").unwrap();
    let (address, _worker) = start(&supplied).await;
    connect(&address, WORKER, &supplied).await.unwrap();
    connect(&address, WORKER, &host()).await.unwrap_err();
    for (name, expected) in [("other.internal", false), ("link.holdfast.internal", true)] {
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = trusting(ca.as_bytes(), &version::TLS13)
            .with_client_auth_cert(vec![issue(name).into()], key);
        assert_eq!(is_accepted(&address, config.unwrap()).await, expected);
    }
}

#[tokio::test]
async fn silent_peers_time_out_and_do_not_block_the_acceptor() {
    let (address, _worker) = start(&host()).await;
    let mut idle = Vec::new();
    for _ in 0..2 * server::MAX_HANDSHAKES {
        idle.push(TcpStream::connect(&address).await.unwrap());
    }
    connect(&address, WORKER, &host()).await.unwrap();
    let is_open = |socket: &&TcpStream| socket.try_read(&mut [0]).is_err();
    assert!(idle.iter().filter(is_open).count() <= server::MAX_HANDSHAKES);

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    connect(&address, WORKER, &host()).await.unwrap_err();
    for mut socket in idle {
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_newer_release_is_served_if_it_shares_a_version() {
    let (address, mut worker) = start(&host()).await;
    let dial = async || client::dial(&address, &host()).await.unwrap();
    let next = VERSIONS.end() + 1;
    let error = call(dial().await, next..=next).await.err().unwrap();
    assert_eq!(error.code(), tonic::Code::FailedPrecondition);
    assert_eq!(worker.recv().now_or_never(), None);
    let _session = call(dial().await, next - 1..=next).await.unwrap();
    assert_matches!(worker.recv().await, Some(ToWorker::Lookup { .. }));
}

#[tokio::test]
async fn an_older_release_is_told_how_to_upgrade_unless_it_shares_a_version() {
    let (address, mut worker) = start(&host()).await;
    let dial = async || client::dial(&address, &host()).await.unwrap();
    let previous = VERSIONS.start() - 1;
    let error = call(dial().await, 1..=previous).await.err().unwrap();
    assert!(error.message().contains("one release at a time"), "{error}");
    assert_eq!(worker.recv().now_or_never(), None);
    let _session = call(dial().await, 1..=previous + 1).await.unwrap();
    assert_matches!(worker.recv().await, Some(ToWorker::Lookup { .. }));
}

#[tokio::test]
async fn a_session_meant_for_another_worker_is_rejected() {
    let (address, _worker) = start(&host()).await;
    let error = connect(&address, b"other", &host()).await.unwrap_err();
    assert!(error.to_string().contains("different worker"), "{error}");
}
