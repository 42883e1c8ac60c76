//! Paces the requests of bulk jobs, so that a provider's rate limit slows a job and does not fail
//! it (docs/decisions/0058).
//!
//! A throttled request is sent again in place, with backoff. That is not enough, because some
//! providers count the refused requests too. All bulk requests of a process therefore also share
//! one rate, which falls while the provider refuses many of them, and then rises again.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use backon::{BackoffBuilder, ExponentialBuilder};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout};

use super::listing;
use crate::error::{HIDDEN_CODE, THROTTLING_CODES, UNREADABLE_CODE};

/// Providers limit the requests per second, so the rate is measured and lowered once per second.
const WINDOW: Duration = Duration::from_secs(1);

/// The rate falls only after this many refusals in a second, and only if more than one in
/// [`TOLERATED_REFUSAL_RATIO`] answers is a refusal. Rarer refusals concern single objects, or are
/// random, and a lower rate would not end them.
const MIN_REFUSALS: usize = 5;
const TOLERATED_REFUSAL_RATIO: usize = 4;

/// The factor by which the rate falls.
const DECREASE: f64 = 0.8;

/// The rate doubles in this time after it has fallen, and then rises ever faster. It therefore
/// stays near a real limit for long, and still recovers quickly from a wrong estimate.
const DOUBLING_TIME: Duration = Duration::from_secs(12);

/// The lowest rate, in requests per second. Below it, only the backoff slows the requests.
const MIN_RATE: f64 = 10.0;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// The longest time for which one request is repeated. Its signature expires after 15 minutes.
const MAX_WAIT: Duration = Duration::from_secs(10 * 60);

/// The read of an object ends after this many refusals, once it has lasted for the refusal's
/// patience. The refusals then concern that object, whatever the bucket answers to other requests.
const MAX_OBJECT_REFUSALS: usize = 12;

/// How long the read of an object waits for its answer to begin. A bulk job can continue without
/// one object, so it does not wait as long as other callers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// An answer that asks the client to try again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// The provider says that it limits the request rate.
    Throttled,
    /// A 503 without a reason. A rate limiter sends it, but so does a proxy whose server is down.
    Unexplained,
}

impl Refusal {
    /// How long the bucket may refuse every request before it counts as down.
    fn patience(self) -> Duration {
        match self {
            Refusal::Throttled => Duration::from_secs(120),
            Refusal::Unexplained => Duration::from_secs(30),
        }
    }
}

/// The request rate that the bulk jobs of one process share.
#[derive(Debug, Default)]
pub(super) struct Pacer(Mutex<Pace>);

impl Pacer {
    /// Waits until a request may be sent. Each request reserves a time. A queue would not do,
    /// because a job may stop polling one request while it waits for another.
    async fn wait_for_turn(&self) {
        loop {
            let now = Instant::now();
            let (due, lowered) = {
                let mut pace = self.0.lock();
                (pace.reserve(now), pace.lowered)
            };
            if due > now {
                sleep_until(due).await;
            }
            if self.0.lock().lowered == lowered {
                return;
            }
        }
    }
}

/// Estimates the provider's limit from its recent answers, and spaces the requests accordingly.
#[derive(Debug, Default)]
struct Pace {
    /// The next time that is not reserved. A fall of the rate cancels all reservations.
    next_at: Option<Instant>,
    /// The times of the answers in the last [`WINDOW`], and of the refusals among them.
    answers: VecDeque<Instant>,
    refusals: VecDeque<Instant>,
    /// When the rate last fell, and the rate that it fell to.
    lowered: Option<(Instant, f64)>,
    /// The times of the first and the last refusal since the last other answer.
    refusing: Option<(Instant, Instant)>,
}

impl Pace {
    /// The requests per second that may be sent at `now`. The result can be infinite.
    fn rate(&self, now: Instant) -> f64 {
        self.lowered.map_or(f64::INFINITY, |(at, rate)| {
            rate * (now - at).div_duration_f64(DOUBLING_TIME).powi(2).exp2()
        })
    }

    fn reserve(&mut self, now: Instant) -> Instant {
        let due = self.next_at.map_or(now, |at| at.max(now));
        self.next_at = Some(due + Duration::from_secs_f64(1.0 / self.rate(due)));
        due
    }

    fn record_acceptance(&mut self, now: Instant) {
        self.record_answer(now);
        self.refusing = None;
    }

    /// Returns for how long the bucket has refused every request.
    fn record_refusal(&mut self, now: Instant) -> Duration {
        self.record_answer(now);
        self.refusals.push_back(now);

        let is_frequent = self.refusals.len() >= MIN_REFUSALS
            && self.refusals.len() * TOLERATED_REFUSAL_RATIO > self.answers.len();
        if is_frequent && self.lowered.is_none_or(|(at, _)| now - at >= WINDOW) {
            self.lower(now);
        }

        // A longer gap means that no request was waiting, so the earlier refusals are outdated.
        let ongoing = self
            .refusing
            .filter(|(_, last)| now - *last < 4 * MAX_BACKOFF);
        let first = ongoing.map_or(now, |(first, _)| first);
        self.refusing = Some((first, now));
        now - first
    }

    fn record_answer(&mut self, now: Instant) {
        for times in [&mut self.answers, &mut self.refusals] {
            while times.pop_front_if(|at| now - *at >= WINDOW).is_some() {}
        }
        self.answers.push_back(now);
    }

    fn lower(&mut self, now: Instant) {
        let allowed = self.rate(now);
        // Before the first limit, requests come in a burst, and only the accepted ones show the
        // provider's rate. Later, waiting requests can make that number far too low.
        let accepted = (self.answers.len() - self.refusals.len()) as f64;
        let is_limiting = allowed < 4.0 * self.answers.len() as f64;
        let current = if is_limiting { allowed } else { accepted };

        if allowed.is_infinite() {
            tracing::info!("the bucket limits the request rate, so bulk jobs slow down");
        }
        self.lowered = Some((now, (current * DECREASE).max(MIN_RATE)));
        self.next_at = None;
    }
}

/// Wraps the HTTP client of one bucket for bulk jobs.
#[derive(Debug)]
pub(super) struct PacedClient<S> {
    inner: S,
    pacer: Arc<Pacer>,
}

impl<S: HttpService> PacedClient<S> {
    pub(super) fn new(inner: S, pacer: Arc<Pacer>) -> Self {
        Self { inner, pacer }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !is_object_read(&request) {
            return self.inner.call(request).await;
        }

        let answer = timeout(ANSWER_TIMEOUT, self.inner.call(request)).await;
        answer.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

#[async_trait]
impl<S: HttpService> HttpService for PacedClient<S> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let started_at = Instant::now();
        let mut delays = ExponentialBuilder::new()
            .with_min_delay(MIN_BACKOFF)
            .with_max_delay(MAX_BACKOFF)
            .without_max_times()
            .with_jitter()
            .build();
        let mut refusals = 0;

        loop {
            self.pacer.wait_for_turn().await;
            let response = self.send(request.clone()).await?;
            let (response, refusal) = classify(&request, response).await?;
            let now = Instant::now();
            let Some(refusal) = refusal else {
                self.pacer.0.lock().record_acceptance(now);
                return Ok(response);
            };

            let refused_for = self.pacer.0.lock().record_refusal(now);
            refusals += 1;
            let has_object_failed = is_object_read(&request)
                && refusals >= MAX_OBJECT_REFUSALS
                && now - started_at >= refusal.patience();
            if has_object_failed
                || refused_for >= refusal.patience()
                || now - started_at >= MAX_WAIT
            {
                return Ok(response);
            }
            sleep(delays.next().unwrap_or(MAX_BACKOFF)).await;
        }
    }
}

fn is_object_read(request: &HttpRequest) -> bool {
    let format = request.uri().query().and_then(listing::Format::from_query);
    request.method().is_safe() && format.is_none()
}

/// Returns `response`, and the refusal that it states, if any.
async fn classify(
    request: &HttpRequest,
    response: HttpResponse,
) -> Result<(HttpResponse, Option<Refusal>), HttpError> {
    match response.status().as_u16() {
        429 => Ok((response, Some(Refusal::Throttled))),
        // `object_store` does not repeat this kind of error, and the caller then sends a GET.
        503 if request.method() == "HEAD" => {
            let cause = std::io::Error::other(HIDDEN_CODE);
            Err(HttpError::new(HttpErrorKind::Unknown, cause))
        }
        503 => {
            let (parts, body) = response.into_parts();
            let body = body.bytes().await?;
            let text = String::from_utf8_lossy(&body);
            let refusal = if text.contains(UNREADABLE_CODE) {
                None
            } else if THROTTLING_CODES.iter().any(|code| text.contains(code)) {
                Some(Refusal::Throttled)
            } else {
                Some(Refusal::Unexplained)
            };
            Ok((HttpResponse::from_parts(parts, body.into()), refusal))
        }
        _ => Ok((response, None)),
    }
}

#[cfg(test)]
mod tests;
