//! Leaves a host, or one of its addresses (08 §4).
//!
//! The registry's record is removed last, so a call can be repeated after an interruption.

use std::time::Duration;

use clock::UnixTime;
use futures::FutureExt;
use minca_hosting::status::Status;
use minca_record::content_id::ContentId;

use super::subscription::Hosts;
use crate::account::{mirror_registry, origin_of, origin_of_either};
use crate::folder::entry::{SpaceEntry, has_same_pin};
use crate::network::hosting::api::HostClient;
use crate::network::hosting::passes::close_carry_space;
use crate::network::hosting::registry::{RegisteredHost, keep_seed, remove_carrier, remove_host};
use crate::network::hosting::{account_spaces, memberships};
use crate::reports::{ClientError, Notice, Result};
use crate::sync::sessions::run_concurrently;

/// Requests are dated in seconds, and a host ignores a request that is identical to an earlier one.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

/// Which of a host's addresses the account leaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Addresses {
    /// The named address. The subscription ends only if no other address shares it.
    #[default]
    Named,
    /// Every address with the same host key. The subscription ends.
    All,
}

/// Options for [`Hosts::unsubscribe`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Unsubscribe {
    /// Proceed even if the host is unreachable or refuses. Syncs retry notifying it for 30 days.
    pub force: bool,
    /// Proceed even if paid time remains, which the host does not refund.
    pub give_up_paid_time: bool,
    /// Which of the host's addresses to leave.
    pub addresses: Addresses,
}

/// The result of [`Hosts::unsubscribe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unsubscribed {
    /// The URL at which the host still carries the account's spaces, if only an address was left.
    pub continues_at: Option<String>,
    /// Whether a subscription should have ended, but the host has not confirmed that it did. Its
    /// monthly payment may continue.
    pub is_unconfirmed: bool,
    /// The spaces that still sync at the host, because another subscription may keep them there:
    /// their own, or that of the member whose invite names only this host. Leaving the host again
    /// drops them too.
    pub remaining_spaces: Vec<ContentId>,
}

impl Hosts<'_> {
    /// Leaves the address `url`. Unless [other addresses remain](Hosts::remaining_addresses), this
    /// ends the subscription: the host cancels any monthly payment, and deletes the spaces that it
    /// carried only for this account on a date that becomes a notice.
    ///
    /// If the account does not subscribe at `url`, its devices stop dialing that address, which
    /// came from an invite or was added to a single space.
    ///
    /// Sync first, to learn of the addresses that other devices have added. **This call copies no
    /// file**, so also download the [files that only this host has](Hosts::exclusive_files).
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`], [`ClientError::NoOtherAddressAnswers`],
    /// [`ClientError::PaidTimeRemains`], [`ClientError::PaidTimeUnknown`] or
    /// [`ClientError::DetachFailed`]. The account keeps its addresses in these cases.
    pub async fn unsubscribe(self, url: &str, options: Unsubscribe) -> Result<Unsubscribed> {
        let _lock = self.parts.account.lock().await;
        let Some(host) = self.subscription_at(url)? else {
            let mut dropped = Vec::new();
            for entry in self.spaces_dialing(url)?.1 {
                let space = entry.space.id();
                let nodes = nodes_at(&entry, &origin_of_either(url)?, None);
                self.parts.addresses.drop_addresses(space, &nodes)?;
                dropped.push((space, nodes));
            }

            let warnings = self.parts.transfers.warnings();
            let reported = run_concurrently(&dropped, |(space, nodes)| {
                warnings.report_renewals(*space, nodes).boxed()
            });
            reported.boxed().await;
            Box::pin(self.parts.account.update_hosts()).await?;
            return Ok(Unsubscribed::default());
        };
        let url = &host.url;
        let remaining = self.remaining_addresses(url, options.addresses)?;
        let answering = Box::pin(self.first_answering(&remaining)).await;
        let successor = answering.or(remaining.first());
        if let Some(successor) = successor
            && answering.is_none()
            && !options.force
        {
            return Err(ClientError::NoOtherAddressAnswers(successor.url.clone()));
        }
        let mut leaving = vec![host.clone()];
        if options.addresses == Addresses::All {
            let others = self.parts.addresses.hosts()?.into_iter();
            leaving.extend(others.filter(|other| other.host == host.host && other.url != host.url));
        }
        // Apps and earlier releases create a separate subscription for each address. Such a
        // subscription ends with its address, because nobody could cancel its payment afterwards.
        let mut ending = self.parts.addresses.one_per_subscription(leaving.clone());
        ending.retain(|left| {
            !remaining
                .iter()
                .any(|kept| kept.has_same_subscription(left))
        });
        let reached = match answering {
            None if leaving.len() > 1 => Box::pin(self.first_answering(&leaving)).await,
            answering => answering,
        };
        let reached = reached.unwrap_or(&host);
        let client = HostClient::new(&reached.url);
        if !options.give_up_paid_time {
            for subscription in &ending {
                match Box::pin(self.check_no_paid_time(&client, subscription)).await {
                    Err(error @ ClientError::PaidTimeUnknown(_)) if options.force => {
                        self.parts.spaces.notify(Notice::Failed(error));
                    }
                    checked => checked?,
                }
            }
        }
        let mut is_unconfirmed = false;
        for subscription in &ending {
            match Box::pin(self.detach(&client, subscription)).await {
                // The notice about deletion does not apply while another subscription hosts the
                // spaces.
                Ok(_) if successor.is_some() => {}
                Ok(status) => self
                    .parts
                    .transfers
                    .warnings()
                    .report_warnings(&host.url, &status),
                Err(error) => {
                    let error = ClientError::DetachFailed(Box::new(error));
                    if !options.force {
                        return Err(error);
                    }
                    self.parts.spaces.notify(Notice::Failed(error));
                    is_unconfirmed = true;
                }
            }
        }
        let mut remaining_spaces = Vec::new();
        match successor {
            Some(successor) => Box::pin(self.leave_address(&host, successor)).await?,
            None => {
                remaining_spaces = self.drop_other_uses(&host, is_unconfirmed)?;
                self.leave_host(&host, &leaving, reached)?;
                if !is_unconfirmed {
                    // If two devices subscribed concurrently, the carry space may also be attached
                    // to a second subscription.
                    Box::pin(self.parts.account.close_unused_carry_spaces()).await?;
                }
                mirror_registry(&self.parts.spaces);
            }
        }
        Ok(Unsubscribed {
            continues_at: successor.map(|successor| successor.url.clone()),
            is_unconfirmed,
            remaining_spaces,
        })
    }

    /// Returns the addresses at which the host at `url` would still carry the account's spaces
    /// after [leaving](Hosts::unsubscribe). An address counts only if its record has a status that
    /// the host signed, because anyone can claim a host's key.
    ///
    /// # Errors
    /// [`ClientError::InvalidHostUrl`] or [`ClientError::UnknownHost`].
    pub fn remaining_addresses(
        self,
        url: &str,
        addresses: Addresses,
    ) -> Result<Vec<RegisteredHost>> {
        let host = self.parts.addresses.host(url)?;
        if addresses == Addresses::All {
            return Ok(Vec::new());
        }
        let mut others = self.parts.addresses.hosts()?;
        others.retain(|other| {
            let is_shared = other.has_same_subscription(&host) && other.last_status().is_some();
            other.host == host.host && other.url != host.url && (is_shared || other.is_carrying())
        });
        Ok(others)
    }

    /// Returns the host's node URL, and the spaces that [leaving](Hosts::unsubscribe) it would stop
    /// syncing there. A space that has its own subscription at the host is not among them, and
    /// there are none if another address remains. Without a subscription at `url`, they are all
    /// that dial it.
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`] or [`ClientError::NoSyncEndpoint`].
    pub fn carried_spaces(
        self,
        url: &str,
        addresses: Addresses,
    ) -> Result<(String, Vec<SpaceEntry>)> {
        let Some(host) = self.subscription_at(url)? else {
            return self.spaces_dialing(url);
        };
        let node = self.parts.addresses.endpoint(&host)?;
        if !self.remaining_addresses(&host.url, addresses)?.is_empty() {
            return Ok((node, Vec::new()));
        }
        let mut spaces = self.parts.spaces.user_spaces()?;
        self.parts.spaces.open_registry()?.read(|registry| {
            spaces.retain(|entry| {
                let listed = memberships::find(registry, entry.space.id(), UnixTime::now());
                entry.is_synced_with(&node)
                    && !listed.is_some_and(|listed| listed.is_synced_with(&node))
            })
        })?;
        Ok((node, spaces))
    }

    /// Returns the account's subscription at a host's URL or node URL, if it has one.
    ///
    /// # Errors
    /// An invalid URL, or a local failure.
    pub fn subscription_at(self, url: &str) -> Result<Option<RegisteredHost>> {
        let origin = origin_of_either(url)?;
        let mut hosts = self.parts.addresses.hosts()?.into_iter();
        let has_endpoint = |host: &RegisteredHost| {
            host.node().and_then(|node| origin_of(&node)).as_ref() == Some(&origin)
        };
        let by_endpoint = hosts.clone().find(has_endpoint);
        Ok(hosts.find(|host| host.url == origin).or(by_endpoint))
    }

    /// Checks that the account has something at `url` to [leave](Hosts::unsubscribe).
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`], an invalid URL, or a local failure.
    pub fn check_known(self, url: &str) -> Result<()> {
        if self.subscription_at(url)?.is_none() {
            self.spaces_dialing(url)?;
        }
        Ok(())
    }

    /// Returns a node URL at the origin of `url`, and the spaces that dial that origin. Fails if
    /// there are none.
    fn spaces_dialing(self, url: &str) -> Result<(String, Vec<SpaceEntry>)> {
        let origin = origin_of_either(url)?;
        let mut spaces = self.parts.spaces.user_spaces()?;
        spaces.retain(|entry| !nodes_at(entry, &origin, None).is_empty());
        let first = spaces.first();
        let node = first.and_then(|entry| nodes_at(entry, &origin, None).pop());
        Ok((node.ok_or(ClientError::UnknownHost(origin))?, spaces))
    }

    /// Drops `host` from the spaces that reach it other than through the account's subscription.
    /// Returns those that keep it, because they may still be served there. A space with its own
    /// subscription keeps even a host that `is_gone`, so that the user learns of its payment.
    fn drop_other_uses(self, host: &RegisteredHost, is_gone: bool) -> Result<Vec<ContentId>> {
        let own = host.node();
        let mut kept = Vec::new();
        for entry in self.parts.spaces.user_spaces()? {
            let space = entry.space.id();
            let listed = self
                .parts
                .spaces
                .read_registry(|registry| memberships::find(registry, space, UnixTime::now()))?;
            let listed = listed.map(|listed| listed.nodes).unwrap_or_default();
            let nodes = nodes_at(&entry, &host.url, own.as_deref());
            let has_own_subscription = listed.iter().any(|node| nodes.contains(node));
            let invited = &entry.invited_nodes;
            if !has_own_subscription && !invited.iter().any(|node| nodes.contains(node)) {
                continue;
            }
            let has_other_invite = invited.iter().any(|node| !nodes.contains(node));
            if !has_own_subscription && (is_gone || has_other_invite) {
                self.parts.addresses.drop_addresses(space, &nodes)?;
            } else {
                kept.push(space);
            }
        }
        Ok(kept)
    }

    /// Returns the first of `hosts` whose address answers with a signed status.
    async fn first_answering(self, hosts: &[RegisteredHost]) -> Option<&RegisteredHost> {
        for host in hosts {
            if self.parts.account.host_status(host).await.is_ok() {
                return Some(host);
            }
        }
        None
    }

    /// Fails unless the host confirms that the subscription of `host` has no paid time. A host also
    /// signs a status for a subscription that it does not know, and that status has no paid time.
    async fn check_no_paid_time(self, client: &HostClient, host: &RegisteredHost) -> Result<()> {
        let subscription = client.subscription(host.host, host.subscription_key());
        let response = subscription.status().await;
        let response = response.map_err(|error| {
            ClientError::PaidTimeUnknown(Box::new(self.parts.account.call_error(host, error)))
        })?;
        if response.status.paid_until > UnixTime::now().seconds() {
            return Err(ClientError::PaidTimeRemains(response.status.paid_until));
        }
        Ok(())
    }

    /// Ends the subscription of `host` through `client`, and checks that the host confirms it.
    async fn detach(self, client: &HostClient, host: &RegisteredHost) -> Result<Status> {
        let subscription = client.subscription(host.host, host.subscription_key());
        let mut response = subscription.detach().await;
        if response
            .as_ref()
            .is_ok_and(|response| response.status.is_carrying)
        {
            tokio::time::sleep(REPEAT_DELAY).await;
            response = subscription.detach().await;
        }
        let status = response
            .map_err(|error| self.parts.account.call_error(host, error))?
            .status;
        // Whoever forwards requests to the host can answer with a status that it saw earlier.
        let is_outdated = host.last_status().is_some_and(|known| status.at < known.at);
        if status.is_carrying || is_outdated {
            return Err(ClientError::EndUnconfirmed);
        }
        Ok(status)
    }

    /// Removes the address of `host`, and tells the account's other devices through `successor`.
    async fn leave_address(self, host: &RegisteredHost, successor: &RegisteredHost) -> Result<()> {
        // A device that syncs through a third address keeps it.
        if self.parts.addresses.endpoint(host).ok() == host.node() {
            self.parts
                .addresses
                .replace_address(&successor.node().ok_or(ClientError::NoSyncEndpoint)?)?;
        }
        let now = UnixTime::now();
        let account = self.parts.spaces.folder().account();
        let carry = account_spaces::carry_space(account, &host.host, host.generation)?.id();
        self.parts.spaces.open_registry()?.write(|registry| {
            // Another device may be removing the successor's record, which has the only other copy
            // of the seed.
            keep_seed(registry, &carry, successor, now)?;
            remove_host(registry, &host.url, now)
        })?;
        Box::pin(self.parts.account.update_hosts()).await?;
        Ok(())
    }

    /// Closes the carry space of `host` on this device, and removes the records of its `addresses`.
    /// The next sync cleans up a leftover carry space, at the address of `reached`.
    fn leave_host(
        self,
        host: &RegisteredHost,
        addresses: &[RegisteredHost],
        reached: &RegisteredHost,
    ) -> Result<()> {
        let now = UnixTime::now();
        let account = self.parts.spaces.folder().account();
        let carry = account_spaces::carry_space(account, &host.host, host.generation)?.id();
        if let Ok(node) = self.parts.addresses.endpoint(host) {
            if addresses.len() > 1 {
                self.parts
                    .addresses
                    .replace_address(reached.node().as_ref().unwrap_or(&node))?;
            }
            let entry = self.parts.spaces.carry_entry(host, &node)?;
            self.parts
                .spaces
                .open(&entry)?
                .write(|carry| close_carry_space(carry, now))?;
            self.parts.addresses.remove_node_from_spaces(&node)?;
        }
        self.parts.spaces.open_registry()?.write(|registry| {
            keep_seed(registry, &carry, host, now)?;
            remove_carrier(registry, &carry, now)?;
            let mut addresses = addresses.iter().rev();
            addresses.try_for_each(|address| remove_host(registry, &address.url, now).map(drop))
        })
    }
}

/// Returns the space's node URLs, including an invite's, that are at `origin` or have the key of
/// the node URL `pinned`.
fn nodes_at(entry: &SpaceEntry, origin: &str, pinned: Option<&str>) -> Vec<String> {
    let mut nodes = [&entry.nodes[..], &entry.invited_nodes].concat();
    nodes.retain(|node| {
        origin_of(node).as_deref() == Some(origin)
            || pinned.is_some_and(|pinned| has_same_pin(node, pinned))
    });
    nodes.dedup();
    nodes
}
