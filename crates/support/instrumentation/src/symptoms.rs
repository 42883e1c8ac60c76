//! Signs of a broken set-up that only a running process can see.
//!
//! Strangers can cause most of them, so they are only reported, and nothing acts on them. Evidence
//! to the contrary outweighs them, so that one odd client of a working host raises none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A sign counts only if nothing has contradicted it for this long.
const QUIET_TIME: Duration = Duration::from_secs(2 * 60);

/// How long a sign is reported without recurring.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The most unserved sync versions that are remembered.
const MAX_UNSERVED_VERSIONS: usize = 4;

/// A fault of the set-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// A proxy that is not in `proxy.addresses` forwards requests.
    UndeclaredProxy,
    /// A declared proxy does not send `proxy.header`.
    MissingProxyHeader,
    /// All clients seem to have one address, or those of a private network.
    SharedAddress,
    /// The timestamps of all signed requests differ from the host's time.
    Clock,
    /// A volume of the host is nearly full.
    FullDisk,
}

/// A response extension that says whether the request showed a symptom, or contradicted it.
#[derive(Clone, Copy, Debug)]
pub struct Evidence(pub Symptom, pub bool);

impl Symptom {
    /// Every symptom.
    pub const ALL: [Symptom; 5] = [
        Symptom::UndeclaredProxy,
        Symptom::MissingProxyHeader,
        Symptom::SharedAddress,
        Symptom::Clock,
        Symptom::FullDisk,
    ];

    /// The value of a metric's label.
    pub fn label(self) -> &'static str {
        match self {
            Symptom::UndeclaredProxy => "undeclared_proxy",
            Symptom::MissingProxyHeader => "proxy_header",
            Symptom::SharedAddress => "shared_address",
            Symptom::Clock => "clock",
            Symptom::FullDisk => "disk",
        }
    }

    /// The cause and the remedy, for the operator.
    pub fn advice(self) -> &'static str {
        match self {
            Symptom::UndeclaredProxy => {
                "requests come from a private address with a proxy's headers: add the proxy to \
                 `proxy.addresses`, or all of its clients share one address's rate limits"
            }
            Symptom::MissingProxyHeader => {
                "the proxy does not send the header in `proxy.header` (X-Forwarded-For by default), \
                 so all clients share one address's rate limits: make it send that header, or set \
                 `proxy.header` to the one that it sends, such as X-Real-IP"
            }
            Symptom::SharedAddress => {
                "sign-ups are refused, and every client seems to have the same address: list every \
                 proxy in `proxy.addresses`, and make the load balancer keep the client's address. \
                 In Kubernetes, set `externalTrafficPolicy: Local` on the ingress's Service"
            }
            Symptom::Clock => {
                "signed requests are refused, because the devices' clocks differ from this \
                 machine's by more than five minutes: check this machine's clock, and enable NTP"
            }
            Symptom::FullDisk => {
                "the disk of the data folder or the bucket's folder is nearly full, and writes stop \
                 when it is: free some space, or enlarge the volume"
            }
        }
    }
}

#[derive(Debug, Default)]
struct History {
    seen_at: Option<Instant>,
    contradicted_at: Option<Instant>,
    is_logged: bool,
}

/// The symptoms of one process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Symptoms {
    histories: Arc<Mutex<BTreeMap<Symptom, History>>>,
    /// With the time of each one's last message, the latest first.
    unserved_versions: Arc<Mutex<Vec<(u64, Instant)>>>,
}

impl Symptoms {
    /// Records evidence. Each symptom is logged once.
    pub fn observe(&self, evidence: Evidence) {
        self.observe_at(evidence, Instant::now());
    }

    /// The symptoms that the process has now.
    pub fn current(&self) -> Vec<Symptom> {
        self.current_at(Instant::now())
    }

    /// Records that a device speaks a sync version in which it is not served. Devices that work
    /// do not contradict this.
    pub fn observe_unserved_version(&self, number: u64) {
        let mut versions = self.unserved_versions.lock();
        versions.retain(|(known, _)| *known != number);
        versions.insert(0, (number, Instant::now()));
        versions.truncate(MAX_UNSERVED_VERSIONS);
    }

    /// The unserved sync versions of the last day, the latest first.
    pub fn unserved_versions(&self) -> Vec<u64> {
        let versions = self.unserved_versions.lock();
        let recent = versions.iter().filter(|(_, at)| at.elapsed() < LIFETIME);
        recent.map(|(number, _)| *number).collect()
    }

    fn observe_at(&self, Evidence(symptom, is_present): Evidence, now: Instant) {
        let mut histories = self.histories.lock();
        let history = histories.entry(symptom).or_default();
        if !is_present {
            history.seen_at = None;
            history.contradicted_at = Some(now);
        } else if history
            .contradicted_at
            .is_none_or(|at| now - at > QUIET_TIME)
        {
            history.seen_at = Some(now);
            if !std::mem::replace(&mut history.is_logged, true) {
                tracing::warn!("{} (logged once)", symptom.advice());
            }
        }
    }

    fn current_at(&self, now: Instant) -> Vec<Symptom> {
        let histories = self.histories.lock();
        let is_recent = |history: &History| history.seen_at.is_some_and(|at| now - at < LIFETIME);
        let current = histories.iter().filter(|(_, history)| is_recent(history));
        current.map(|(symptom, _)| *symptom).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_symptom_lasts_until_it_is_contradicted_or_old() {
        let symptoms = Symptoms::default();
        let start = Instant::now();
        let after = |seconds, is_present| {
            let now = start + Duration::from_secs(seconds);
            symptoms.observe_at(Evidence(Symptom::Clock, is_present), now);
            symptoms.current_at(now) == [Symptom::Clock]
        };
        assert!(after(0, true));
        assert!(!after(1, false));
        assert!(!after(60, true), "other devices work");
        assert!(after(200, true));
        assert!(symptoms.current_at(start + 2 * LIFETIME).is_empty());
    }
}
