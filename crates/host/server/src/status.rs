//! Computes the [`HostStatus`] of this process.
//!
//! `/ready` decides where a load balancer sends devices, so it reports only what the process knows
//! about itself. The status is for operators, and adds the certificate, the cluster's outages and
//! the public address. Nothing in the host acts on the status.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use admin::{ClusterView, HostStatus};
use front::{ADDRESS_CHECK_AGENT, RECEIVED_PATH_HEADER, Tls};
use futures::future::BoxFuture;
use instrumentation::Symptoms;
use minca_hosting::constants::DESCRIPTION_PATH;
use minca_hosting::device::ParsedDescription;
use minca_record::did::Did;
use minca_record::protocol::Protocol;
use parking_lot::Mutex;
use store::Store;
use tokio::time::{sleep, timeout};

use crate::applied_settings;
use crate::config::{Config, GivenSettings, LoadedConfig};
use crate::shared_check::SharedCheck;
use crate::storage::host_key;
use crate::telemetry::host_name;
use crate::telemetry::metrics_server::{NotReady, ReadyCheck};
use crate::upgrade_check::check_upgrade;

/// The path of the status on the metrics port.
pub const STATUS_PATH: &str = "/status";

/// The limit for each request to the public address, and for the query of the cluster's state.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the results of those two checks are reused. Anyone who reaches the metrics port can ask
/// for them.
const FINDINGS_LIFETIME: Duration = Duration::from_secs(3);
const MAX_DESCRIPTION_BYTES: usize = 64 << 10;

/// The state of one process, from before its start until its exit. Clones share the state.
#[derive(Clone)]
pub struct StatusMonitor(Arc<Mutex<State>>);

struct State {
    /// The fields that describe the process. The results of the checks are empty.
    identity: HostStatus,
    phase: Phase,
    has_retried: bool,
    symptoms: Symptoms,
    given_settings: Option<GivenSettings>,
}

#[derive(Clone)]
enum Phase {
    /// The process is starting or stopping, and this is the current step.
    Unready(String),
    Serving(Serving, SharedCheck<Findings>),
}

/// The results of the checks that need I/O.
#[derive(Clone, Default)]
struct Findings {
    fault: Option<String>,
    outages: Vec<String>,
    url_warning: Option<String>,
    is_upgrade_damaged: bool,
}

/// The components that the status of a started host depends on.
#[derive(Clone)]
pub(crate) struct Serving {
    pub(crate) did: Did,
    pub(crate) readiness: ReadyCheck,
    pub(crate) tls: Option<Tls>,
    pub(crate) store: Arc<Store>,
}

impl StatusMonitor {
    /// The monitor of a process that is about to start with `config`.
    pub fn new(config: &Config) -> StatusMonitor {
        let did = host_key::read_did(&config.host_key_file()).ok();
        StatusMonitor(Arc::new(Mutex::new(State {
            identity: identity(config, did.as_ref()),
            phase: Phase::Unready("starting".to_owned()),
            has_retried: false,
            symptoms: Symptoms::default(),
            given_settings: None,
        })))
    }

    /// Like [`StatusMonitor::new`], but the status also lets a command notice edited settings.
    pub fn of_loaded(loaded: &LoadedConfig) -> StatusMonitor {
        let monitor = StatusMonitor::new(&loaded.config);
        monitor.0.lock().given_settings = Some(loaded.given().clone());
        monitor
    }

    pub(crate) fn symptoms(&self) -> Symptoms {
        self.0.lock().symptoms.clone()
    }

    pub(crate) fn set_unready(&self, cause: &str) {
        self.0.lock().phase = Phase::Unready(cause.to_owned());
    }

    /// Like [`StatusMonitor::set_unready`], for a step of the start-up that failed and will be
    /// retried.
    pub(crate) fn set_retrying(&self, cause: &str) {
        self.set_unready(cause);
        self.0.lock().has_retried = true;
    }

    /// Records the start. `bound` is the configuration with the addresses that were actually bound.
    pub(crate) fn set_serving(&self, bound: &Config, serving: Serving) {
        let identity = identity(bound, Some(&serving.did));
        let mut state = self.0.lock();
        let given = state.given_settings.as_ref();
        let settings = given.and_then(|given| applied_settings::digests(given, bound));
        state.identity = HostStatus {
            settings,
            ..identity
        };
        state.phase = Phase::Serving(serving, SharedCheck::new(FINDINGS_LIFETIME));
    }

    /// Whether the start-up has had to wait out a failure, such as an outage of the database.
    pub fn has_retried(&self) -> bool {
        self.0.lock().has_retried
    }

    fn phase(&self) -> Phase {
        self.0.lock().phase.clone()
    }

    /// The answer of `/ready`.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        match self.phase() {
            Phase::Unready(cause) => Err(NotReady(cause)),
            Phase::Serving(serving, _) => (serving.readiness)(),
        }
    }

    /// The faults that the process knows without any I/O.
    pub fn local_faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if let Err(NotReady(cause)) = self.readiness() {
            faults.push(cause);
        }
        if let Phase::Serving(Serving { tls: Some(tls), .. }, _) = self.phase() {
            let validity = tls.certificate().map(|certificate| certificate.validity());
            faults.extend(certificate_fault(validity, clock::unix_seconds()));
        }
        faults
    }

    /// Runs all checks, which takes at most three seconds. A process with a local fault sends no
    /// request. The checks that need I/O are shared between callers, and may be three seconds old.
    pub fn check(&self) -> BoxFuture<'static, HostStatus> {
        let monitor = self.clone();
        Box::pin(async move {
            let phase = monitor.phase();
            let mut status = monitor.0.lock().identity.clone();
            let (serving, shared) = match phase {
                Phase::Serving(serving, shared) => (serving, shared),
                Phase::Unready(cause) => {
                    status.faults.push(cause);
                    return status;
                }
            };
            status.faults = monitor.local_faults();
            if !status.faults.is_empty() {
                return status;
            }
            let findings = shared.get(find_problems(status.url.clone(), serving)).await;
            let findings = findings.unwrap_or_else(|| Findings {
                fault: Some("the status check failed; see the log".to_owned()),
                ..Findings::default()
            });
            status.faults.extend(findings.fault);
            status.outages = findings.outages;
            status.url_warning = findings.url_warning;
            status.is_upgrade_damaged = findings.is_upgrade_damaged;
            // Read last, because the check's own requests may reveal one.
            let symptoms = monitor.symptoms().current().into_iter();
            status.symptoms = symptoms
                .map(|symptom| symptom.advice().to_owned())
                .collect();
            let versions = monitor.symptoms().unserved_versions().into_iter();
            status.unserved_versions = versions.map(describe_unserved_version).collect();
            status
        })
    }
}

fn describe_unserved_version(number: u64) -> String {
    if Protocol::from_number(number).is_some() {
        return format!(
            "An earlier release of Holdfast's client, of sync version {number}, has connected within \
             the last day. It cannot sync until its user upgrades it."
        );
    }

    let remedy = if number > Protocol::LATEST.number {
        "Upgrade Holdfast"
    } else {
        "Their users must update the app"
    };
    format!(
        "Devices have used sync version {number} within the last day, but this build speaks \
         versions {}. They look connected, and nothing of theirs is stored. {remedy}.",
        Protocol::supported()
    )
}

/// Checks the public address `url`, if there is one, and the cluster's state.
async fn find_problems(url: Option<String>, serving: Serving) -> Findings {
    let url_check = async {
        match &url {
            Some(url) => check_url(url, &serving.did).await,
            None => Ok(()),
        }
    };
    let (url_result, outages) = tokio::join!(url_check, cluster_outages(&serving.store));
    let mut findings = Findings {
        outages,
        is_upgrade_damaged: url_result.as_ref().is_err_and(UrlError::is_proxy_fault),
        ..Findings::default()
    };
    match url_result {
        Ok(()) => {}
        Err(error @ UrlError::OtherHost { .. }) => findings.fault = Some(error.to_string()),
        Err(error) => findings.url_warning = Some(error.to_string()),
    }
    findings
}

fn identity(config: &Config, did: Option<&Did>) -> HostStatus {
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    let listener = if config.is_reachable_remotely() {
        config.listen.to_string()
    } else {
        format!("{} for this machine only", config.listen)
    };
    let addresses = config.listen_addresses();
    HostStatus {
        did: did.map(Did::to_string),
        machine: host_name(),
        data: (!config.is_stateless()).then(|| data.display().to_string()),
        ports: addresses.iter().map(|address| address.port()).collect(),
        listener: config.role.has_front().then_some(listener),
        url: public_url(config).map(str::to_owned),
        ..HostStatus::default()
    }
}

/// The address at which a process with these settings expects to find the host's description.
pub fn public_url(config: &Config) -> Option<&str> {
    let has_description = config.hosting.enabled && config.role.has_front();
    config.hosting.url.as_deref().filter(|_| has_description)
}

/// `validity` and `now` are in seconds since 1970.
fn certificate_fault(validity: Option<Range<u64>>, now: u64) -> Option<String> {
    match validity {
        None => Some("there is no TLS certificate yet; the log says why if this lasts".to_owned()),
        Some(validity) if now >= validity.end => Some(format!(
            "the TLS certificate expired on {}; renew it, or correct this machine's clock",
            units::format_date(validity.end)
        )),
        Some(validity) if now < validity.start => {
            Some("the TLS certificate is not valid yet; check this machine's clock".to_owned())
        }
        Some(_) => None,
    }
}

/// Why some devices cannot sync, according to the database. Takes at most three seconds.
pub async fn cluster_outages(store: &Store) -> Vec<String> {
    let mut outages = vec!["the database is not responding".to_owned()];
    // A start or a handover leaves shards without an owner for a moment, which is not an outage.
    let until_healthy = async {
        loop {
            outages = match store.cluster_snapshot().await {
                Ok(snapshot) => ClusterView::from(&snapshot).outages,
                Err(error) => vec![format!("the database query failed: {error}")],
            };
            if outages.is_empty() {
                break;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    };
    let _ = timeout(CHECK_TIMEOUT, until_healthy).await;
    outages
}

/// Why the public address was not found to lead to this host.
#[derive(Debug, thiserror::Error)]
pub enum UrlError {
    /// A host with another key answered.
    #[error(
        "{url} leads to another host, {did}; correct `hosting.url`, the DNS record or the proxy"
    )]
    OtherHost {
        /// The public address.
        url: String,
        /// The DID in the answer.
        did: String,
    },
    /// No host answered. The cause may be specific to this machine, such as a router without NAT
    /// loopback.
    #[error(
        "this machine cannot reach the host at {url}, so devices may not either: {cause}; check \
         `hosting.url`, the DNS record, the firewall and any proxy. If devices do connect, the router \
         probably lacks NAT loopback: map the name to a local address in /etc/hosts"
    )]
    Unreachable {
        /// The public address.
        url: String,
        /// The failure of the request.
        cause: String,
    },
    /// The host answered a plain request, but not a WebSocket upgrade.
    #[error(
        "the proxy at {url} does not forward WebSockets, so devices cannot sync: {cause}; it must \
         route `/peer` to this host, use HTTP/1.1 and pass the `Upgrade` and `Connection` headers. \
         A firewall or a CDN may also block WebSockets"
    )]
    NoWebSockets {
        /// The public address.
        url: String,
        /// What happened to the upgrade.
        cause: String,
    },
    /// A path arrived without its percent-encoding.
    #[error(
        "the proxy at {url} decodes the paths of requests, which are signed, so nobody can \
         subscribe; in Apache, add `nocanon` to `ProxyPass`. In nginx, remove the slash after the \
         port in `proxy_pass`"
    )]
    DecodedPath {
        /// The public address.
        url: String,
    },
}

impl UrlError {
    /// Whether the host was reached, through a proxy that damages requests.
    pub fn is_proxy_fault(&self) -> bool {
        matches!(self, Self::NoWebSockets { .. } | Self::DecodedPath { .. })
    }
}

/// Requests the host's description from `url`, as an app does first, and compares its DID with
/// `did`. Also opens a WebSocket to the host.
///
/// # Errors
/// [`UrlError`], after at most three seconds.
pub async fn check_url(url: &str, did: &Did) -> Result<(), UrlError> {
    let url = url.to_owned();
    let client = match check_client() {
        Ok(client) => client,
        Err(cause) => return Err(UrlError::Unreachable { url, cause }),
    };

    let (found, upgraded, is_decoded) = tokio::join!(
        fetch_did(&client, &url),
        check_upgrade(&client, &url, did, CHECK_TIMEOUT),
        is_path_decoded(&client, &url)
    );
    match found {
        Ok(found) if found != *did => Err(UrlError::OtherHost {
            url,
            did: found.to_string(),
        }),
        Ok(_) if is_decoded && upgraded.is_ok() => Err(UrlError::DecodedPath { url }),
        Ok(_) => upgraded.map_err(|error| UrlError::NoWebSockets {
            url,
            cause: error.to_string(),
        }),
        Err(cause) => Err(UrlError::Unreachable { url, cause }),
    }
}

fn check_client() -> Result<reqwest::Client, String> {
    let builder = outbound::client_builder(&[]).map_err(|error| error.to_string())?;
    let builder = builder.user_agent(ADDRESS_CHECK_AGENT).http1_only();
    // A device's upgrade has a connection of its own, so the check's must not reuse one either.
    let builder = builder.pool_max_idle_per_host(0);
    let client = builder.no_proxy().timeout(CHECK_TIMEOUT).build();
    client.map_err(|error| outbound::describe(&error))
}

/// False if the answer is not the host's, because a proxy may answer `OPTIONS` itself.
async fn is_path_decoded(client: &reqwest::Client, url: &str) -> bool {
    let url = format!("{url}/host/subscriptions/did%3Akey");
    let response = client.request(reqwest::Method::OPTIONS, url).send().await;
    response.is_ok_and(|response| {
        let path = response.headers().get(RECEIVED_PATH_HEADER);
        path.is_some_and(|path| path.as_bytes().ends_with(b"did:key"))
    })
}

async fn fetch_did(client: &reqwest::Client, url: &str) -> Result<Did, String> {
    let failed = |error: reqwest::Error| outbound::describe(&error);
    let request = client.get(format!("{url}{DESCRIPTION_PATH}"));
    let mut response = request.send().await.map_err(failed)?;
    let body = outbound::read_body(&mut response, MAX_DESCRIPTION_BYTES).await;
    match ParsedDescription::parse(&body.map_err(failed)?.unwrap_or_default()) {
        Ok(description) => Ok(description.did),
        Err(_) => Err(format!(
            "the answer ({}) is not a host's description",
            response.status()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_fault_outside_its_validity() {
        let fault = |now| certificate_fault(Some(100..200), now);
        assert!(fault(99).unwrap().contains("not valid yet"));
        assert_eq!(fault(100), None);
        assert_eq!(fault(199), None);
        assert!(fault(200).unwrap().contains("expired"));
    }

    #[test]
    fn a_retry_is_remembered_during_the_next_attempt() {
        let monitor = StatusMonitor::new(&Config::default());
        monitor.set_unready("opening the database");
        assert!(!monitor.has_retried());
        monitor.set_retrying("the bucket is unavailable");
        monitor.set_unready("opening the database");
        assert!(monitor.has_retried());
    }
}
