//! The `holdfast load` command: subscribe, sign, connect, write, read back, detach.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, value_parser};
use clock::UnixTime;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use minca_client::advanced::hosts::{CallError, Trial};
use minca_client::advanced::parse_node_url;
use minca_client::{Account, Space, SystemRandomness};
use minca_record::base64url;
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use super::dialer::{CONCURRENCY, Dialer};
use super::read_back::read_back;
use super::report::Line;
use super::runner;
use super::schedule::Schedule;
use super::signing::{PushKind, Script, ScriptPlan};
use super::writer::Writer;
use durable_fs::write_private;
use units::plural;

/// Memory budget for pre-signed messages, in bytes.
const MAX_SIGNED_BYTES: u64 = 4 << 30;

/// Time the host gets to store the passes, and again to apply them.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `holdfast load`.
#[derive(Args, Debug)]
pub struct LoadArgs {
    /// The host's WebSocket URL, such as wss://host.example/peer. Repeat it to spread devices over
    /// front-ends
    #[arg(long = "url", value_name = "URL", required = true)]
    urls: Vec<String>,
    /// File with the seed of the account to subscribe with, created if missing. Needed if the
    /// host serves only listed or paying accounts [default: a new account for each run]
    #[arg(long, value_name = "FILE")]
    account: Option<PathBuf>,
    /// Spaces to spread the writes over, up to a subscription's limit of 1000
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u32).range(1..=1000))]
    spaces: u32,
    /// Create private spaces, with encrypted bodies
    #[arg(long)]
    private: bool,
    /// Versions per second pushed one by one (`push-update`), over all spaces
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = value_parser!(u32).range(..=100_000))]
    rate: u32,
    /// Versions per second pushed in batches (`versions`), over all spaces
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = value_parser!(u32).range(..=100_000))]
    bulk_rate: u32,
    /// Versions per batch
    #[arg(long, value_name = "COUNT", default_value_t = 200, value_parser = value_parser!(u32).range(1..=200))]
    batch: u32,
    /// Devices per space for --rate, and as many for --bulk-rate. By default a host reads 200
    /// messages per second from each [default: 4 divided by --spaces, rounded up]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=500))]
    connections: Option<u32>,
    /// How long to write, up to 45m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = units::seconds(1..=2700))]
    duration: Duration,
    /// How long to wait for the last acknowledgements, and to retry while reading back
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = units::seconds(0..=600))]
    grace: Duration,
    /// Size of the text in each version's body, up to 1MB. The envelope adds about 1.1kB
    #[arg(long, value_name = "SIZE", default_value = "800B", value_parser = units::size(1..=1_000_000))]
    body_size: u64,
    /// Print one JSON object per line: one each second, then the total
    #[arg(long)]
    json: bool,
}

/// Runs the command. The first Ctrl-C ends the write phase early, and the second aborts. Returns
/// whether every version was acknowledged and read back.
///
/// # Errors
/// The run could not start, or the output could not be written.
pub fn run(args: LoadArgs) -> LocalBoxFuture<'static, Result<bool>> {
    Box::pin(async move {
        let mut signals = signal(SignalKind::interrupt())?;
        let interrupt = Notify::new();
        let abort = async {
            signals.recv().await;
            interrupt.notify_one();
            signals.recv().await;
        };
        tokio::select! {
            result = run_phases(args, interrupt.notified()) => result,
            () = abort => Ok(false),
        }
    })
}

async fn run_phases(args: LoadArgs, interrupt: impl Future<Output = ()>) -> Result<bool> {
    let mut out = std::io::stdout();
    let mut progress = std::io::stderr();
    if cfg!(debug_assertions) {
        writeln!(
            progress,
            "Warning: this is a development build, so the figures will be misleading. \
             Build both this program and the host with `--release`."
        )?;
    }
    tokio::pin!(interrupt);
    let (subscription, writers) = tokio::select! {
        prepared = Box::pin(prepare(&args, &mut progress)) => prepared?,
        () = &mut interrupt => bail!("interrupted before anything was sent"),
    };
    let mut print = |line: Line<'_>| -> Result<()> {
        if args.json {
            writeln!(out, "{}", serde_json::to_string(&line)?)?
        } else {
            write!(out, "{line}")?
        }
        Ok(out.flush()?)
    };
    let duration = args.duration;
    let grace = args.grace;
    let report = |second| print(Line::Second(&second));
    let (mut total, mut receipts) =
        runner::run(writers, duration, grace, interrupt, report).await?;
    writeln!(progress, "Reading back")?;
    total.read_back = Some(read_back(&mut receipts, grace).await);
    print(Line::Total(&total))?;
    if let Err(error) = subscription.end().await {
        writeln!(
            progress,
            "Detaching failed, so the host keeps the spaces: {error}"
        )?;
    }
    Ok(total.is_success())
}

/// Creates the spaces, subscribes, signs every message and connects the devices.
///
/// # Errors
/// The arguments are invalid, or the host is unreachable or refuses. The message gives the remedy.
pub async fn prepare(
    args: &LoadArgs,
    progress: &mut (dyn Write + Send),
) -> Result<(Trial, Vec<Writer>)> {
    ensure!(
        args.rate > 0 || args.bulk_rate > 0,
        "set --rate or --bulk-rate"
    );
    let urls: Arc<[NodeUrl]> = args
        .urls
        .iter()
        .map(|url| parse_node_url(url))
        .collect::<Result<_, _>>()?;
    let account = match &args.account {
        Some(path) => {
            open_account(path).with_context(|| format!("--account {}", path.display()))?
        }
        None => Account::new(&mut SystemRandomness)?,
    };
    let visibility = if args.private {
        Visibility::Private
    } else {
        Visibility::Public
    };
    let founder = account.did().to_string();
    let now = UnixTime::now();
    let spaces: Vec<Space> = (0..args.spaces)
        .map(|_| Space::found("Load", visibility, &founder, now, &mut SystemRandomness))
        .collect::<Result<_, _>>()?;
    let url = urls.first().context("set --url")?;
    let subscribed = Trial::start(url, &account, &spaces, SUBSCRIBE_TIMEOUT).await;
    let subscription = subscribed.map_err(|error| with_remedy(&error, &account))?;
    writeln!(
        progress,
        "Subscribed with {}; signing",
        plural(spaces.len() as u64, "space")
    )?;

    let scripts = sign(args, &account, &spaces).await?;
    let connecting = scripts
        .into_iter()
        .enumerate()
        .map(|(index, (space, script))| {
            let dialer = Dialer::new(Arc::clone(&urls), index, space, script.device.clone());
            Writer::connect(dialer, script)
        });
    let connected = stream::iter(connecting)
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await;
    let writers: Vec<Writer> = connected.map_err(|error| {
        anyhow!(
            "a device cannot connect: {error}. Use fewer devices, or raise the host's \
             `limits.sockets-per-address` and `limits.new-sockets-per-second`"
        )
    })?;
    writeln!(
        progress,
        "Connected {}",
        plural(writers.len() as u64, "device")
    )?;
    Ok((subscription, writers))
}

fn open_account(path: &Path) -> Result<Account> {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let account = Account::new(&mut SystemRandomness)?;
            write_private(path, base64url::encode(account.seed()).as_bytes())?;
            durable_fs::hide_file_from_git(path);
            Ok(account)
        }
        text => {
            let seed = base64url::decode_exact(text?.trim());
            Ok(Account::from_seed(
                seed.context("expected 16 bytes in base64url")?,
            ))
        }
    }
}

/// Adds a remedy to a failure to subscribe.
fn with_remedy(error: &anyhow::Error, account: &Account) -> anyhow::Error {
    let remedy = match error.downcast_ref() {
        Some(CallError::Rejected { status: 402, .. }) => format!(
            "Keep the account with --account FILE, and mark it as paid: `holdfast admin paid-until {} DATE`",
            Trial::subscription_key(account).did()
        ),
        Some(CallError::Rejected { status: 403, .. }) => format!(
            "Keep the account with --account FILE, and add it to the host's `hosting.accounts`: {}",
            account.did()
        ),
        Some(CallError::Rejected { status: 429, .. }) => "Wait, or raise the host's \
            `hosting.new-subscriptions-per-day`"
            .to_owned(),
        _ => "Check --url, and that the host is ready and has `hosting.enabled`".to_owned(),
    };
    anyhow!("cannot subscribe: {error:#}. {remedy}")
}

/// Signs each device's script. Devices with nothing to send are omitted.
async fn sign(
    args: &LoadArgs,
    account: &Account,
    spaces: &[Space],
) -> Result<Vec<(Space, Script)>> {
    let per_space = args.connections.unwrap_or(4u32.div_ceil(args.spaces));
    let sockets = per_space * args.spaces;
    let kinds = u64::from(args.rate > 0) + u64::from(args.bulk_rate > 0);
    let mut plans = Vec::new();
    for (kind, rate, batch_size) in [
        (PushKind::Live, args.rate, 1),
        (PushKind::Bulk, args.bulk_rate, args.batch),
    ] {
        let schedule = Schedule {
            rate,
            batch_size,
            seconds: u32::try_from(args.duration.as_secs())?,
        };
        let active = schedule.messages().min(sockets.into());
        for socket in 0..u32::try_from(active)? {
            plans.push(ScriptPlan {
                space: spaces[(socket / per_space) as usize].clone(),
                kind,
                device: account.new_device(&mut SystemRandomness)?,
                schedule,
                socket: (socket, sockets),
                text_bytes: usize::try_from(args.body_size)?,
                max_bytes: MAX_SIGNED_BYTES / (kinds * active),
            });
        }
    }
    let signing = plans.into_iter().map(|plan| async move {
        let space = plan.space.clone();
        let sign = move || plan.sign(UnixTime::now(), &mut SystemRandomness);
        anyhow::Ok((space, tokio::task::spawn_blocking(sign).await??))
    });
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    stream::iter(signing).buffered(threads).try_collect().await
}
