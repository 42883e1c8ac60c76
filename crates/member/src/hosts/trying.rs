//! A temporary subscription that needs no local state, for `holdfast try` and `holdfast load`.

use std::time::Duration;

use anyhow::Context;
use hosting::device::DescribedHost;
use minca_record::derive::{hkdf, identity_key};
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;

use super::call::HostClient;
use super::own_space;
use super::passes::{KnownSpace, bring_passes_up_to_date};
use crate::client::{Connection, Options};
use crate::clock::UnixTime;
use crate::identity::Account;
use crate::randomness::{SystemRandomness, random_bytes};
use crate::space::Space;
use crate::try_out::new_device;

/// Interval between status requests while the host applies passes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A subscription that carries a fixed set of spaces.
#[derive(Debug)]
pub struct Trial {
    client: HostClient,
    host: Did,
    key: SigningKey,
}

impl Trial {
    /// Subscribes, syncs a carry space with passes for `spaces` through `url`, and waits until the
    /// host carries them all. `wait` limits each step.
    ///
    /// # Errors
    /// The step that failed, and its cause.
    pub async fn begin(
        client: HostClient,
        described: &DescribedHost,
        url: &NodeUrl,
        account: &Account,
        spaces: &[Space],
        wait: Duration,
    ) -> anyhow::Result<Trial> {
        let key = Trial::subscription_key(account);
        let trial = Trial {
            client,
            host: described.did,
            key,
        };
        // A new carry space, so that passes from the account's earlier trials do not count.
        let generation = u64::from_be_bytes(random_bytes(&mut SystemRandomness)?);
        let carry_space = own_space::carry_space(account, &trial.host, generation)?;
        let mut carry = new_device(&carry_space, account)?;
        let carry_key = carry_space.current_key();
        let carry_key = carry_key.context("the new carry space has no key")?;
        let invite = own_space::invite_to(&mut carry, carry_key, UnixTime::now())?;
        let subscriber = trial.client.subscriber(trial.host, trial.key.clone());
        let attached = subscriber.attach(&account.did(), &invite).await;
        attached.context("attaching the carry space")?;

        let known = spaces.iter().map(|space| KnownSpace {
            space: space.clone(),
            is_left: false,
        });
        bring_passes_up_to_date(&mut carry, &known.collect::<Vec<_>>(), UnixTime::now())?;
        let mut connection = Connection::open(url, &mut carry, Options::default()).await?;
        connection.sync_until_level(&mut carry, wait).await?;
        connection.close(&mut carry).await;
        let hosted = async {
            while subscriber.status().await?.status.spaces < spaces.len() as u64 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        let hosted = tokio::time::timeout(wait, hosted).await;
        hosted.context("waiting for the host to apply the passes")??;
        Ok(trial)
    }

    /// The subscription's key. It is derived from the account so that an operator can mark it as paid.
    pub fn subscription_key(account: &Account) -> SigningKey {
        identity_key(&hkdf::<32>(
            account.seed(),
            "holdfast/trial-subscription/v1",
        ))
    }

    /// Detaches the carry space.
    ///
    /// # Errors
    /// [`CallError`](super::call::CallError).
    pub async fn end(self) -> anyhow::Result<()> {
        let subscriber = self.client.subscriber(self.host, self.key);
        subscriber.detach().await?;
        Ok(())
    }
}
