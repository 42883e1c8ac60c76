//! The HTTP client for remote buckets: timeouts, retries and TLS trust.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::content_md5::ContentMd5;
use super::hedging::HedgingClient;
use super::pacing::{PacedClient, Pacer};
use super::secret::Reloader;
use super::{OpenError, Secret, listing};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for sending the request and receiving the headers, and then for each read of the body.
/// There is no total timeout, because files can be large. Uploading a 64 MiB segment in this time
/// needs 0.6 MB/s. [`HedgingClient`] shortens the wait for most small requests.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The retry policy for one request. It is short, because callers retry on their own and other
/// spaces wait in the meantime.
///
/// `object_store` 0.14 (`client/retry.rs`) retries 5xx, 429 and 408 responses, and a 200 that
/// contains `SlowDown`. Each delay is random, between the initial backoff and twice the previous
/// delay. Throttling (503 on S3 and Azure, 429 on Google) therefore slows each request
/// independently. `Retry-After` is ignored. Connection failures are retried too, as are timeouts of
/// idempotent requests. A bulk job waits longer for a throttled request; see [`PacedClient`].
pub(super) fn retry_config() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(200),
            max_backoff: Duration::from_secs(5),
            base: 2.0,
        },
        max_retries: 5,
        retry_timeout: Duration::from_secs(15),
    }
}

pub(super) fn client_options(allow_http: bool) -> ClientOptions {
    ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_allow_http(allow_http)
}

/// Whether a client allows plain HTTP, and its connect timeout. `object_store` overrides these two
/// options for instance metadata services.
type ClientKey = (bool, Duration);

/// Gives `object_store` HTTP clients that follow the [`outbound`] policy and filter listings.
/// Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    certificates: Option<Secret>,
    clients: Arc<Mutex<HashMap<ClientKey, HttpClient>>>,
    pacer: Option<Arc<Pacer>>,
}

impl Connector {
    /// `certificates` are additional CAs in PEM.
    pub(super) fn new(certificates: Option<Secret>) -> Result<Self, OpenError> {
        if let Some(pem) = &certificates {
            parse_certificates(pem.initial())?;
        }
        Ok(Self {
            certificates,
            clients: Arc::default(),
            pacer: None,
        })
    }

    /// Returns a connector whose clients share one [`Pacer`].
    pub(super) fn paced(&self) -> Self {
        Self {
            pacer: Some(Arc::default()),
            ..self.clone()
        }
    }

    fn shared_client(&self, key: ClientKey) -> Result<HttpClient, OpenError> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }

        let (allow_http, connect_timeout) = key;
        let client = Reloader::new(&self.certificates, move |pems| {
            let roots = pems
                .first()
                .map(|pem| parse_certificates(pem))
                .transpose()?;
            outbound::client_builder(&roots.unwrap_or_default())
                .map_err(|_| OpenError::Certificates)?
                .https_only(!allow_http)
                .connect_timeout(connect_timeout)
                .read_timeout(READ_TIMEOUT)
                .build()
                .map(HttpClient::new)
                .map_err(|error| OpenError::InvalidConfig(outbound::describe(&error)))
        })?;

        let client = HttpClient::new(HedgingClient(ContentMd5::new(client)));
        clients.insert(key, client.clone());
        Ok(client)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allow_http = options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .is_some_and(|value| value == "true");
        let connect_timeout = options
            .get_config_value(&ClientConfigKey::ConnectTimeout)
            .and_then(|value| value.strip_suffix('s')?.parse().ok())
            .map_or(CONNECT_TIMEOUT, Duration::from_secs);
        let client = self.shared_client((allow_http, connect_timeout));
        let client = client.map_err(|error| object_store::Error::Generic {
            store: "HTTP client",
            source: error.into(),
        })?;

        Ok(match &self.pacer {
            Some(pacer) => HttpClient::new(PacedClient::new(Shared(client), Arc::clone(pacer))),
            None => client,
        })
    }
}

/// Lets another service wrap a finished client.
#[derive(Debug)]
struct Shared(HttpClient);

#[async_trait]
impl HttpService for Shared {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.0.execute(request).await
    }
}

#[async_trait]
impl HttpService for Reloader<HttpClient> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let format = request.uri().query().and_then(listing::Format::from_query);
        let response = self.get().await.execute(request).await?;
        let Some(format) = format else {
            return Ok(response);
        };
        let (parts, body) = response.into_parts();
        let page = format.filter(&String::from_utf8_lossy(&body.bytes().await?));
        Ok(HttpResponse::from_parts(parts, page.into()))
    }
}

fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, OpenError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    found
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or(OpenError::Certificates)
}
