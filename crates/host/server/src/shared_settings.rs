//! The settings on which all processes of a host should agree.

use std::collections::BTreeSet;

use billing::policy::Policy;
use minca_hosting::wallet::Receiver;
use serde::{Deserialize, Serialize};
use store::{Store, StoreError};

use crate::config::Config;

/// One process's values. They are stored in the database, and contain no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// `None` if hosting is off.
    policy: Option<Policy>,
    bucket_url: Option<String>,
    /// It may differ, because each machine can mount the folder at another path.
    bucket_folder: Option<String>,
    takes_payments: bool,
    /// `None` without wallet payments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    receiver: Option<Receiver>,
    sends_mail: bool,
}

impl SharedSettings {
    /// Invalid settings count as absent.
    pub fn new(config: &Config) -> SharedSettings {
        let url = config.bucket.url.as_deref();
        SharedSettings {
            policy: config.hosting().ok().flatten(),
            bucket_url: url.map(|url| url.trim_end_matches('/').to_owned()),
            bucket_folder: url
                .is_none()
                .then(|| config.bucket_folder().display().to_string()),
            takes_payments: matches!(config.payments(), Ok(Some(_))),
            receiver: config.chain().ok().flatten().map(|chain| chain.receiver()),
            sends_mail: matches!(config.smtp(), Ok(Some(_))),
        }
    }

    /// The distinct settings of the running processes. Those of a newer release may be left out.
    ///
    /// # Errors
    /// The database failed.
    pub async fn of_running(store: &Store) -> Result<Vec<SharedSettings>, StoreError> {
        let texts = store.process_settings().await?;
        Ok(texts
            .iter()
            .flat_map(|text| serde_json::from_str(text))
            .collect())
    }

    /// The names of the settings in which any of `others` differs.
    pub fn differences<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> BTreeSet<String> {
        let mut compared = Vec::new();
        for other in others {
            compared.extend([
                ("bucket.url", self.bucket_url != other.bucket_url),
                ("stripe.*", self.takes_payments != other.takes_payments),
                ("wallet.*", self.receiver != other.receiver),
                ("mail.*", self.sends_mail != other.sends_mail),
                (
                    "hosting.enabled",
                    self.policy.is_some() != other.policy.is_some(),
                ),
            ]);
            if let Some((a, b)) = self.policy.as_ref().zip(other.policy.as_ref()) {
                let accounts = a.allowlist.iter().flatten();
                let has_same_accounts = accounts.eq(b.allowlist.iter().flatten());
                compared.extend([
                    ("hosting.free", a.is_free != b.is_free),
                    (
                        "hosting.approval",
                        has_same_accounts && a.allowlist.is_some() != b.allowlist.is_some(),
                    ),
                    ("hosting.accounts", !has_same_accounts),
                    ("hosting.grace-period", a.grace_seconds != b.grace_seconds),
                    (
                        "hosting.retention-days",
                        a.retention_days != b.retention_days,
                    ),
                    ("billing.*", a.pricing != b.pricing),
                    ("free-tier.*", a.free_tier != b.free_tier),
                ]);
            }
        }
        compared.retain(|(_, differs)| *differs);
        compared
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .collect()
    }

    pub(crate) fn has_same_folder(&self, other: &SharedSettings) -> bool {
        self.bucket_folder == other.bucket_folder
    }

    pub(crate) fn has_same_url(&self, other: &SharedSettings) -> bool {
        self.bucket_url == other.bucket_url
    }

    pub(crate) fn has_hosting(&self) -> bool {
        self.policy.is_some()
    }

    /// Whether hosting is on, without a free tier.
    pub(crate) fn lacks_free_tier(&self) -> bool {
        self.policy
            .as_ref()
            .is_some_and(|policy| policy.free_tier.is_none())
    }

    /// The most generous combination of this policy and the others. `None` if hosting is off here.
    pub(crate) fn policy_with<'a>(&self, others: impl Iterator<Item = &'a Self>) -> Option<Policy> {
        let others = others.filter_map(|other| other.policy.as_ref());
        Some(others.fold(self.policy.clone()?, |all, other| all.most_generous(other)))
    }
}
