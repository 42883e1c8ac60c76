//! HTTP client for a host's subscription API, for accounts (08 §3, §6.1) and for single spaces (08
//! §6.2).

use std::io;
use std::time::Duration;

use clock::UnixTime;
use minca_hosting::billing::Money;
use minca_hosting::constants::{DESCRIPTION_PATH, SPACES_PATH, SUBSCRIPTIONS_PATH};
use minca_hosting::device::{DescriptionError, ParsedDescription, checkout_url};
use minca_hosting::pass::pass_body;
use minca_hosting::request::Request;
use minca_hosting::status::{SignedStatus, Status, StatusError};
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::WalletRequest;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::file_name::encode_uri_component;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, from_slice};
use minca_record::signing::SigningKey;
use reqwest::{Response, header};
use rustls::pki_types::CertificateDer;
use thiserror::Error;

use crate::network::connection::{describe_failure, proxy, working_addresses};

/// Default timeout for a whole request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The connector divides this among a host's addresses of one family. Without it, an address that
/// does not answer would take the request's whole time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a response body.
pub const MAX_RESPONSE_BYTES: usize = 256 * 1024;

/// A host's error message is truncated to this length.
const MAX_ERROR_CHARS: usize = 1_000;

/// An error calling a host's API.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The connection could not be established.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection failed, or the response is not HTTP.
    #[error("the connection failed: {0}")]
    Transport(String),
    /// The request timed out.
    #[error("no response within {} s", .0.as_secs_f32())]
    TimedOut(Duration),
    /// The response exceeds the size limit.
    #[error("the response exceeds {MAX_RESPONSE_BYTES} bytes")]
    ResponseTooLarge,
    /// The host returned an unsuccessful HTTP status.
    #[error("the host returned HTTP {status}{}", format_detail(message))]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The host's error message.
        message: String,
        /// The `Retry-After` header, in seconds.
        retry_after: Option<u64>,
    },
    /// The response is not a valid host description.
    #[error(transparent)]
    InvalidDescription(#[from] DescriptionError),
    /// The response is not a status signed by the host for this subscription.
    #[error("invalid response from the host: {0}")]
    InvalidStatus(#[from] StatusError),
    /// The response to a payment request has no checkout page that is safe to open.
    #[error("the host did not return an https checkout page")]
    InvalidCheckout,
    /// The response to a payment request has no link that a wallet can open.
    #[error("the host did not return a payment request for a wallet")]
    InvalidWalletRequest,
    /// The host's URL is invalid.
    #[error("invalid host URL")]
    InvalidUrl,
}

/// A verified subscription status.
#[derive(Clone, Debug)]
pub struct VerifiedStatus {
    /// The signed form, for storing in the registry.
    pub receipt: SignedStatus,
    /// The parsed status.
    pub status: Status,
}

/// A client for one host.
#[derive(Clone, Debug)]
pub struct HostClient {
    origin: String,
    extra_roots: Vec<CertificateDer<'static>>,
    timeout: Duration,
}

/// A client for one subscription.
#[derive(Debug)]
pub struct SubscriptionClient {
    client: HostClient,
    host: Did,
    id: SubscriptionId,
    /// Signs an account's requests. A space's own subscription has no key.
    key: Option<SigningKey>,
}

impl HostClient {
    /// Creates a client for `origin`, as returned by [`minca_hosting::device::origin`].
    pub fn new(origin: &str) -> HostClient {
        HostClient {
            origin: origin.to_owned(),
            extra_roots: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Trusts these certificates in addition to the system's CAs.
    pub fn with_extra_roots(mut self, roots: Vec<CertificateDer<'static>>) -> HostClient {
        self.extra_roots = roots;
        self
    }

    /// Sets the timeout for each request.
    pub fn with_timeout(mut self, timeout: Duration) -> HostClient {
        self.timeout = timeout;
        self
    }

    /// Fetches the host's description.
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn describe(&self) -> Result<ParsedDescription, CallError> {
        let request = Request {
            method: "GET",
            target: DESCRIPTION_PATH,
            body: b"",
        };
        Ok(ParsedDescription::parse(&self.call(&request, None).await?)?)
    }

    /// Returns a client for the subscription with this key. Responses must be signed by `host`.
    pub fn subscription(&self, host: Did, key: SigningKey) -> SubscriptionClient {
        SubscriptionClient {
            client: self.clone(),
            host,
            id: SubscriptionId::Account(key.did()),
            key: Some(key),
        }
    }

    /// Returns a client for a space's own subscription. Responses must be signed by `host`.
    pub fn space_subscription(&self, host: Did, space: ContentId) -> SubscriptionClient {
        SubscriptionClient {
            client: self.clone(),
            host,
            id: SubscriptionId::Space(space),
            key: None,
        }
    }

    async fn call(
        &self,
        request: &Request<'_>,
        authorization: Option<String>,
    ) -> Result<Vec<u8>, CallError> {
        let map_error = |error: reqwest::Error| match describe_failure(&error) {
            cause if error.is_connect() => CallError::Connect(cause),
            _ if error.is_timeout() => CallError::TimedOut(self.timeout),
            _ if error.is_builder() => CallError::InvalidUrl,
            cause => CallError::Transport(cause),
        };
        let method = request.method.parse().map_err(|_| CallError::InvalidUrl)?;
        let url = reqwest::Url::parse(&self.origin).and_then(|url| url.join(request.target));
        let url = url.map_err(|_| CallError::InvalidUrl)?;
        let client = client_builder(&url, &self.extra_roots)
            .map_err(|error| CallError::Connect(error.to_string()))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.timeout)
            .build()
            .map_err(map_error)?;
        let mut builder = client.request(method, url);
        if let Some(authorization) = authorization {
            builder = builder.header(header::AUTHORIZATION, authorization);
        }
        if !request.body.is_empty() {
            builder = builder
                .header(header::CONTENT_TYPE, "application/json")
                .body(request.body.to_vec());
        }
        let mut response = builder.send().await.map_err(map_error)?;
        if let Some((host, address)) = response.url().host_str().zip(response.remote_addr()) {
            working_addresses::note_working(host, address);
        }
        let body = outbound::read_body(&mut response, MAX_RESPONSE_BYTES).await;
        let body = body.map_err(map_error)?;
        check_response(&response, body.ok_or(CallError::ResponseTooLarge)?)
    }
}

/// Returns a builder for a client that reaches `url` directly or through its proxy.
fn client_builder(
    url: &reqwest::Url,
    extra_roots: &[CertificateDer<'static>],
) -> io::Result<reqwest::ClientBuilder> {
    let builder = outbound::client_builder(extra_roots)?
        .no_proxy()
        .dns_resolver(working_addresses::Resolver);
    let url = url.as_str().parse().map_err(io::Error::other)?;
    let Some(selected) = proxy::for_url(&url)? else {
        return Ok(builder);
    };
    let mut proxy = reqwest::Proxy::all(selected.uri().to_string()).map_err(io::Error::other)?;
    if let Some(credentials) = selected.basic_auth() {
        proxy = proxy.custom_http_auth(credentials.clone());
    }
    Ok(builder.proxy(proxy))
}

impl SubscriptionClient {
    /// Fetches the subscription's status.
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn status(&self) -> Result<VerifiedStatus, CallError> {
        self.call("GET", "", b"").await
    }

    /// Attaches a carry space by sending the host an invite to it (08 §9).
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn attach(&self, account: &Did, invite: &str) -> Result<VerifiedStatus, CallError> {
        let body = Object::from([("account", &*account.to_string()), ("invite", invite)]);
        self.call("PUT", "/carry", &body.canonical()).await
    }

    /// Detaches the carry space, so that the host drops the subscription's spaces.
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn detach(&self) -> Result<VerifiedStatus, CallError> {
        self.call("DELETE", "/carry", b"").await
    }

    /// Asks the host to host a space under the space's own subscription. For a private space, `key`
    /// is the first key or one that the host knows from the access history.
    pub(crate) async fn put_pass(
        &self,
        space: &Constitution,
        key: Option<&SpaceKey>,
    ) -> Result<VerifiedStatus, CallError> {
        let body = Object::from([("pass", pass_body(space, key))]);
        self.call("PUT", "/pass", &body.canonical()).await
    }

    /// Starts a payment, and returns the URL of its checkout page (08 §18).
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn pay(&self, amount: Money, is_monthly: bool) -> Result<String, CallError> {
        let mut body = Object::from([("amount", &*amount.to_string()), ("method", "checkout")]);
        if is_monthly {
            body.insert("monthly", true);
        }
        let response = self.send("POST", "/pay", &body.canonical()).await?;
        checkout_url(&response).ok_or(CallError::InvalidCheckout)
    }

    /// Starts a payment from a wallet, and returns what to send where (08 §18). The amount to send
    /// slightly exceeds `amount`.
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn pay_from_wallet(&self, amount: Money) -> Result<WalletRequest, CallError> {
        let body = Object::from([("amount", &*amount.to_string()), ("method", "request")]);
        let response = self.send("POST", "/pay", &body.canonical()).await?;
        WalletRequest::from_response(&response).ok_or(CallError::InvalidWalletRequest)
    }

    /// Asks for reminders at an email address, which the host then verifies (08 §20).
    ///
    /// # Errors
    /// [`CallError`] if the host cannot be reached, refuses the call or gives an invalid answer.
    pub async fn remind(&self, email: &str) -> Result<(), CallError> {
        let body = Object::from([("email", email)]);
        self.send("POST", "/remind", &body.canonical())
            .await
            .map(drop)
    }

    /// Sends a request whose response is a status, and verifies that the host signed it.
    async fn call(
        &self,
        method: &str,
        suffix: &str,
        body: &[u8],
    ) -> Result<VerifiedStatus, CallError> {
        let response = self.send(method, suffix, body).await?;
        let receipt = SignedStatus::parse(&response).ok_or(StatusError::Malformed)?;
        let status = receipt.verify(&self.host, &self.id)?;
        Ok(VerifiedStatus { receipt, status })
    }

    async fn send(&self, method: &str, suffix: &str, body: &[u8]) -> Result<Vec<u8>, CallError> {
        let target = match self.id {
            SubscriptionId::Account(did) => {
                // Apps encode the DID. Doing the same lets this client reveal a proxy that breaks
                // them.
                let did = encode_uri_component(&did.to_string());
                format!("{SUBSCRIPTIONS_PATH}{did}{suffix}")
            }
            SubscriptionId::Space(space) => format!("{SPACES_PATH}{space}{suffix}"),
        };
        let request = Request {
            method,
            target: &target,
            body,
        };
        let now = UnixTime::now().seconds();
        let authorization = self.key.as_ref().map(|key| request.authorize(key, now));
        self.client.call(&request, authorization).await
    }
}

fn check_response(response: &Response, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
    if response.status().is_success() {
        return Ok(body);
    }
    let retry_after = response.headers().get(header::RETRY_AFTER);
    let error = from_slice(&body, MAX_MESSAGE_DEPTH).ok();
    let message = error
        .as_ref()
        .and_then(|error| error.as_object()?.get("error")?.as_str());
    let message = message.unwrap_or_default();
    Err(CallError::Rejected {
        status: response.status().as_u16(),
        message: message.chars().take(MAX_ERROR_CHARS).collect(),
        retry_after: retry_after.and_then(|value| value.to_str().ok()?.parse().ok()),
    })
}

/// Formats a host's error message as a suffix, or nothing if it is empty.
fn format_detail(message: &str) -> String {
    match message {
        "" => String::new(),
        message => format!(": {message}"),
    }
}
