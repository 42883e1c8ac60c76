//! `holdfast health`: the status of the local host, or an HTTP health check for images that have no
//! other HTTP client.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use clap::{ArgMatches, Args};
use reqwest::Url;
use server::config::{Config, ConfigArgs, Environment, LoadedConfig};

use super::local_host::LocalHost;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY_BYTES: usize = 4096;

/// Arguments of `holdfast health`.
#[derive(Args, Debug)]
pub struct HealthArgs {
    /// URL to request instead of checking the local host: /ready or /live on a metrics port, or
    /// /health on a public port
    url: Option<Url>,
    /// Do not verify the server's TLS certificate
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Checks the URL, or else the host that runs with the settings in `matches`. Returns a line that
/// names what was checked.
///
/// # Errors
/// The request failed or its status is not 2xx; or the host is not running, or has a fault. A
/// problem that may lie outside the process is only printed, because container engines act on the
/// exit code.
pub async fn run(args: &HealthArgs, matches: &ArgMatches) -> Result<String> {
    if let Some(url) = &args.url {
        return request(url, args).await;
    }
    let config = LoadedConfig::load(matches, &Environment::from_process())?.config;
    let status = match LocalHost::find(&config).await {
        LocalHost::Running(status) => status,
        // A container's health check does not see the flags of `serve`.
        LocalHost::Other(status) if !names_a_host(&config) => status,
        found => bail!(found.describe(&config)),
    };
    ensure!(status.faults.is_empty(), status.summary());
    Ok(status.summary() + "\n")
}

/// Whether the settings select a particular host.
fn names_a_host(config: &Config) -> bool {
    config.host_key_file().exists() || config.data != Config::default().data
}

async fn request(url: &Url, args: &HealthArgs) -> Result<String> {
    let client = if args.insecure {
        reqwest::Client::builder().tls_danger_accept_invalid_certs(true)
    } else {
        outbound::client_builder(&[])?
    };
    let client = client.no_proxy().timeout(TIMEOUT).build()?;
    let failed = |error: reqwest::Error| anyhow!("{url}: {}", outbound::describe(&error));
    let mut response = client.get(url.clone()).send().await.map_err(failed)?;
    let body = outbound::read_body(&mut response, MAX_BODY_BYTES).await;
    let body = body.map_err(failed)?.unwrap_or_default();
    let status = response.status();
    let body = String::from_utf8_lossy(&body);
    let line = format!("{url}: {status}: {}", body.trim());
    ensure!(status.is_success(), line);
    Ok(line + "\n")
}
