//! Having a host carry one space of an account that is kept nowhere: for whoever tries a host out.

use std::time::Duration;

use anyhow::Context;
use hosting::device::DescribedHost;
use minca_record::derive::identity_key;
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

/// How long a host may take to read a pass, looked at this often.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A subscription that carries one space.
#[derive(Debug)]
pub struct Trial {
    client: HostClient,
    host: Did,
    key: SigningKey,
}

impl Trial {
    /// Subscribes at the host that `client` calls, hands over a carry space with a pass for `space`, and
    /// waits until the host lets devices into that. `url` is where it takes them. As an account does
    /// that uses the host, but that nothing is kept.
    ///
    /// # Errors
    /// What went wrong, at which step.
    pub async fn begin(
        client: HostClient,
        described: &DescribedHost,
        url: &NodeUrl,
        account: &Account,
        space: &Space,
        wait: Duration,
    ) -> anyhow::Result<Trial> {
        let key = identity_key(&random_bytes::<32>(&mut SystemRandomness)?);
        let trial = Trial {
            client,
            host: described.did,
            key,
        };
        let carry_space = own_space::carry_space(account, &trial.host, 0)?;
        let mut carry = new_device(&carry_space, account)?;
        let carry_key = carry_space.current_key();
        let carry_key = carry_key.context("expected the key of a space just made")?;
        let invite = own_space::invite_to(&mut carry, carry_key, UnixTime::now())?;
        let subscriber = trial.client.subscriber(trial.host, trial.key.clone());
        let attached = subscriber.attach(&account.did(), &invite).await;
        attached.context("handing over the carry space")?;

        let passed = KnownSpace {
            space: space.clone(),
            is_left: false,
        };
        bring_passes_up_to_date(&mut carry, &[passed], UnixTime::now())?;
        let mut connection = Connection::open(url, &mut carry, Options::default()).await?;
        connection.sync_until_level(&mut carry, wait).await?;
        connection.close(&mut carry).await;
        trial.until_let_in(url, account, space, wait).await?;
        Ok(trial)
    }

    async fn until_let_in(
        &self,
        url: &NodeUrl,
        account: &Account,
        space: &Space,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let mut device = new_device(space, account)?;
        let let_in = async {
            loop {
                match Connection::open(url, &mut device, Options::default()).await {
                    Err(error) if error.is_not_let_in() => tokio::time::sleep(LOOK_EVERY).await,
                    opened => return opened,
                }
            }
        };
        let opened = tokio::time::timeout(wait, let_in).await;
        let connection = opened.context("waiting for the host to hold the space")??;
        connection.close(&mut device).await;
        Ok(())
    }

    /// Has the host carry nothing any more.
    ///
    /// # Errors
    /// [`CallError`](super::call::CallError).
    pub async fn end(self) -> anyhow::Result<()> {
        let subscriber = self.client.subscriber(self.host, self.key);
        subscriber.detach().await?;
        Ok(())
    }
}
