//! The distant link, bucket and host that the parts of `distance` share.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use minca_client::{Client, HostInfo};
use minca_record::url::NodeUrl;
use tempfile::NamedTempFile;
use testkit::bucket_proxy::{BucketProxy, ProxyCounts};
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::tcp_proxy::Traffic;

use crate::client::TIMEOUT;
use crate::host::{Backend, Host, Storage};
use crate::network::Network;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const BUCKET_READ: Duration = Duration::from_millis(40);
const BUCKET_WRITE: Duration = Duration::from_millis(80);

/// The requests per second that the distant bucket allows, as some providers do.
pub(super) const BUCKET_RATE: usize = 500;

/// The network between the devices and a host. It has latency only during a measurement, and no
/// limit on its rate.
pub(super) struct Link(Network);

/// What one operation took on a [`Link`].
pub(super) struct Timing {
    pub(super) elapsed: Duration,
    traffic: Traffic,
}

impl Timing {
    /// The longest chain of round trips that the proxy counted.
    pub(super) fn round_trips(&self) -> f64 {
        f64::from(self.traffic.trips) / 2.0
    }

    /// The elapsed time in round-trip times. It includes the CPU time of both sides.
    pub(super) fn elapsed_rtts(&self) -> f64 {
        self.elapsed.div_duration_f64(ROUND_TRIP)
    }
}

impl Link {
    pub(super) fn start(host: SocketAddr) -> Link {
        Link(Network::start(host))
    }

    /// The URL that reaches `host` through this link.
    pub(super) fn url(&self, host: &NodeUrl) -> NodeUrl {
        self.0.proxy.url(host)
    }

    /// The HTTP origin of the host behind this link.
    pub(super) fn http_url(&self) -> String {
        format!("http://{}", self.0.proxy.address())
    }

    /// Runs `work` with the link's latency.
    pub(super) async fn measure<T>(&self, work: impl Future<Output = T>) -> (T, Timing) {
        let proxy = &self.0.proxy;
        proxy.set_latency(ROUND_TRIP / 2);
        let before = proxy.traffic();
        let started = Instant::now();

        let output = work.await;

        let elapsed = started.elapsed();
        let traffic = proxy.traffic() - before;
        proxy.set_latency(Duration::ZERO);
        assert!(traffic.bytes() > 0, "the device bypassed the link");
        (output, Timing { elapsed, traffic })
    }
}

/// Where a host keeps its bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bucket {
    /// In the host's data folder.
    Local,
    /// On Garage, with a delay for each request and a limit on their rate.
    Distant,
}

/// A new prefix on Garage, behind proxies that delay each request and limit the rate of requests.
pub(super) struct DistantBucket {
    network: Network,
    limiter: BucketProxy,
    prefix: String,
    secret: NamedTempFile,
}

impl DistantBucket {
    pub(super) fn start() -> DistantBucket {
        let secret = NamedTempFile::new().unwrap();
        std::fs::write(&secret, OWNER.1).unwrap();
        let limiter = BucketProxy::start(garage().address());
        let bucket = DistantBucket {
            network: Network::start(limiter.address()),
            limiter,
            prefix: fresh_prefix(),
            secret,
        };
        bucket.set_distant(true);
        bucket
    }

    /// Turns the delays and the rate limit on or off.
    pub(super) fn set_distant(&self, is_distant: bool) {
        let factor = u32::from(is_distant);
        let proxy = &self.network.proxy;
        proxy.set_latency(BUCKET_READ / 2 * factor);
        proxy.delay_writes((BUCKET_WRITE - BUCKET_READ) * factor);
        self.limiter.limit_rate(is_distant.then_some(BUCKET_RATE));
    }

    /// Lifts the rate limit until the next call of [`DistantBucket::set_distant`].
    pub(super) fn lift_rate_limit(&self) {
        self.limiter.limit_rate(None);
    }

    /// Returns the counts of requests, and resets them.
    pub(super) fn take_counts(&self) -> ProxyCounts {
        self.limiter.take_counts()
    }

    /// Adds the metadata backups of `count` empty spaces.
    pub(super) async fn add_spaces(&self, count: usize) {
        garage().add_spaces(&self.prefix, count).await;
    }

    /// The environment variables with which a host uses this bucket.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let url = format!("s3://{BUCKET}/{}", self.prefix);
        let endpoint = format!("http://{}", self.network.proxy.address());
        let secret_file = self.secret.path().display().to_string();
        vec![
            ("HOLDFAST_BUCKET_URL", url),
            ("HOLDFAST_BUCKET_ENDPOINT", endpoint),
            ("HOLDFAST_BUCKET_REGION", REGION.to_owned()),
            ("HOLDFAST_BUCKET_KEY_ID", OWNER.0.to_owned()),
            ("HOLDFAST_BUCKET_SECRET_FILE", secret_file),
            ("HOLDFAST_BUCKET_ALLOW_HTTP", "true".to_owned()),
        ]
    }
}

/// A host in one process, behind a [`Link`].
pub(super) struct DistantHost {
    pub(super) link: Link,
    pub(super) host: Host,
    _storage: Storage,
    _bucket: Option<DistantBucket>,
}

impl DistantHost {
    pub(super) fn start(backend: Backend, bucket: Bucket) -> DistantHost {
        let bucket = (bucket == Bucket::Distant).then(DistantBucket::start);
        let mut storage = Storage::new(backend);
        storage.set_variables(bucket.iter().flat_map(DistantBucket::variables).collect());

        let host = storage.serve(&[]);
        DistantHost {
            link: Link::start(host.address),
            host,
            _storage: storage,
            _bucket: bucket,
        }
    }

    /// Creates an account in `directory`, which subscribes to the host through the link.
    pub(super) async fn subscribe(&self, directory: &Path) -> Client {
        let client = Client::open_or_create(directory, None).unwrap();
        client.set_timeout(TIMEOUT);

        let origin = format!("http://{}", self.link.0.proxy.address());
        let info = HostInfo::fetch(&origin).await.unwrap();
        Box::pin(client.hosts().subscribe(&info)).await.unwrap();
        client
    }
}
