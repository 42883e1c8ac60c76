//! Hedges small requests: if one gets no answer for a few seconds, a duplicate is sent on another
//! connection.
//!
//! The original request continues with its full timeout, so a slow link or a slow bucket still
//! finishes. The request that loses is cancelled, but may take effect later. A write is therefore
//! hedged only if its caller opts in with [`HedgedPut`].

use std::time::Duration;

use async_trait::async_trait;
use object_store::PutOptions;
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use tokio::time::{sleep, timeout};

/// How long a request without a body waits for an answer before its duplicate is sent. A caller's
/// own timeout must be longer for the duplicate to help.
pub const HEDGE_DELAY: Duration = Duration::from_secs(4);

/// The expected upload rate. The time that a body takes at this rate is added to [`HEDGE_DELAY`].
const BYTES_PER_SECOND: u64 = 512 << 10;

/// The largest body that is hedged.
const MAX_BODY_BYTES: u64 = 5 << 20;

/// The time limit of a duplicate. It is short, because on a slow link the duplicate takes bandwidth
/// from the original.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of a PUT that may be hedged. See [`Bucket::put_hedged`](crate::Bucket::put_hedged).
#[derive(Clone, Copy, Debug)]
pub struct HedgedPut;

impl From<HedgedPut> for PutOptions {
    fn from(marker: HedgedPut) -> PutOptions {
        let mut options = PutOptions::default();
        options.extensions.insert(marker);
        options
    }
}

/// Wraps the HTTP client of one bucket.
#[derive(Debug)]
pub(super) struct HedgingClient<S>(pub(super) S);

#[async_trait]
impl<S: HttpService> HttpService for HedgingClient<S> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Some(delay) = hedge_delay(&request) else {
            return self.0.call(request).await;
        };
        let method = request.method().clone();
        let original = self.0.call(request.clone());
        let duplicate = async {
            sleep(delay).await;
            let response = timeout(DUPLICATE_TIMEOUT, self.0.call(request))
                .await
                .ok()?
                .ok()?;
            // Ignore a failure, because a provider may refuse a second concurrent write to one key.
            (response.status().is_success() || response.status() == 404).then_some(response)
        };
        tokio::select! {
            biased;
            result = original => result,
            Some(response) = duplicate => {
                tracing::info!(%method, "a bucket request stalled, and its duplicate was answered");
                Ok(response)
            }
        }
    }
}

/// The time after which a duplicate of `request` is sent, or `None` if the request must not be
/// hedged.
fn hedge_delay(request: &HttpRequest) -> Option<Duration> {
    let is_allowed =
        request.method().is_safe() || request.extensions().get::<HedgedPut>().is_some();
    let bytes = request.body().content_length() as u64;
    (is_allowed && bytes <= MAX_BODY_BYTES)
        .then(|| HEDGE_DELAY + Duration::from_secs(bytes / BYTES_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use object_store::client::HttpErrorKind;
    use tokio::time::Instant;

    use super::*;

    /// The seconds until a request ends, and its status. `None` is a transport error.
    type Outcome = (u64, Option<u16>);

    const STALL: Outcome = (120, None);
    const OK: Option<u16> = Some(200);

    #[derive(Debug)]
    struct ScriptedServer {
        script: Vec<Outcome>,
        requests: AtomicUsize,
    }

    #[async_trait]
    impl HttpService for ScriptedServer {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let (seconds, status) = self.script[self.requests.fetch_add(1, Ordering::SeqCst)];
            sleep(Duration::from_secs(seconds)).await;
            let error = HttpError::new(HttpErrorKind::Timeout, std::io::Error::other("no answer"));
            let mut response = HttpResponse::new(String::new().into());
            *response.status_mut() = status.ok_or(error)?.try_into().unwrap();
            Ok(response)
        }
    }

    /// Returns the outcome in simulated time. Panics unless each entry of `script` gets one
    /// request.
    async fn send(request: HttpRequest, script: &[Outcome]) -> Outcome {
        let client = HedgingClient(ScriptedServer {
            script: script.to_vec(),
            requests: AtomicUsize::new(0),
        });
        let start = Instant::now();
        let response = client.call(request).await.ok();
        assert_eq!(client.0.requests.into_inner(), script.len());
        let status = response.map(|response| response.status().as_u16());
        (start.elapsed().as_secs(), status)
    }

    fn request(method: &str) -> HttpRequest {
        let mut request = HttpRequest::new(String::new().into());
        *request.method_mut() = method.parse().unwrap();
        request
    }

    fn hedged_put(bytes: u64) -> HttpRequest {
        let mut request = request("PUT");
        *request.body_mut() = vec![0_u8; bytes as usize].into();
        *request.extensions_mut() = PutOptions::from(HedgedPut).extensions;
        request
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_request_gets_the_answer_to_its_duplicate() {
        for (request, seconds, status) in [
            (request("GET"), 4, OK),
            (request("HEAD"), 4, Some(404)),
            (hedged_put(100), 4, OK),
            (hedged_put(MAX_BODY_BYTES), 14, OK),
        ] {
            assert_eq!(
                send(request, &[STALL, (0, status)]).await,
                (seconds, status)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_writes_and_large_uploads_are_sent_once() {
        let large = hedged_put(MAX_BODY_BYTES + 1);
        for request in [request("PUT"), request("POST"), request("DELETE"), large] {
            assert_eq!(send(request, &[STALL]).await, STALL);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_ends_promptly_is_sent_once() {
        for outcome in [(3, OK), (0, Some(503)), (0, None)] {
            assert_eq!(send(request("GET"), &[outcome]).await, outcome);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_or_failed_duplicate_leaves_the_outcome_to_the_original() {
        for original in [(110, OK), STALL] {
            for duplicate in [(11, OK), STALL, (0, None), (0, Some(409)), (0, Some(429))] {
                assert_eq!(send(hedged_put(1), &[original, duplicate]).await, original);
            }
        }
    }
}
