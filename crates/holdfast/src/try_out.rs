//! `holdfast try`: two devices meet through a host, told step by step.
//!
//! Through the host that runs with this configuration, or, where none does, one of
//! its own in a temporary folder.

use std::cell::RefCell;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Parser};
use holdfast::admin::{CarriedView, CarryRequest};
use holdfast::admin_client::{AdminClient, CallError};
use holdfast::config::{Config, ConfigArgs, Environment, Loaded};
use holdfast::host_key;
use holdfast::open_bucket::BesideHost;
use holdfast::roles::{Host, LinkKind};
use hyper::Method;
use member::hosts::call::HostClient;
use member::hosts::trying::Trial;
use member::identity::Account;
use member::space::Space;
use member::try_out::{BucketObject, TryOptions, try_out};
use member::try_out_told::Teller;
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::url::NodeUrl;

/// How long a step may take, beside 10 ms for each record: a device sends them one
/// by one, and a host takes 200 messages a second of one socket in the long run.
const STEP: Duration = Duration::from_secs(8);

/// Arguments of `holdfast try`.
#[derive(Args)]
pub(crate) struct TryArgs {
    /// Number of records that the first device writes
    #[arg(long, value_name = "COUNT", default_value_t = 200)]
    records: u16,
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
}

/// Tries it out and tells how it went.
pub(crate) async fn run(args: TryArgs, loaded: &Loaded) -> Result<ExitCode> {
    match AdminClient::from_config(&loaded.config)
        .call::<Vec<CarriedView>>(Method::GET, "/admin/spaces", Vec::new())
        .await
    {
        // The certificate is for a public name, which the settings do not contain.
        Ok(_) if loaded.config.tls.is_enabled() => anyhow::bail!(
            "the running host uses TLS, which this command does not support: test it with \
             `holdfast load --url wss://NAME/peer --rate 10`"
        ),
        Ok(_) => {
            tell(&format!(
                "Using the host running on {}.\n",
                loaded.config.listen
            ))?;
            let address = holdfast::admin_access::local_address(loaded.config.listen);
            with_host(&loaded.config, address, args.records).await
        }
        Err(CallError::NoHost(_)) => {
            tell("No host is running with this configuration; starting a temporary one.\n")?;
            with_own_host(&loaded.config.data, args.records).await
        }
        Err(error) => Err(error).context("cannot use the running host"),
    }
}

async fn with_own_host(data: &Path, records: u16) -> Result<ExitCode> {
    let folder = tempfile::tempdir()
        .or_else(|_| tempfile::tempdir_in(data))
        .context("cannot create a temporary folder; set TMPDIR or `data` to a writable folder")?;
    let config = config_in(folder.path())?;
    let host = Host::start(&config, LinkKind::Channel).await?;
    let outcome = with_host(&config, host.listening(), records).await;
    host.stop().await;
    outcome
}

/// The configuration of a host in a folder of its own, on ports of its own.
fn config_in(folder: &Path) -> Result<Config> {
    #[derive(Parser)]
    struct Own {
        #[command(flatten)]
        _config: ConfigArgs,
    }
    let data = folder
        .to_str()
        .ok_or_else(|| anyhow!("the temporary folder's path is not valid UTF-8"))?;
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).to_string();
    let flags = [
        "try",
        "--data",
        data,
        "--listen",
        &any_port,
        "--metrics-listen",
        &any_port,
    ];
    let matches = <Own as clap::CommandFactory>::command().try_get_matches_from(flags)?;
    Ok(Loaded::load(&matches, &Environment::default())?.config)
}

async fn with_host(config: &Config, listening: SocketAddr, records: u16) -> Result<ExitCode> {
    let did = host_key::did_in(&config.host_key_file())?;
    let url = NodeUrl::parse(&format!("ws://{listening}/peer#{did}"))
        .with_context(|| format!("cannot build a peer URL from the listen address {listening}"))?;
    let client = || AdminClient::from_config(config);
    let given = RefCell::new(None);
    let mut out = std::io::stdout();
    let mut teller = Teller::new(&mut out);
    let mut failed = Ok(());
    let held = &given;
    let carry = async |account: &Account, space: &Space| {
        let by = match config.hosting.is_free_for_all() {
            true => Some(subscribe(listening, &url, account, space).await?),
            false => {
                // A canonical form is always UTF-8.
                let space = space.as_handed_around().canonical();
                let request = serde_json::to_vec(&CarryRequest {
                    space: String::from_utf8_lossy(&space).into_owned(),
                    read_key: None,
                })?;
                let _: CarriedView = client()
                    .call(Method::POST, "/admin/spaces", request)
                    .await?;
                None
            }
        };
        *held.borrow_mut() = Some((space.id(), by));
        Ok(())
    };
    let bucket = async || {
        client()
            .send(Method::POST, "/admin/flush", Vec::new())
            .await?;
        let space = held.borrow().as_ref().map(|(space, _)| *space);
        match space {
            Some(space) => segments_of(config, &space).await,
            None => Ok(Vec::new()),
        }
    };
    let options = TryOptions {
        records: records.into(),
        step: STEP + Duration::from_millis(u64::from(records) * 10),
        ..TryOptions::default()
    };
    let report = try_out(&url, options, carry, bucket, &mut |progress| {
        if failed.is_ok() {
            failed = teller.tell(progress);
        }
    })
    .await;
    // The space was made to be tried; nobody will ask for it again.
    match given.into_inner() {
        None => {}
        Some((_, Some(trial))) => trial.end().await?,
        Some((space, None)) => {
            let path = format!("/admin/spaces/{space}");
            client().send(Method::DELETE, &path, Vec::new()).await?;
        }
    }
    let report = report?;
    failed?;
    teller.tell_end(&report)?;
    Ok(ExitCode::SUCCESS)
}

async fn subscribe(
    listening: SocketAddr,
    url: &NodeUrl,
    account: &Account,
    space: &Space,
) -> Result<Trial> {
    let client = HostClient::new(&format!("http://{listening}"));
    let described = client.describe().await?;
    Trial::begin(
        client,
        &described,
        url,
        account,
        std::slice::from_ref(space),
        STEP,
    )
    .await
}

/// A space's segments in the bucket, by their keys below the space's.
async fn segments_of(config: &Config, space: &ContentId) -> Result<Vec<BucketObject>> {
    let opened = BesideHost::open(config).await?;
    let listed = opened.bucket.list_segments(space).await;
    opened.close().await;
    let segments = listed?.into_iter().map(|segment| BucketObject {
        key: format!("{}/{}", hex::encode(&segment.writer), segment.name),
        bytes: segment.bytes,
    });
    Ok(segments.collect())
}

fn tell(text: &str) -> Result<()> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
