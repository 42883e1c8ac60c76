//! Orders one certificate by ACME (RFC 8555), with the TLS-ALPN-01 challenge (RFC 8737).

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Request, Response};
use front::{Tls, TlsError};
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient,
    Identifier, Key, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::aws_lc_rs::sign::any_ecdsa_type;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::CertifiedKey;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(130));

/// Why no certificate was obtained.
#[derive(Debug, thiserror::Error)]
pub(super) enum AcmeError {
    #[error("the request to the certificate authority (`tls.acme-url`) failed: {0}")]
    Request(#[from] Error),
    #[error(
        "the certificate authority could not validate `tls.domain`: {0}. Check that the domain's DNS \
         records point to this server, and that its port 443 reaches the host directly"
    )]
    Validation(String),
    #[error("cannot access {}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error("cannot create the challenge's certificate: {0}")]
    Challenge(#[from] rcgen::Error),
    #[error("the certificate authority's answer is unusable: {0}")]
    Unusable(#[from] TlsError),
}

/// Returns a new private key and its certificate chain, in PEM. Creates the account if the
/// authority does not know its key. Leaves the challenge set in `tls`.
pub(super) async fn order_certificate(
    directory_url: &str,
    (key, encoded): (Key, PrivatePkcs8KeyDer<'static>),
    domain: &str,
    tls: &Tls,
) -> Result<String, AcmeError> {
    let builder = outbound::client_builder(&[]).map_err(|error| request_error(&error))?;
    let client = builder.timeout(REQUEST_TIMEOUT).build();
    let client = Client(client.map_err(|error| request_error(&error))?);
    let (account, _) = Account::builder_with_http(Box::new(client))
        .create_from_key((key, encoded.into()), directory_url.to_owned())
        .await?;
    let identifiers = [Identifier::Dns(domain.to_owned())];
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
            let mut challenge = challenge.ok_or(Error::Unsupported("TLS-ALPN-01"))?;
            let digest = challenge.key_authorization().digest().as_ref().to_vec();
            tls.set_challenge(Some(challenge_certificate(domain, &digest)?));
            challenge.set_ready().await?;
        }
    }
    let status = order.poll_ready(&POLLING).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        return Err(match (validation_problem(&mut order).await, status) {
            (Some(problem), _) => AcmeError::Validation(problem.to_string()),
            (None, Err(error)) => error.into(),
            (None, Ok(_)) => AcmeError::Validation("it gave no reason".to_owned()),
        });
    }
    let key = order.finalize().await?;
    Ok(key + &order.poll_certificate(&POLLING).await?)
}

/// The reason why the authority refused the challenge, which the order itself need not state.
async fn validation_problem(order: &mut Order) -> Option<Problem> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges
        .iter()
        .find_map(|challenge| challenge.error.clone())
}

fn challenge_certificate(domain: &str, digest: &[u8]) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([domain.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = any_ecdsa_type(&PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    Ok(CertifiedKey::new(chain, key.map_err(TlsError::from)?))
}

/// Sends the library's requests with the trust policy of all other outgoing connections.
struct Client(reqwest::Client);

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = client.request(parts.method, parts.uri.to_string());
            let response = request.headers(parts.headers).body(body.to_bytes()).send();
            let response = response.await.map_err(|error| request_error(&error))?;
            Ok(Response::<reqwest::Body>::from(response).into())
        })
    }
}

fn request_error(error: &(dyn std::error::Error + 'static)) -> Error {
    Error::Other(outbound::describe(error).into())
}
