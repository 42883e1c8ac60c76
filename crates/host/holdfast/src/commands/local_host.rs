//! Finds the process that runs with a command's settings, and asks for its status.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use admin::HostStatus;
use anyhow::{Result, anyhow};
use server::admin_access::{METRICS_ADDRESS_FILE, local_address};
use server::config::Config;
use server::status::STATUS_PATH;
use server::storage::host_key;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_STATUS_BYTES: usize = 1 << 20;

/// What answers on the metrics port.
pub(super) enum LocalHost {
    /// The host that the settings describe.
    Running(HostStatus),
    /// A Holdfast with another data folder or key.
    Other(HostStatus),
    /// No Holdfast answered, although a process holds the data folder. The text is the request's
    /// error.
    Unresponsive(String),
    /// No Holdfast answered. The text is the request's error.
    Absent(String),
}

impl LocalHost {
    /// Takes at most ten seconds.
    pub(super) async fn find(config: &Config) -> LocalHost {
        let is_locked =
            !config.is_stateless() && store::is_folder_locked(&config.data).unwrap_or(false);
        // The host may have other settings than this command. A killed host leaves the file behind.
        let recorded = recorded_address(&config.data).filter(|_| is_locked);
        let address = recorded.unwrap_or_else(|| local_address(config.metrics_listen));
        match fetch_status(address).await {
            Ok(status) => {
                let has_our_folder = recorded.is_some() || has_same_folder(config, &status);
                if has_our_folder && !has_other_key(config, &status) {
                    LocalHost::Running(status)
                } else {
                    LocalHost::Other(status)
                }
            }
            Err(error) if is_locked => LocalHost::Unresponsive(format!("{address}: {error}")),
            Err(error) => LocalHost::Absent(format!("{address}: {error}")),
        }
    }

    /// One line that says what was found, with a remedy if that is not the host of `config`.
    pub(super) fn describe(&self, config: &Config) -> String {
        let expected = if config.is_stateless() {
            format!("the key {}", config.host_key_file().display())
        } else {
            format!("the data folder {}", config.data.display())
        };
        match self {
            LocalHost::Running(status) => status.summary(),
            LocalHost::Other(status) => format!(
                "the host with {expected} is not running, and another Holdfast has its port: {}. To \
                 check that one, run this command with its settings; with the package, use sudo",
                status.subject()
            ),
            LocalHost::Unresponsive(cause) => format!(
                "a process holds {expected}, but reports no status ({cause}). Retry if the host is \
                 starting or stopping, restart it after an upgrade, or run this command in its container"
            ),
            LocalHost::Absent(cause) => format!(
                "the host with {expected} is not running, so devices cannot connect ({cause}). Start \
                 it, and read its log if it exits"
            ),
        }
    }
}

fn recorded_address(data: &Path) -> Option<SocketAddr> {
    let text = std::fs::read_to_string(data.join(METRICS_ADDRESS_FILE)).ok()?;
    text.trim().parse().ok()
}

fn has_same_folder(config: &Config, status: &HostStatus) -> bool {
    let resolve = |path: &Path| {
        path.canonicalize()
            .or_else(|_| std::path::absolute(path))
            .ok()
    };
    match &status.data {
        Some(data) => !config.is_stateless() && resolve(Path::new(data)) == resolve(&config.data),
        None => config.is_stateless(),
    }
}

fn has_other_key(config: &Config, status: &HostStatus) -> bool {
    match (host_key::read_did(&config.host_key_file()), &status.did) {
        (Ok(own), Some(found)) => own.to_string().as_str() != found.as_str(),
        _ => false,
    }
}

async fn fetch_status(address: SocketAddr) -> Result<HostStatus> {
    let failed = |error: reqwest::Error| anyhow!(outbound::describe(&error));
    let client = reqwest::Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .timeout(TIMEOUT)
        .build()?;
    let request = client.get(format!("http://{address}{STATUS_PATH}"));
    let mut response = request.send().await.map_err(failed)?;
    let body = outbound::read_body(&mut response, MAX_STATUS_BYTES).await;
    serde_json::from_slice(&body.map_err(failed)?.unwrap_or_default()).map_err(|_| {
        let code = response.status();
        anyhow!("another program or an older release answers with {code}")
    })
}
