//! Whether devices can use a process. systemd, `health`, `doctor` and the console all show this
//! status.

use std::collections::BTreeMap;
use std::pin::Pin;

use serde::{Deserialize, Serialize};

/// Checks the process that serves the admin API.
pub type CheckStatus =
    Box<dyn Fn() -> Pin<Box<dyn Future<Output = HostStatus> + Send>> + Send + Sync>;

/// The identity of a process, and the result of its checks. The metrics port serves it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostStatus {
    /// The host's DID. `None` until a new host has created its key.
    pub did: Option<String>,
    /// The name of the machine.
    pub machine: String,
    /// The absolute path of the data folder. `None` if the process has none.
    pub data: Option<String>,
    /// The ports that the process has bound, or will bind when it has started.
    pub ports: Vec<u16>,
    /// Where the process accepts devices, in words. `None` for a worker.
    pub listener: Option<String>,
    /// The public address that the process checks. `None` if it has none.
    pub url: Option<String>,
    /// Why devices cannot use this process.
    pub faults: Vec<String>,
    /// Why some devices cannot sync, according to the cluster's state. Another process may be the
    /// cause.
    pub outages: Vec<String>,
    /// Why the process could not reach the host at `url`. Devices on another network may still
    /// reach it.
    pub url_warning: Option<String>,
    /// Whether the host answered a plain request to `url`, but a proxy there damages WebSocket
    /// upgrades or signed requests. `url_warning` then has the cause and the remedy.
    pub is_upgrade_damaged: bool,
    /// The faults of the set-up that the process has noticed while it serves, with their remedies.
    pub symptoms: Vec<String>,
    /// A sentence for each sync version that devices have used within a day, and in which the
    /// process has not served them.
    pub unserved_versions: Vec<String>,
    /// The settings that the process was started with, by name. `None` until it serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, SettingDigest>>,
}

/// Identifies a setting's value without revealing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDigest {
    /// Where the value was given.
    pub source: String,
    /// A keyed hash of the value, in hex.
    pub digest: String,
}

impl HostStatus {
    /// Names the host and the process, such as `host did:key:… on alpha, at https://host.example`.
    pub fn subject(&self) -> String {
        let mut text = match &self.did {
            Some(did) => format!("host {did} on {}", self.machine),
            None => format!("a new host on {}", self.machine),
        };
        if let Some(address) = self.url.as_ref().or(self.listener.as_ref()) {
            text += &format!(", at {address}");
        }
        if let Some(data) = &self.data {
            text += &format!(", with the data folder {data}");
        }
        text
    }

    /// The results of the checks, without the fields that identify the host and the process.
    #[must_use]
    pub fn without_identity(self) -> HostStatus {
        HostStatus {
            faults: self.faults,
            outages: self.outages,
            url_warning: self.url_warning,
            is_upgrade_damaged: self.is_upgrade_damaged,
            symptoms: self.symptoms,
            unserved_versions: self.unserved_versions,
            ..HostStatus::default()
        }
    }

    /// Whether every check has passed.
    pub fn is_healthy(&self) -> bool {
        self.faults.is_empty() && self.outages.is_empty() && self.url_warning.is_none()
    }

    /// The result and the subject, in one line.
    pub fn summary(&self) -> String {
        let problems = self.faults.iter().chain(&self.outages);
        let problems: Vec<_> = problems
            .chain(&self.url_warning)
            .map(|problem| problem.trim_end_matches('.'))
            .collect();
        let problems = problems.join("; ").replace(['\r', '\n'], " ");
        let subject = self.subject();
        if self.is_healthy() {
            format!("Ready: {subject}")
        } else if self.faults.is_empty() {
            format!("Degraded: {problems}. Checked {subject}")
        } else {
            format!("Not ready: {problems}. Checked {subject}")
        }
    }
}
