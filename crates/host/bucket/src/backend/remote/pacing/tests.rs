//! Runs bulk reads against models of rate limiters, in simulated time.

use futures::{StreamExt, stream};

use super::*;

const LATENCY: Duration = Duration::from_millis(40);
const CONCURRENT_READS: usize = 128;

/// How a provider decides to refuse a request. Each limit is in requests per second.
#[derive(Clone, Copy, Debug)]
enum Limiter {
    None,
    /// Counts the accepted requests of the last second.
    Accepted(usize),
    /// Counts all requests of the last second.
    All(usize),
    /// A token bucket that holds one second's tokens, and charges refused requests too.
    Debt(f64),
    /// Refuses every n-th request, whatever the rate.
    Every(usize),
    /// Refuses the reads of the first object, or all reads, for this many seconds.
    FirstObject(u64),
    Everything(u64),
}

#[derive(Debug)]
struct Provider {
    limiter: Limiter,
    reason: &'static str,
    started_at: Instant,
    state: Mutex<ProviderState>,
}

#[derive(Debug, Default)]
struct ProviderState {
    requests: usize,
    counted: VecDeque<Instant>,
    /// The tokens spent, less those refilled, as of this many seconds after the start.
    spent: (f64, f64),
}

impl Provider {
    fn accepts(&self, request: &HttpRequest) -> bool {
        let now = Instant::now();
        let elapsed = now - self.started_at;
        let state = &mut *self.state.lock();
        state.requests += 1;
        while state
            .counted
            .pop_front_if(|at| now - *at >= WINDOW)
            .is_some()
        {}

        let is_accepted = match self.limiter {
            Limiter::None => true,
            Limiter::Accepted(limit) | Limiter::All(limit) => state.counted.len() < limit,
            Limiter::Debt(limit) => {
                let (spent, at) = state.spent;
                let spent = (spent - (elapsed.as_secs_f64() - at) * limit).max(0.0) + 1.0;
                state.spent = (spent, elapsed.as_secs_f64());
                spent <= limit
            }
            Limiter::Every(count) => !state.requests.is_multiple_of(count),
            Limiter::FirstObject(seconds) => request.uri() != "/0" || elapsed.as_secs() >= seconds,
            Limiter::Everything(seconds) => elapsed.as_secs() >= seconds,
        };
        match self.limiter {
            Limiter::All(_) => state.counted.push_back(now),
            Limiter::Accepted(_) if is_accepted => state.counted.push_back(now),
            _ => {}
        }
        is_accepted
    }
}

#[async_trait]
impl HttpService for Provider {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_accepted = self.accepts(&request);
        sleep(LATENCY).await;

        let mut response = HttpResponse::new(self.reason.to_owned().into());
        if !is_accepted {
            *response.status_mut() = 503.try_into().unwrap();
        }
        Ok(response)
    }
}

fn client(limiter: Limiter, reason: &'static str) -> PacedClient<Provider> {
    let provider = Provider {
        limiter,
        reason,
        started_at: Instant::now(),
        state: Mutex::default(),
    };
    PacedClient::new(provider, Arc::default())
}

/// Reads `count` objects. Returns the simulated second at which each successful read ended, and
/// the second at which the last read ended.
async fn read(client: &PacedClient<Provider>, count: usize) -> (Vec<f64>, f64) {
    let started_at = Instant::now();
    let reads = stream::iter(0..count).map(async |number| {
        let mut request = HttpRequest::new(String::new().into());
        *request.uri_mut() = format!("/{number}").parse().unwrap();
        let status = client.call(request).await.unwrap().status();
        (status == 200).then(|| started_at.elapsed().as_secs_f64())
    });

    let ended: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).collect().await;
    let successes = ended.into_iter().flatten().collect();
    (successes, started_at.elapsed().as_secs_f64())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn every_read_succeeds_at_nearly_the_allowed_rate() {
    // The first burst leaves a debt that a low rate takes long to repay.
    for (limiter, count, max_seconds) in [
        (Limiter::All(500), 10_000, 26.0),
        (Limiter::Accepted(500), 10_000, 26.0),
        (Limiter::Debt(500.0), 10_000, 26.0),
        (Limiter::All(50), 2_000, 60.0),
        (Limiter::Debt(50.0), 5_000, 200.0),
    ] {
        let client = client(limiter, "SlowDown");
        let (successes, seconds) = read(&client, count).await;

        assert_eq!(successes.len(), count, "{limiter:?}");
        assert!(seconds < max_seconds, "{limiter:?}: {seconds}");
    }
}

#[tokio::test(start_paused = true)]
async fn refusals_that_no_rate_causes_hardly_slow_the_other_reads() {
    let (_, unlimited) = read(&client(Limiter::None, ""), 3_000).await;
    assert!(unlimited < 1.1, "{unlimited}");

    for limiter in [Limiter::Every(10), Limiter::FirstObject(100)] {
        let (successes, _) = read(&client(limiter, "SlowDown"), 3_000).await;
        assert_eq!(successes.len(), 3_000);
        assert!(successes[2_900] < 2.0 * unlimited, "{limiter:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_recovers_after_the_bucket_has_refused_everything() {
    let (successes, seconds) = read(&client(Limiter::Everything(100), "SlowDown"), 10_000).await;
    assert_eq!(successes.len(), 10_000);
    assert!(seconds < 150.0, "{seconds}");
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_accepts_nothing_counts_as_down() {
    for (reason, patience) in [("SlowDown", 120.0), ("no healthy upstream", 30.0)] {
        let client = client(Limiter::Everything(u64::MAX), reason);
        let (successes, seconds) = read(&client, CONCURRENT_READS).await;
        assert!(successes.is_empty());
        assert!((patience..patience + 40.0).contains(&seconds), "{seconds}");

        // The next request does not wait again, unless the refusals are outdated.
        assert!(read(&client, 1).await.1 < 1.0);
        sleep(Duration::from_secs(60)).await;
        assert!(read(&client, 1).await.1 >= patience);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_always_refused_fails_while_the_bucket_serves_the_others() {
    let client = client(Limiter::FirstObject(u64::MAX), "SlowDown");
    let other_reads = async {
        loop {
            let mut request = HttpRequest::new(String::new().into());
            *request.uri_mut() = "/1".parse().unwrap();
            assert_eq!(client.call(request).await.unwrap().status(), 200);
            sleep(Duration::from_secs(1)).await;
        }
    };

    let (successes, seconds) = tokio::select! {
        result = read(&client, 1) => result,
        () = other_reads => unreachable!(),
    };
    assert!(successes.is_empty());
    assert!((120.0..140.0).contains(&seconds), "{seconds}");
}

#[tokio::test(start_paused = true)]
async fn unreadable_objects_neither_wait_nor_slow_the_other_reads() {
    let client = client(Limiter::Every(3), "<Code>SlowDownRead</Code>");
    let (successes, seconds) = read(&client, 3 * CONCURRENT_READS).await;
    assert_eq!(successes.len(), 2 * CONCURRENT_READS);
    assert!(seconds < 4.0 * LATENCY.as_secs_f64(), "{seconds}");
}

#[tokio::test(start_paused = true)]
async fn a_read_without_an_answer_times_out() {
    #[derive(Debug)]
    struct Silent;

    #[async_trait]
    impl HttpService for Silent {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            std::future::pending().await
        }
    }

    let client = PacedClient::new(Silent, Arc::default());
    let request = HttpRequest::new(String::new().into());
    let error = client.call(request).await.unwrap_err();
    assert_eq!(error.kind(), HttpErrorKind::Timeout);
}
