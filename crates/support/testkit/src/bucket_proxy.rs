//! An HTTP proxy that gives any S3 server the conditions of a provider: a limit on the request
//! rate, and objects whose requests fail.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use futures::FutureExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

/// A running proxy. It has its own thread, so a test may block while it waits for a command.
pub struct BucketProxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    runtime: Option<Runtime>,
}

/// The requests that a [`BucketProxy`] has received.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyCounts {
    /// The requests that reached the server.
    pub forwarded: u64,
    /// The requests that exceeded the rate.
    pub throttled: u64,
}

/// The status and the code of an error response.
type Refusal = (StatusCode, &'static str);

#[derive(Default)]
struct State {
    /// In requests per second.
    limit: Option<usize>,
    /// The times of all requests of the last second, including the refused ones.
    recent: VecDeque<Instant>,
    /// Reads whose URL contains the text get the response.
    failures: Vec<(String, Refusal)>,
    refuses_deletions: bool,
    /// The patterns of [`BucketProxy::hold_repeated_reads`].
    holds: Vec<String>,
    /// The paths that match a hold, and were read once.
    read: HashSet<String>,
    counts: ProxyCounts,
}

impl State {
    fn must_hold(&mut self, request: &Request<Incoming>) -> bool {
        let path = request.uri().path();
        let matches = self.holds.iter().any(|pattern| path.contains(pattern));
        request.method() == Method::GET && matches && !self.read.insert(path.to_owned())
    }

    /// Returns the response with which the proxy refuses `request`, if it does.
    fn refusal(&mut self, request: &Request<Incoming>) -> Option<Refusal> {
        let now = Instant::now();
        let is_old = |at: &mut Instant| now - *at >= Duration::from_secs(1);
        while self.recent.pop_front_if(is_old).is_some() {}
        self.recent.push_back(now);
        if self.limit.is_some_and(|limit| self.recent.len() > limit) {
            self.counts.throttled += 1;
            return Some((StatusCode::SERVICE_UNAVAILABLE, "SlowDown"));
        }

        let is_bulk_deletion = request
            .uri()
            .query()
            .is_some_and(|query| query.starts_with("delete"));
        if self.refuses_deletions && (is_bulk_deletion || request.method() == Method::DELETE) {
            return Some((StatusCode::FORBIDDEN, "AccessDenied"));
        }

        let url = request.uri().to_string();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let mut failures = self.failures.iter();
        let failure = failures.find(|(pattern, _)| is_read && url.contains(pattern));
        self.counts.forwarded += u64::from(failure.is_none());
        failure.map(|(_, refusal)| *refusal)
    }
}

impl BucketProxy {
    /// Starts a proxy that forwards every request to `server`.
    pub fn start(server: SocketAddr) -> BucketProxy {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();

        let state = Arc::default();
        runtime.spawn(accept(listener, server, Arc::clone(&state)));
        BucketProxy {
            address,
            state,
            runtime: Some(runtime),
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Answers `503 SlowDown` while the last second has had more than `limit` requests. The refused
    /// requests count too.
    pub fn limit_rate(&self, limit: Option<usize>) {
        self.state().limit = limit;
    }

    /// Answers each read whose URL contains `pattern` with `status`, until [`BucketProxy::heal`].
    /// A 503 says `SlowDown`. Writes and deletions still reach the server.
    pub fn fail_reads(&self, pattern: &str, status: u16) {
        let code = match status {
            403 => "AccessDenied",
            503 => "SlowDown",
            _ => "InternalError",
        };
        self.fail_reads_with_code(pattern, status, code);
    }

    /// Like [`BucketProxy::fail_reads`], with the error code `code`.
    pub fn fail_reads_with_code(&self, pattern: &str, status: u16, code: &'static str) {
        let status = StatusCode::from_u16(status).unwrap();
        self.state()
            .failures
            .push((pattern.to_owned(), (status, code)));
    }

    /// Answers each deletion with 403, until [`BucketProxy::heal`].
    pub fn refuse_deletions(&self) {
        self.state().refuses_deletions = true;
    }

    /// Serves each object whose path contains `pattern` once, and delays its further reads until
    /// [`BucketProxy::heal`]. A restore then has the access history, but no other version.
    pub fn hold_repeated_reads(&self, pattern: &str) {
        self.state().holds.push(pattern.to_owned());
    }

    /// Ends the failures and the delays.
    pub fn heal(&self) {
        self.state().refuses_deletions = false;
        self.state().holds.clear();
        self.state().failures.clear();
    }

    /// Returns the counts of requests, and resets them.
    pub fn take_counts(&self) -> ProxyCounts {
        std::mem::take(&mut self.state().counts)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for BucketProxy {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which Tokio forbids inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(listener: std::net::TcpListener, server: SocketAddr, state: Arc<Mutex<State>>) {
    let listener = TcpListener::from_std(listener).unwrap();
    while let Ok((client, _)) = listener.accept().await {
        // An error only means that one side has closed its connection.
        tokio::spawn(serve(client, server, Arc::clone(&state)));
    }
}

/// Forwards the requests of one connection over one connection to `server`.
async fn serve(client: TcpStream, server: SocketAddr, state: Arc<Mutex<State>>) -> io::Result<()> {
    let upstream = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(upstream));
    let (sender, upstream) = handshake.await.map_err(io::Error::other)?;
    tokio::spawn(upstream);

    let sender = Arc::new(tokio::sync::Mutex::new(sender));
    let service = service_fn(move |request| {
        let refusal = state.lock().unwrap().refusal(&request);
        let is_held = state.lock().unwrap().must_hold(&request);
        let state = Arc::clone(&state);
        let sender = Arc::clone(&sender);
        let response = async move {
            while is_held && !state.lock().unwrap().holds.is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            respond(request, refusal, sender).await
        };
        response.boxed()
    });
    let connection = hyper::server::conn::http1::Builder::new();
    let served = connection.serve_connection(TokioIo::new(client), service);
    served.await.map_err(io::Error::other)
}

async fn respond(
    request: Request<Incoming>,
    refusal: Option<Refusal>,
    sender: Arc<tokio::sync::Mutex<SendRequest<Incoming>>>,
) -> hyper::Result<Response<Body>> {
    if let Some((status, code)) = refusal {
        // The connection cannot be used again before the body is read.
        let _ = to_bytes(Body::new(request.into_body()), usize::MAX).await;
        return Ok(error_response(status, code));
    }

    let mut sender = sender.lock().await;
    sender.ready().await?;
    Ok(sender.send_request(request).await?.map(Body::new))
}

fn error_response(status: StatusCode, code: &str) -> Response<Body> {
    let mut response = Response::new(format!("<Error><Code>{code}</Code></Error>").into());
    *response.status_mut() = status;
    response
}
