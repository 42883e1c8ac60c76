//! Checks the settings, the running process, its ports and its certificates.

use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;

use anyhow::{Result, bail, ensure};
use server::applied_settings;
use server::certificate::CertificateSource;
use server::config::{Config, LoadedConfig};
use server::roles::{HostError, check_settings, listen};
use server::status::{UrlError, check_url, public_url};
use server::storage::{data_folder, host_key};

use super::Finding;
use crate::commands::local_host::LocalHost;

/// A certificate that expires sooner is a warning, unless its lifetime is short.
const EXPIRY_WARNING_SECONDS: u64 = 14 * units::DAY;

pub(super) fn check_configuration(loaded: &LoadedConfig) -> Result<Finding> {
    check_settings(&loaded.config)?;
    Ok(match loaded.unknown_variables.as_slice() {
        [] => Finding::Ok("valid; `holdfast config check` lists the settings".to_owned()),
        names => Finding::Warn(format!(
            "unknown variables are ignored: correct or unset {}",
            names.join(", ")
        )),
    })
}

/// Warns if a worker's uploads would wait in memory, where a few dozen slow ones delay all others.
pub(super) fn check_spool(config: &Config) -> Finding {
    let in_memory = |cause: &str, remedy: &str| {
        Finding::Warn(format!("{cause}, so slow uploads take memory: {remedy}"))
    };
    let worker = config.worker();
    if worker.spool_folder.is_none() {
        return in_memory(
            "there is none",
            "set `files.spool-folder` to a folder on a disk",
        );
    }
    let Some(folder) = worker.spool() else {
        return in_memory(
            "it is off",
            "set `files.spool-size` to at least `files.upload-memory`",
        );
    };

    // The host creates its data folder, but no other.
    let name = folder.display();
    let is_missing = !folder.is_dir() && folder != config.data;
    let percent = worker.spool_free_percent;
    let room = File::open(folder).map(|folder| durable_fs::room_beyond_percent(folder, percent));
    if is_missing || data_folder::check_writable(folder).is_err() {
        in_memory(
            &format!("{name} is not a writable folder"),
            "correct `files.spool-folder`",
        )
    } else if durable_fs::is_in_memory(folder) {
        Finding::Warn(format!(
            "{name} takes memory that no budget counts: move `files.spool-folder` to a disk"
        ))
    } else if room.is_ok_and(|room| room < worker.file_memory as u64) {
        in_memory(
            &format!(
                "the disk of {name} has little room beyond the {percent}% that must stay free"
            ),
            "make room, or set `files.spool-folder`",
        )
    } else {
        Finding::Ok(format!("uploads wait in {name}"))
    }
}

/// Returns `None` unless the running host has yet to apply some of the settings.
pub(super) fn check_restart(loaded: &LoadedConfig, host: &LocalHost) -> Option<Finding> {
    let LocalHost::Running(status) = host else {
        return None;
    };
    let edited = applied_settings::edited(loaded, status.settings.as_ref()?);
    (!edited.is_empty()).then(|| {
        Finding::Warn(format!(
            "the host still runs with other values for {}: restart it to apply them. The checks \
             below use the new values",
            edited.join(", ")
        ))
    })
}

/// Fails while devices cannot connect, unless the host has never been started.
pub(super) async fn check_host(config: &Config, host: &LocalHost) -> Result<Finding> {
    let text = host.describe(config);
    match host {
        LocalHost::Running(status) => {
            ensure!(status.faults.is_empty() && status.outages.is_empty(), text);
            if status.url_warning.is_some() {
                // A cluster's network often forbids requests to its own public address. That
                // cannot explain a failed upgrade, because the plain request arrived.
                ensure!(config.is_stateless() && !status.is_upgrade_damaged, text);
                return Ok(Finding::Warn(text));
            }
            if status.url.as_deref() != public_url(config) {
                return Ok(Finding::Warn(format!(
                    "{text}. It runs with another public address than these settings have: restart it \
                     to apply them"
                )));
            }
            Ok(Finding::Ok(text))
        }
        LocalHost::Absent(_) if config.is_stateless() => check_remote_host(config).await,
        LocalHost::Absent(_) if !config.data.join(store::LOCK_FILE).exists() => {
            Ok(Finding::Warn(format!(
                "no host has been started with the data folder {}, so devices cannot connect yet",
                config.data.display()
            )))
        }
        _ => bail!(text),
    }
}

/// The processes of a cluster may run on other machines. The check `cluster` reports their state.
async fn check_remote_host(config: &Config) -> Result<Finding> {
    let did = host_key::read_did(&config.host_key_file())?;
    let text = format!("no process of host {did} runs on this machine");
    let Some(url) = public_url(config) else {
        return Ok(Finding::Warn(format!("{text}; see the check `cluster`")));
    };
    match check_url(url, &did).await {
        Ok(()) => Ok(Finding::Ok(format!("host {did} answers at {url}"))),
        Err(error) if error.is_proxy_fault() || matches!(error, UrlError::OtherHost { .. }) => {
            Err(error.into())
        }
        Err(error) => Ok(Finding::Warn(format!("{text}, and {error}"))),
    }
}

pub(super) fn check_certificate(
    source: &CertificateSource,
    url: Option<&str>,
    host: &LocalHost,
) -> Result<Finding> {
    let remedy = match source {
        CertificateSource::Files { .. } => "renew it and replace its files",
        CertificateSource::Acme(acme) => {
            data_folder::check_writable(acme.folder())?;
            "the host's log says why it cannot obtain one"
        }
    };

    let Some(certificate) = source.read()? else {
        ensure!(
            !matches!(host, LocalHost::Running(_)),
            "there is none yet: {remedy}"
        );
        return Ok(Finding::Ok("the next start obtains one".to_owned()));
    };

    let Range { start, end } = certificate.validity();
    let now = clock::unix_seconds();
    let date = units::format_date(end);
    ensure!(
        now < end,
        "it expired on {date}, unless this machine's clock is wrong: {remedy}"
    );
    ensure!(
        start <= now,
        "it is not valid yet: check this machine's clock"
    );

    let url = url.map(reqwest::Url::parse);
    if let Some(name) = url.iter().flatten().find_map(reqwest::Url::domain)
        && !certificate.is_for(name)
    {
        return Ok(Finding::Warn(format!(
            "it is valid until {date}, but not for {name} in `hosting.url`: replace it, unless a \
             proxy presents another certificate"
        )));
    }

    if certificate.lacks_intermediate(outbound::system_certificates()) {
        return Ok(Finding::Warn(format!(
            "it is valid until {date}, but its file lacks the intermediate certificate, so devices \
             refuse it: use the full chain, such as fullchain.pem. Ignore this if a private root CA \
             has signed it"
        )));
    }

    // ACME clients renew when a third of the lifetime remains.
    Ok(
        if end - now < EXPIRY_WARNING_SECONDS.min((end - start) / 4) {
            Finding::Warn(format!("it expires on {date}: {remedy}"))
        } else {
            Finding::Ok(format!("valid until {date}"))
        },
    )
}

pub(super) fn check_ports(config: &Config, host: &LocalHost) -> Result<Finding> {
    let own_ports = match host {
        LocalHost::Running(status) => status.ports.as_slice(),
        _ => &[],
    };
    let mut finding = Finding::Ok(if own_ports.is_empty() {
        "available".to_owned()
    } else {
        "in use or available, as expected while the host runs".to_owned()
    });

    for address in config.listen_addresses() {
        if own_ports.contains(&address.port()) {
            continue;
        }
        match listen(address) {
            Ok(_) => {}
            Err(HostError::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => {
                ensure!(
                    matches!(host, LocalHost::Unresponsive(_)),
                    "another program uses {address}, so the host cannot start with these settings: stop \
                     that program (`ss -ltnp` names it), or choose another port"
                );
                finding = Finding::Warn(format!("{address} is in use, possibly by the host"));
            }
            Err(HostError::Listen { source, .. })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                finding = Finding::Warn(format!(
                    "{address} needs the capability CAP_NET_BIND_SERVICE, which the packaged service \
                     has and this command lacks"
                ));
            }
            Err(error) => bail!("{error}; choose an address of this machine"),
        }
    }
    Ok(finding)
}
