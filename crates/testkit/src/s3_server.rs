//! An S3 server in this process, over a folder of its own: real requests, signatures,
//! pages and uploads in parts. Gone with the test.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError, HttpResponse, S3Result, s3_error};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

/// The one bucket there is.
pub const BUCKET: &str = "backup";
/// Who may do everything: key id and secret.
pub const OWNER: (&str, &str) = ("owner", "the-owners-secret");
/// Who may read, and change nothing.
pub const READER: (&str, &str) = ("reader", "the-readers-secret");

/// What S3 answers whoever asks too often.
const SLOW_DOWN: &str = "<?xml version=\"1.0\"?><Error><Code>SlowDown</Code>\
    <Message>Please reduce your request rate.</Message></Error>";

pub struct S3Server {
    folder: TempDir,
    address: SocketAddr,
    door: Arc<Door>,
}

/// What each request comes by.
struct Door {
    askers: Askers,
    /// So many more are answered by asking for fewer.
    throttled: AtomicUsize,
    requests: AtomicU64,
}

impl S3Server {
    /// Starts one with an empty bucket.
    pub async fn start() -> S3Server {
        S3Server::start_for(Askers::WithKeys).await
    }

    /// As [`S3Server::start`], for whom it doesn't know: Google's own protocol for objects
    /// is that of S3 but for how requests are signed.
    pub async fn start_for_anyone() -> S3Server {
        S3Server::start_for(Askers::Anyone).await
    }

    async fn start_for(askers: Askers) -> S3Server {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join(BUCKET)).unwrap();
        let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(folder.path()).unwrap());
        if askers == Askers::WithKeys {
            let mut keys = SimpleAuth::new();
            for (key_id, secret) in [OWNER, READER] {
                keys.register(key_id.to_owned(), secret.into());
            }
            builder.set_auth(keys);
            builder.set_access(Rules);
        }
        let s3 = builder.build();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let door = Arc::new(Door {
            askers,
            throttled: AtomicUsize::new(0),
            requests: AtomicU64::new(0),
        });
        tokio::spawn(accept(listener, s3, Arc::clone(&door)));
        S3Server {
            folder,
            address,
            door,
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Answers so many requests from now on by asking for fewer.
    pub fn throttle(&self, requests: usize) {
        self.door.throttled.store(requests, Ordering::SeqCst);
    }

    /// How many requests came so far.
    pub fn requests(&self) -> u64 {
        self.door.requests.load(Ordering::SeqCst)
    }

    /// How many of those are yet to come.
    pub fn left_to_throttle(&self) -> usize {
        self.door.throttled.load(Ordering::SeqCst)
    }

    /// Where the bucket's objects are files, each named by its key.
    pub fn bucket_folder(&self) -> std::path::PathBuf {
        self.folder.path().join(BUCKET)
    }
}

/// Whom a server answers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Askers {
    WithKeys,
    Anyone,
}

/// Who may do what, and where: the server below makes a bucket that isn't there.
struct Rules;

#[async_trait::async_trait]
impl S3Access for Rules {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        if request.s3_path().get_bucket_name() != Some(BUCKET) {
            return Err(s3_error!(
                NoSuchBucket,
                "The specified bucket does not exist"
            ));
        }
        let who = request.credentials().map(|who| who.access_key.as_str());
        let only_reads =
            ["GetObject", "HeadObject", "ListObjectsV2"].contains(&request.s3_op().name());
        match who {
            Some(who) if who == OWNER.0 || only_reads => Ok(()),
            _ => Err(s3_error!(AccessDenied, "Access Denied")),
        }
    }
}

async fn accept(listener: TcpListener, s3: S3Service, door: Arc<Door>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve(stream, s3.clone(), Arc::clone(&door)));
    }
}

async fn serve(stream: TcpStream, s3: S3Service, door: Arc<Door>) {
    let answer = service_fn(move |mut request: Request<Incoming>| {
        door.requests.fetch_add(1, Ordering::SeqCst);
        if door.askers == Askers::Anyone {
            request.headers_mut().remove(hyper::header::AUTHORIZATION);
        }
        let one_less = |left: usize| left.checked_sub(1);
        let throttles = door
            .throttled
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_less);
        let s3 = s3.clone();
        async move {
            match throttles {
                Ok(_) => Ok::<HttpResponse, HttpError>(slow_down()),
                Err(_) => s3.call(request.map(Body::from)).await,
            }
        }
    });
    // An error is a client that left.
    let _ = http1::Builder::new()
        .serve_connection(TokioIo::new(stream), answer)
        .await;
}

fn slow_down() -> HttpResponse {
    let mut response = Response::new(Body::from(SLOW_DOWN.to_owned()));
    *response.status_mut() = hyper::StatusCode::SERVICE_UNAVAILABLE;
    response
}
