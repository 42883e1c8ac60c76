//! The generator of `holdfast load`, running in the background on 200 spaces.

use std::time::Duration;

use clap::Parser;
use client_cli::load::read_back::{Receipt, read_back};
use client_cli::load::report::{IntervalReport, RunReport};
use client_cli::load::{LoadArgs, prepare, runner};
use testkit::cluster::{Cluster, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{TIMEOUT, log};

pub const SPACES: usize = 200;

/// Versions per second, over all spaces. A higher rate saturates two cores with unoptimised
/// servers.
const RATE: usize = 20;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    args: LoadArgs,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// Whole seconds since the start.
    at: u64,
    sent: u64,
    stored: u64,
    disconnected: u64,
    oldest_unacknowledged: Option<Duration>,
}

pub struct Load {
    progress: watch::Receiver<Progress>,
    stop: CancellationToken,
    task: JoinHandle<anyhow::Result<(RunReport, Vec<Receipt>)>>,
}

impl Load {
    /// Starts writing, with enough versions for `seconds`.
    pub async fn start(cluster: &Cluster, fronts: &[NodeId], seconds: u64) -> Load {
        let mut line =
            format!("load --spaces {SPACES} --rate {RATE} --body-size 100 --duration {seconds}s");
        for &front in fronts {
            line += &format!(" --url {}", cluster[front].url_text());
        }
        let args = Cli::parse_from(line.split(' ')).args;
        let (_, writers) = Box::pin(prepare(&args, &mut std::io::sink()))
            .await
            .unwrap();

        let (sender, progress) = watch::channel(Progress::default());
        let report = move |second: IntervalReport| {
            sender.send_modify(|progress| {
                let live = second.live.unwrap();
                progress.at = second.at;
                progress.sent += live.sent;
                progress.stored += live.stored;
                progress.disconnected = second.disconnected;
                progress.oldest_unacknowledged = second.oldest_unacknowledged;
                if second.at.is_multiple_of(10) {
                    log(format_args!("{progress:?}, median {:?} ms", live.p50_ms));
                }
            });
            Ok(())
        };

        let stop = CancellationToken::new();
        let duration = Duration::from_secs(seconds);
        let running = runner::run(
            writers,
            duration,
            TIMEOUT,
            stop.clone().cancelled_owned(),
            report,
        );
        log("load started");

        Load {
            progress,
            stop,
            task: tokio::spawn(running),
        }
    }

    /// Waits until more versions are acknowledged and at least `connected` devices are connected.
    pub async fn until_progress(&mut self, connected: usize) {
        let before = self.progress.borrow().stored;
        let waiting = self.progress.wait_for(|progress| {
            progress.stored > before && SPACES - progress.disconnected as usize >= connected
        });
        let waited = tokio::time::timeout(TIMEOUT, waiting).await;
        waited
            .expect("the load makes progress")
            .expect("the load outlasts the test");
    }

    /// Waits until all devices are connected and no version has been waiting since before this
    /// call.
    pub async fn until_served(&mut self) {
        let Progress { at, sent, .. } = *self.progress.borrow();
        let waiting = self.progress.wait_for(|now| {
            let oldest = now.oldest_unacknowledged;
            let has_backlog = oldest.is_some_and(|due| due.as_secs() <= at);
            now.stored > sent && !has_backlog && now.disconnected == 0
        });
        let is_served = matches!(tokio::time::timeout(TIMEOUT, waiting).await, Ok(Ok(_)));
        assert!(
            is_served,
            "service did not return: {:?}",
            *self.progress.borrow()
        );
        log("all spaces are served");
    }

    /// Stops writing, and returns the number of acknowledged versions that the host lacks.
    pub async fn count_lost(self) -> usize {
        self.stop.cancel();
        let (_, mut receipts) = self.task.await.unwrap().unwrap();
        read_back(&mut receipts, TIMEOUT).await.missing
    }

    /// Stops writing, and asserts that every version sent is acknowledged and can be read back.
    pub async fn finish(self) -> (RunReport, Vec<Receipt>) {
        self.stop.cancel();
        let (total, mut receipts) = self.task.await.unwrap().unwrap();
        log(serde_json::to_string(&total).unwrap());
        assert!(total.is_acknowledged(), "{total}");
        assert_readable(&mut receipts).await;
        (total, receipts)
    }
}

/// The number of disconnects from which the devices of a run have recovered.
pub fn disconnects(total: &RunReport) -> u64 {
    let connections = &total.connections;
    connections.redials - connections.refused_handshakes - connections.failed_connects
}

/// Asserts that the host returns every acknowledged version.
pub async fn assert_readable(receipts: &mut [Receipt]) {
    let result = read_back(receipts, TIMEOUT).await;
    log(format_args!("{result:?}"));
    assert!(result.is_complete() && result.found > 0, "{result:?}");
}
