//! `holdfast serve`: start-up output, signals and the exit code.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use clap::{ArgMatches, Args};
use tokio::signal::unix::{SignalKind, signal};

use super::freed_pages;
use super::output::{format_error, print};
use super::systemd::{self, Notifier};
use server::admin_access::local_address;
use server::config::{
    Config, ConfigArgs, Environment, LimitReport, LoadedConfig, LogFormat, Resources,
};
use server::roles::{Failure, Host, LinkKind};
use server::status::StatusMonitor;
use server::telemetry;

/// Arguments of `holdfast serve`.
#[derive(Args)]
pub struct ServeArgs {
    /// For tests: the transport between this process's own front-end and worker
    #[arg(long, hide = true, value_enum, default_value_t)]
    local_link: LinkKind,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs the host until SIGTERM or SIGINT, then shuts it down gracefully. SIGHUP reloads
/// certificates and secrets. Returns false after a fatal error or an incomplete final flush.
///
/// # Errors
/// The settings are invalid, or the host cannot start.
pub async fn run(args: &ServeArgs, matches: &ArgMatches) -> Result<bool> {
    let report = |error: &anyhow::Error| systemd::report_failure(&format_error(error));
    let loaded = LoadedConfig::load(matches, &Environment::from_process());
    let loaded = loaded.map_err(anyhow::Error::from).inspect_err(report)?;
    let _telemetry = telemetry::init(&loaded.config.log, &loaded.config.tracing)?;
    let is_json = matches!(loaded.config.log.format, LogFormat::Json);
    if is_json {
        std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    }
    match serve(args, loaded).await.inspect_err(report) {
        Err(error) if is_json => {
            tracing::error!(error = format!("{error:#}"), "the host cannot run");
            Ok(false)
        }
        result => result,
    }
}

async fn serve(args: &ServeArgs, mut loaded: LoadedConfig) -> Result<bool> {
    // Register the handlers first, because a container's process 1 ignores a signal that has none.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;

    let resources = Resources::detect();
    freed_pages::start_purging(resources.memory().unwrap_or(0))
        .context("cannot start the thread that returns freed memory")?;
    let limits = loaded.fit(resources).map(|(_, report)| report);
    let limits = limits.into_iter().collect::<Result<Vec<_>, _>>()?;
    for variable in &loaded.unknown_variables {
        tracing::warn!(
            variable,
            "ignoring an environment variable that is not a setting"
        );
    }

    let status = StatusMonitor::of_loaded(&loaded);
    let mut notifier = Notifier::start(status.clone());
    let mut host = tokio::select! {
        started = Host::start_monitored(&loaded.config, args.local_link, status) => started?,
        // Start-up waits for the database without a limit.
        _ = terminate.recv() => return Ok(true),
        _ = interrupt.recv() => return Ok(true),
    };

    notifier.set_started().await;
    print(&banner(&host, &loaded.config))?;
    for report in limits {
        match report {
            LimitReport::Sufficient(text) => tracing::info!("{text}"),
            LimitReport::Insufficient(text) => tracing::warn!("{text}"),
        }
    }

    loop {
        let failure = tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            _ = hangup.recv() => None,
            failure = host.failure(&loaded.config) => Some(failure),
        };

        let restart = match failure {
            None if reload(&host, &loaded.config) => host.restart_for_secrets(&loaded.config),
            None => continue,
            Some(Failure::Stale) => host.restart(&loaded.config),
            Some(Failure::Fatal(reason)) => {
                tracing::error!(error = reason, "the host cannot continue");
                break;
            }
        };

        host = tokio::select! {
            restarted = restart => restarted?,
            // The next start resumes the recovery.
            _ = terminate.recv() => return Ok(false),
            _ = interrupt.recv() => return Ok(false),
        };
    }

    tracing::info!("stopping");
    notifier.set_stopping().await;
    if host.fatal_error().is_none() {
        // A second signal or a failure ends the drain, and `stop` closes the remaining sockets.
        tokio::select! {
            biased;
            () = host.drain() => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = host.failure(&loaded.config) => {}
        }
    }

    let has_failed = host.fatal_error().is_some();
    if !host.stop().await {
        tracing::error!(
            "stopped before the final flush finished; unflushed versions remain in the database"
        );
        return Ok(false);
    }
    tracing::info!("stopped; all versions are flushed or handed over to other workers");
    Ok(!has_failed)
}

/// Returns whether the host must restart to apply new secrets.
fn reload(host: &Host, config: &Config) -> bool {
    let reloaded = host.reload(config);
    match &reloaded {
        Ok(false) => {
            tracing::info!("reloaded certificates and secrets; changed settings need a restart")
        }
        Ok(true) => tracing::info!("a secret has changed; reconnecting devices to apply it"),
        Err(error) => {
            tracing::error!(%error, "cannot reload the secrets; keeping the previous ones")
        }
    }
    reloaded.unwrap_or(false)
}

/// What to do next, and then the bound addresses, for the operator and for scripts.
fn banner(host: &Host, config: &Config) -> String {
    let mut text = String::new();
    if cfg!(debug_assertions) {
        text += "This is a development build, which is slow. To serve real users, build with `--release`.\n";
    }
    if host.has_front() {
        text += &format!("{}\n", hosting_notice(config, host.address()));
        if config.hosting.enabled && config.hosting.is_private() {
            text += "This host is private. Choose Copy ID in the account home's menu, run `holdfast admin allow ID`, and reload the home.\n";
        }
    }

    if host.is_new() {
        let file = config.host_key_file();
        text += &format!(
            "Created a new host key. Back up {}: it cannot be replaced.\n",
            file.display()
        );
    }

    if host.has_front() {
        let scheme = if config.tls.is_enabled() { "wss" } else { "ws" };
        text += &format!(
            "Serving on {scheme}://{}/peer#{}\n",
            host.address(),
            host.did()
        );
    }
    if let Some((bound, advertised)) = host.link_addresses() {
        text += &format!(
            "Worker {} on {bound}, advertised as {advertised}\n",
            host.id()
        );
    }

    text += &format!("Admin API on http://{}\n", host.admin_address());
    let console = local_address(host.admin_address());
    text += &format!("Console on http://{console}/console\n");
    text += &format!("Metrics on http://{}/metrics\n", host.metrics_address());

    let to_json = |line| {
        format!(
            "{}\n",
            serde_json::json!({ "level": "INFO", "message": line })
        )
    };
    match config.log.format {
        LogFormat::Text => text,
        LogFormat::Json => text.lines().map(to_json).collect(),
    }
}

/// Tells the operator whether apps can subscribe, and at which address.
fn hosting_notice(config: &Config, address: SocketAddr) -> String {
    let scheme = if config.tls.is_enabled() {
        "https"
    } else {
        "http"
    };
    if config.hosting.is_free_for_all() {
        let address = local_address(address);
        format!("Hosting is free for apps on this machine. In the app, enter {scheme}://{address}")
    } else if config.hosting.enabled && !config.is_reachable_remotely() {
        format!(
            "Only apps on this machine can connect, at {scheme}://{}. To serve others, set `tls.domain`.",
            local_address(address)
        )
    } else if config.hosting.enabled {
        let url = config.hosting.url.as_deref();
        let url = url.unwrap_or("this host's public https URL");
        format!("Hosting is on. In the app, enter {url}")
    } else {
        "Hosting is off, so apps cannot subscribe. Set `hosting.enabled` to turn it on.".to_owned()
    }
}
