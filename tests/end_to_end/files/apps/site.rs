//! A host of real processes with one space, and apps that reach it over slow links.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use minca_record::constitution::Constitution;
use minca_record::derive::identity_key;
use minca_record::files::FileRef;
use minca_record::protocol::Protocol;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use testkit::app::{App, Session, files_member};
use testkit::cluster::{Cluster, HOST_SEED, NodeId, Role};
use testkit::load_balancer::LoadBalancer;
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::tcp_proxy::TcpProxy;

use crate::support::{BINARY, Initiator};

/// Far less than the ten minutes for which an app gives up.
const PATIENCE: Duration = Duration::from_secs(200);

const LATENCY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub enum Layout {
    OneProcess,
    /// Two front-ends behind HAProxy, and two workers.
    Cluster,
}

/// An app and its link.
pub struct Phone {
    pub app: App,
    pub link: TcpProxy,
}

pub struct Site {
    pub cluster: Cluster,
    pub fronts: Vec<NodeId>,
    pub workers: Vec<NodeId>,
    proxy: Option<LoadBalancer>,
    space: Constitution,
    signer: VersionSigner,
    random: StdRng,
    /// Numbers the sessions' keys and the records.
    counter: u64,
    file_count: usize,
}

impl Site {
    pub async fn start(layout: Layout) -> Site {
        Site::start_with(layout, &[]).await
    }

    pub async fn start_with(layout: Layout, flags: &[&str]) -> Site {
        let flags = [&["--lease-ttl=15s"], flags].concat();
        let mut cluster = Cluster::direct(BINARY, &flags);
        let (fronts, workers) = match layout {
            Layout::OneProcess => {
                let node = cluster.add(Role::All).await;
                (vec![node], vec![node])
            }
            Layout::Cluster => {
                let roles = [Role::Front, Role::Front, Role::Worker, Role::Worker];
                let nodes = roles.map(|role| cluster.define(role));
                cluster.start_all(&nodes).await;
                (nodes[..2].to_vec(), nodes[2..].to_vec())
            }
        };
        cluster.until_balanced().await;

        let addresses: Vec<_> = fronts.iter().map(|id| cluster[*id].address()).collect();
        let proxy = match layout {
            Layout::OneProcess => None,
            Layout::Cluster => Some(LoadBalancer::start(&addresses).await),
        };
        let space = space(&[&key(1)], &[]);
        let site = Site {
            cluster,
            fronts,
            workers,
            proxy,
            signer: VersionSigner::new(key(1), &space),
            space,
            random: StdRng::seed_from_u64(1),
            counter: 100,
            file_count: 0,
        };
        site.host(&site.space).await;
        site
    }

    pub async fn host(&self, space: &Constitution) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, space.to_object_with_id().canonical()).unwrap();
        let line = format!("carry add {}", file.path().display());
        self.cluster.run(self.workers[0], &line).await;
    }

    /// Sets the version of the apps that start, and of the records that are written, from now on.
    pub fn speak(&mut self, protocol: Protocol) {
        self.signer.protocol = protocol;
    }

    /// The sum of one series over `nodes`.
    pub async fn metric(&self, nodes: &[NodeId], series: &str) -> usize {
        let mut sum = 0.0;
        for node in nodes {
            sum += self.cluster[*node].metric(series).await;
        }
        sum as usize
    }

    fn address(&self) -> SocketAddr {
        let front = self.cluster[self.fronts[0]].address();
        self.proxy.as_ref().map_or(front, LoadBalancer::address)
    }

    fn app(&mut self, address: SocketAddr, initiator: Initiator) -> App {
        let host = identity_key(&HOST_SEED).did();
        let session_key = loop {
            self.counter += 1;
            let candidate = key(self.counter);
            if (candidate.did() < host) == (initiator == Initiator::Device) {
                break candidate;
            }
        };
        App::start(Session {
            address,
            host,
            space: self.space.id(),
            account: key(1),
            key: session_key,
            protocol: self.signer.protocol,
        })
    }

    /// Starts `count` phones on links of `kilobits` per second. Every other one initiates.
    pub fn phones(&mut self, count: usize, kilobits: u32) -> Vec<Phone> {
        let initiators = Initiator::BOTH.into_iter().cycle().take(count);
        let phone = |initiator| {
            let link = TcpProxy::start_with_bandwidth(self.address(), kilobits * 1_000 / 8);
            link.set_latency(LATENCY);
            let app = self.app(link.address(), initiator);
            Phone { app, link }
        };
        initiators.map(phone).collect()
    }

    /// Makes an app write one record for each file.
    pub fn write_files(&mut self, app: &App, sizes: &[usize]) -> Vec<FileRef> {
        self.file_count += sizes.len();
        let write = |size: &usize| {
            let mut contents = vec![0; *size];
            self.random.fill_bytes(&mut contents);
            let file = app.device().add_file(contents);
            self.write_record(app, "a picture", &[file]);
            file
        };
        sizes.iter().map(write).collect()
    }

    fn write_record(&mut self, app: &App, text: &str, files: &[FileRef]) {
        self.counter += 1;
        let name = format!("record-{}", self.counter);
        let version = self
            .signer
            .write_with(&Draft::first(&name, text), |version| {
                if !files.is_empty() {
                    version.insert("files", files_member(files));
                }
            });
        app.device().records.write(&version);
    }

    /// Stores files, and then `records` records of 3.5 kB.
    pub async fn seed(&mut self, sizes: &[usize], records: usize) -> Vec<FileRef> {
        let app = self.app(self.address(), Initiator::Device);
        let files = self.write_files(&app, sizes);
        for _ in 0..records {
            self.write_record(&app, &"x".repeat(3_000), &[]);
        }
        self.until_stored().await;
        until("the host has the records", async || {
            app.device().records.pending().is_empty()
        })
        .await;
        files
    }

    /// Waits until the host has every file that was written.
    pub async fn until_stored(&self) {
        until("the host has the files", async || {
            let series = r#"minca_host_file_fetches_total{result="stored"}"#;
            self.metric(&self.workers, series).await >= self.file_count
        })
        .await;
    }

    /// The worker that has the space open.
    pub async fn owner(&self) -> NodeId {
        for worker in &self.workers {
            if self.cluster[*worker].metric("minca_host_open_spaces").await > 0.0 {
                return *worker;
            }
        }
        panic!("no worker has the space open");
    }
}

pub async fn until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < PATIENCE, "never true: {description}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn count_files(phone: &Phone, files: &[FileRef]) -> usize {
    let device = phone.app.device();
    files.iter().filter(|file| device.files.has(file)).count()
}

/// Waits until every phone has a file, and asserts that none has them all.
pub async fn until_downloading(phones: &[Phone], files: &[FileRef]) {
    until("every phone has a file", async || {
        phones.iter().all(|phone| count_files(phone, files) > 0)
    })
    .await;
    let is_unfinished = |phone: &Phone| count_files(phone, files) < files.len();
    assert!(phones.iter().any(is_unfinished));
}

/// Asserts that every phone gets every file without waiting out a block.
#[allow(clippy::print_stderr, reason = "explains a failure")]
pub async fn assert_all_arrive(phones: &[Phone], files: &[FileRef]) {
    let started = Instant::now();
    let is_complete = |phone: &Phone| count_files(phone, files) == files.len();
    while !phones.iter().all(is_complete) && started.elapsed() < PATIENCE {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    for phone in phones {
        let count = count_files(phone, files);
        let device = phone.app.device();
        let failures = device.files.failures();
        eprintln!("{count} files, {} welcomes, {failures:?}", device.welcomes);
    }
    let incomplete = phones.iter().filter(|phone| !is_complete(phone)).count();
    assert_eq!(incomplete, 0, "of {} phones", phones.len());
}
