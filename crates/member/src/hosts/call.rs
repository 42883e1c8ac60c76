//! Calls to a host about the account's subscription (08 §3, §6.1), and about a space's own (08 §6.2).

use std::time::Duration;

use hosting::device::{DescribedHost, NoDescription};
use hosting::names::{DESCRIPTION_PATH, SPACES_PATH, SUBSCRIPTIONS_PATH};
use hosting::pass::pass_body;
use hosting::request::Request;
use hosting::status::{SignedStatus, Status, StatusRefusal};
use hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::json::{MESSAGE_DEPTH, Object, read};
use minca_record::signing::SigningKey;
use reqwest::{Response, header};
use rustls::pki_types::CertificateDer;
use thiserror::Error;

use crate::clock::UnixTime;

/// How long a whole call may take, unless it is said otherwise.
const WAIT: Duration = Duration::from_secs(30);

/// No answer is longer, in bytes.
pub const MAX_ANSWER: usize = 256 * 1024;

/// What a host says of an error is cut off here, in characters.
const MAX_WORDS: usize = 1_000;

/// Why a call got no good answer.
#[derive(Debug, Error)]
pub enum CallError {
    /// The connection could not be established.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection failed, or the response is not HTTP.
    #[error("the connection failed: {0}")]
    Broken(String),
    /// Nothing came in time.
    #[error("no response within {} s", .0.as_secs_f32())]
    TimedOut(Duration),
    /// The answer is longer than any of a host's.
    #[error("the response exceeds {MAX_ANSWER} bytes")]
    TooLong,
    /// The host said no.
    #[error("the host returned HTTP {status}{}", said(words))]
    Refused {
        /// The HTTP status.
        status: u16,
        /// What it says, for people.
        words: String,
        /// What `Retry-After` says, in seconds.
        retry_after: Option<u64>,
    },
    /// What answers there is no host.
    #[error(transparent)]
    NoHost(#[from] NoDescription),
    /// It isn't the host's word on the subscription.
    #[error("invalid response from the host: {0}")]
    Status(#[from] StatusRefusal),
    /// The address can't be called.
    #[error("invalid host URL")]
    Address,
}

/// How a subscription stands, as its host signed it.
#[derive(Clone, Debug)]
pub struct Said {
    /// What is kept.
    pub receipt: SignedStatus,
    /// What it says.
    pub status: Status,
}

/// Calls one host.
#[derive(Clone, Debug)]
pub struct HostClient {
    origin: String,
    extra_roots: Vec<CertificateDer<'static>>,
    wait: Duration,
}

/// Calls one host about one subscription.
#[derive(Debug)]
pub struct Subscriber<'a> {
    client: &'a HostClient,
    host: Did,
    key: SigningKey,
}

impl HostClient {
    /// Calls the host at `origin`, as [`hosting::device::origin`] has it.
    pub fn new(origin: &str) -> HostClient {
        HostClient {
            origin: origin.to_owned(),
            extra_roots: Vec::new(),
            wait: WAIT,
        }
    }

    /// Trusts these certificates in addition to the system's CAs.
    pub fn trust(mut self, roots: Vec<CertificateDer<'static>>) -> HostClient {
        self.extra_roots = roots;
        self
    }

    /// Gives a call up after so long.
    pub fn wait(mut self, wait: Duration) -> HostClient {
        self.wait = wait;
        self
    }

    /// What the host says of itself.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn describe(&self) -> Result<DescribedHost, CallError> {
        let request = Request {
            method: "GET",
            target: DESCRIPTION_PATH,
            body: b"",
        };
        Ok(DescribedHost::read(&self.call(&request, None).await?)?)
    }

    /// Calls as the subscription with this key. Only what `host` signed is believed.
    pub fn subscriber(&self, host: Did, key: SigningKey) -> Subscriber<'_> {
        Subscriber {
            client: self,
            host,
            key,
        }
    }

    /// How a space's own subscription stands. Only what `host` signed is believed.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn space_status(&self, host: &Did, space: &ContentId) -> Result<Said, CallError> {
        self.call_about_space("GET", host, space, "", b"").await
    }

    /// Has the host carry a space for itself. `key` is a private space's first, or one that the host
    /// knows of by the history.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn hand_pass(
        &self,
        host: &Did,
        space: &Constitution,
        key: Option<&SpaceKey>,
    ) -> Result<Said, CallError> {
        let body = Object::from([("pass", pass_body(space, key))]).canonical();
        self.call_about_space("PUT", host, &space.id(), "/pass", &body)
            .await
    }

    async fn call_about_space(
        &self,
        method: &str,
        host: &Did,
        space: &ContentId,
        about: &str,
        body: &[u8],
    ) -> Result<Said, CallError> {
        let target = format!("{SPACES_PATH}{space}{about}");
        let request = Request {
            method,
            target: &target,
            body,
        };
        let answer = self.call(&request, None).await?;
        said_about(&answer, host, &SubscriptionId::Space(*space))
    }

    async fn call(
        &self,
        request: &Request<'_>,
        authorization: Option<String>,
    ) -> Result<Vec<u8>, CallError> {
        let failed = |error: reqwest::Error| match outbound::describe(&error) {
            _ if error.is_timeout() => CallError::TimedOut(self.wait),
            _ if error.is_builder() => CallError::Address,
            cause if error.is_connect() => CallError::Connect(cause),
            cause => CallError::Broken(cause),
        };
        // Connects directly, as the WebSocket to the same host does.
        let client = outbound::client_builder(&self.extra_roots)
            .map_err(|error| CallError::Connect(error.to_string()))?
            .no_proxy()
            .timeout(self.wait)
            .build()
            .map_err(failed)?;
        let method = request.method.parse().map_err(|_| CallError::Address)?;
        let url = reqwest::Url::parse(&self.origin).and_then(|url| url.join(request.target));
        let mut builder = client.request(method, url.map_err(|_| CallError::Address)?);
        if let Some(authorization) = authorization {
            builder = builder.header(header::AUTHORIZATION, authorization);
        }
        if !request.body.is_empty() {
            builder = builder
                .header(header::CONTENT_TYPE, "application/json")
                .body(request.body.to_vec());
        }
        let mut response = builder.send().await.map_err(failed)?;
        let body = outbound::read_body(&mut response, MAX_ANSWER).await;
        read_answer(&response, body.map_err(failed)?.ok_or(CallError::TooLong)?)
    }
}

impl Subscriber<'_> {
    /// Asks how the subscription stands.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn status(&self) -> Result<Said, CallError> {
        self.call("GET", "", b"").await
    }

    /// Gives the host a carry space by an invite (08 §9).
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn attach(&self, account: &Did, invite: &str) -> Result<Said, CallError> {
        let body = Object::from([("account", &*account.to_string()), ("invite", invite)]);
        self.call("PUT", "/carry", &body.canonical()).await
    }

    /// Has the host carry nothing any more.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn detach(&self) -> Result<Said, CallError> {
        self.call("DELETE", "/carry", b"").await
    }

    async fn call(&self, method: &str, about: &str, body: &[u8]) -> Result<Said, CallError> {
        let subscription = self.key.did();
        let target = format!("{SUBSCRIPTIONS_PATH}{subscription}{about}");
        let request = Request {
            method,
            target: &target,
            body,
        };
        let authorization = request.authorize(&self.key, UnixTime::now().seconds());
        let answer = self.client.call(&request, Some(authorization)).await?;
        said_about(&answer, &self.host, &SubscriptionId::Account(subscription))
    }
}

/// What an answer says, if it is the host's word about the subscription.
fn said_about(answer: &[u8], host: &Did, id: &SubscriptionId) -> Result<Said, CallError> {
    let receipt = SignedStatus::parse(answer).ok_or(StatusRefusal::Malformed)?;
    let status = receipt.check(host, id)?;
    Ok(Said { receipt, status })
}

fn read_answer(answer: &Response, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
    if answer.status().is_success() {
        return Ok(body);
    }
    let retry_after = answer.headers().get(header::RETRY_AFTER);
    let error = read(&body, MESSAGE_DEPTH).ok();
    let words = error
        .as_ref()
        .and_then(|error| error.as_object()?.get("error")?.as_str());
    let words = words.unwrap_or_default();
    Err(CallError::Refused {
        status: answer.status().as_u16(),
        words: words.chars().take(MAX_WORDS).collect(),
        retry_after: retry_after.and_then(|value| value.to_str().ok()?.parse().ok()),
    })
}

/// What a host says beside a status, for people.
fn said(words: &str) -> String {
    match words {
        "" => String::new(),
        words => format!(": {words}"),
    }
}
