//! A proxy that terminates TLS with a self-signed certificate for `localhost`.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::{ServerConfig, crypto, pki_types};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A self-signed certificate for `localhost`, and its key.
pub struct SelfSigned {
    pub certificate: rcgen::Certificate,
    pub key_pem: String,
}

/// Generates a new key and certificate.
pub fn self_signed() -> SelfSigned {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    SelfSigned {
        certificate: generated.cert,
        key_pem: generated.signing_key.serialize_pem(),
    }
}

/// Forwards connections to `to`. Returns the proxy's port and certificate.
pub async fn tls_proxy(to: SocketAddr) -> (u16, rcgen::Certificate) {
    let identity = self_signed();
    let key = pki_types::PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).unwrap();
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.certificate.der().clone()], key)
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
    (port, identity.certificate)
}
