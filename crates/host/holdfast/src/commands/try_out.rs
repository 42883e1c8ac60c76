//! `holdfast try`: syncs two simulated devices through a host and prints each step.
//!
//! Uses the host that is running with this configuration, or else starts one in a temporary folder.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use admin::{CarriedView, CarryRequest};
use anyhow::{Context, Result};
use clap::Args;
use client_cli::demo::{BucketObject, DemoOptions, run_demo};
use hyper::Method;
use minca_client::advanced::hosts::Trial;
use minca_client::{Account, Space};
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::url::NodeUrl;

use super::output::{print, print_line};
use crate::admin_client::{AdminClient, CallError};
use server::admin_access::local_address;
use server::config::{Config, ConfigArgs, LoadedConfig};
use server::roles::{Host, LinkKind};
use server::storage::bucket::CommandBucket;
use server::storage::host_key;

/// Base timeout of a step. Each record adds 10 ms, because a device sends records one at a time and
/// a host reads a sustained 200 messages per second from a socket.
const STEP_TIMEOUT: Duration = Duration::from_secs(8);

/// Arguments of `holdfast try`.
#[derive(Args)]
pub struct TryArgs {
    /// Number of records that the first device writes
    #[arg(long, value_name = "COUNT", default_value_t = 200)]
    records: u16,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs the test and prints its progress.
///
/// # Errors
/// The host cannot be used, or a step failed.
pub async fn run(args: TryArgs, config: &Config) -> Result<()> {
    match AdminClient::from_config(config)
        .get::<Vec<CarriedView>>("/admin/spaces")
        .await
    {
        // The certificate is for a public name, which the settings do not contain.
        Ok(_) if config.tls.is_enabled() => anyhow::bail!(
            "the running host uses TLS, which this command does not support: test it with \
             `holdfast load --url wss://NAME/peer --rate 10`"
        ),
        Ok(_) => {
            print(&format!("Using the host running on {}.\n", config.listen))?;
            let address = local_address(config.listen);
            with_host(config, address, args.records).await
        }
        Err(CallError::NoHost(_)) => {
            print("No host is running with this configuration; starting a temporary one.\n")?;
            with_temporary_host(&config.data, args.records).await
        }
        Err(error) => Err(error).context("cannot use the running host"),
    }
}

async fn with_temporary_host(data: &Path, records: u16) -> Result<()> {
    let folder = tempfile::tempdir()
        .or_else(|_| tempfile::tempdir_in(data))
        .context("cannot create a temporary folder; set TMPDIR or `data` to a writable folder")?;
    let config = temporary_config(folder.path())?;
    let host = Host::start(&config, LinkKind::Channel).await?;
    let outcome = with_host(&config, host.address(), records).await;
    host.stop().await;
    outcome
}

/// The configuration of a temporary host in `folder`, on free ports.
fn temporary_config(folder: &Path) -> Result<Config> {
    let data = folder
        .to_str()
        .context("the temporary folder's path is not valid UTF-8")?;
    let flags = [
        "--data",
        data,
        "--listen=127.0.0.1:0",
        "--metrics-listen=127.0.0.1:0",
    ];
    Ok(LoadedConfig::from_flags(&flags)?.config)
}

async fn with_host(config: &Config, address: SocketAddr, records: u16) -> Result<()> {
    let did = host_key::read_did(&config.host_key_file())?;
    let url = NodeUrl::parse(&format!("ws://{address}/peer#{did}"))
        .with_context(|| format!("cannot build a peer URL from the listen address {address}"))?;

    let client = AdminClient::from_config(config);
    let hosted = RefCell::new(None);
    let hosted_ref = &hosted;
    let host_space = async |account: &Account, space: &Space| {
        let trial = if config.hosting.is_free_for_all() {
            Some(Trial::start(&url, account, std::slice::from_ref(space), STEP_TIMEOUT).await?)
        } else {
            // A canonical form is always UTF-8.
            let space = space.constitution_json().canonical();
            let request = serde_json::to_vec(&CarryRequest {
                space: String::from_utf8_lossy(&space).into_owned(),
                read_key: None,
            })?;
            let _: CarriedView = client.call(Method::POST, "/admin/spaces", request).await?;
            None
        };
        *hosted_ref.borrow_mut() = Some((space.id(), trial));
        Ok(())
    };

    let list_bucket = async || {
        client
            .send(Method::POST, "/admin/flush", Vec::new())
            .await?;
        let space = hosted_ref.borrow().as_ref().map(|(space, _)| *space);
        match space {
            Some(space) => list_segments(config, &space).await,
            None => Ok(Vec::new()),
        }
    };

    let options = DemoOptions {
        records: records.into(),
        step_timeout: STEP_TIMEOUT + Duration::from_millis(u64::from(records) * 10),
    };
    let summary = run_demo(
        &url,
        options,
        host_space,
        list_bucket,
        &mut std::io::stdout(),
    )
    .await;

    // Stop hosting the test space.
    match hosted.into_inner() {
        None => {}
        Some((_, Some(trial))) => trial.end().await?,
        Some((space, None)) => {
            let path = format!("/admin/spaces/{space}");
            client.send(Method::DELETE, &path, Vec::new()).await?;
        }
    }
    print_line(summary?)
}

/// Lists a space's segments in the bucket, with keys relative to the space's prefix.
async fn list_segments(config: &Config, space: &ContentId) -> Result<Vec<BucketObject>> {
    let opened = CommandBucket::open(config).await?;
    let listed = opened.bucket.list_segments(space).await;
    opened.close().await;
    let segments = listed?.into_iter().map(|segment| BucketObject {
        key: format!("{}/{}", hex::encode(&segment.writer), segment.name),
        bytes: segment.bytes,
    });
    Ok(segments.collect())
}
