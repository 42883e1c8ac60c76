//! A temporary subscription that needs no local state, for `holdfast try` and `holdfast load`.

use std::time::Duration;

use anyhow::Context;
use clock::UnixTime;
use minca_hosting::device::origin;
use minca_record::derive::{hkdf, identity_key};
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;

use super::account_spaces;
use super::api::{HostClient, SubscriptionClient};
use super::passes::update_passes;
use crate::model::identity::Account;
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use crate::model::space::Space;
use crate::network::connection::{Connection, Options};
use crate::replica::Replica;

/// Interval between status requests while the host applies passes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A subscription for a fixed set of spaces.
#[derive(Debug)]
pub struct Trial {
    subscription: SubscriptionClient,
}

impl Trial {
    /// Subscribes to the host at `url`, syncs a carry space with passes for `spaces`, and waits
    /// until all of them are hosted. `timeout` applies to each step.
    ///
    /// # Errors
    /// A call or the sync fails, or the host does not host the spaces in time.
    pub async fn start(
        url: &NodeUrl,
        account: &Account,
        spaces: &[Space],
        timeout: Duration,
    ) -> anyhow::Result<Trial> {
        let client = HostClient::new(&origin(&url.address().replacen("ws", "http", 1))?);
        let host = client.describe().await?.did;
        // A new carry space, so that passes from the account's earlier trials do not count.
        let generation = u64::from_be_bytes(random_bytes(&mut SystemRandomness)?);
        let carry_space = account_spaces::carry_space(account, &host, generation)?;
        let mut carry = Replica::in_memory(&carry_space, account)?;
        let carry_key = carry_space.current_key();
        let carry_key = carry_key.context("the new carry space has no key")?;
        let invite = account_spaces::create_invite(&mut carry, carry_key, UnixTime::now())?;
        let subscription = client.subscription(host, Trial::subscription_key(account));
        let attached = subscription.attach(&account.did(), &invite).await;
        attached.context("attaching the carry space")?;

        update_passes(&mut carry, spaces, UnixTime::now())?;
        let mut connection = Connection::open(url, &mut carry, Options::default()).await?;
        connection.sync_until_level(&mut carry, timeout).await?;
        connection.close(&mut carry).await;
        let hosted = async {
            while subscription.status().await?.status.spaces < spaces.len() as u64 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        let hosted = tokio::time::timeout(timeout, hosted).await;
        hosted.context("waiting for the host to apply the passes")??;
        Ok(Trial { subscription })
    }

    /// Derives the subscription's key from the account, so that an operator can mark the
    /// subscription as paid in advance.
    pub fn subscription_key(account: &Account) -> SigningKey {
        identity_key(&hkdf::<32>(
            account.seed(),
            "holdfast/trial-subscription/v1",
        ))
    }

    /// Detaches the carry space.
    ///
    /// # Errors
    /// The host cannot be reached, or refuses the call.
    pub async fn end(self) -> anyhow::Result<()> {
        self.subscription.detach().await?;
        Ok(())
    }
}
