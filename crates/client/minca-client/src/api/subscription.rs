//! Subscribes to hosts, and recovers an account from one (08 §4).
//!
//! Each step checks the saved state first and saves its result before the next one starts, so a call
//! can resume after an interruption. A subscription's seed is saved before it is first used.

use clock::UnixTime;
use minca_hosting::description::MAX_HOST_NAME_LENGTH;
use minca_hosting::device::{ParsedDescription, origin, peer_address};
use minca_hosting::status::Status;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::url::NodeUrl;
use zeroize::Zeroizing;

use super::host_notices::{offline_error, origin_of};
use super::sync::PassAge;
use super::{Member, MemberError, Result, Subscriber, SyncOutcome, parse_node_url};
use crate::client::{Connection, Options};
use crate::folder::entry::pinned_url;
use crate::hosts::api::{CallError, HostClient};
use crate::hosts::registry::{
    RegisteredHost, carry_generation, find_host, former_seed, list_hosts, remove_carrier,
    save_carrier, save_host,
};
use crate::hosts::{account_spaces, memberships};
use crate::identity::Account;
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::replica::Replica;
use crate::space::SpaceError;

/// Maximum number of closed carry spaces that one call skips before it fails.
const MAX_CLOSED_GENERATIONS: u64 = 8;

/// A host's address and public description.
#[derive(Clone, Debug)]
pub struct HostInfo {
    /// The normalized URL.
    pub origin: String,
    /// The host's key, name, prices and terms.
    pub description: ParsedDescription,
    peer: NodeUrl,
}

impl HostInfo {
    /// Fetches the description of the host at `url`, such as `https://host.example`.
    ///
    /// # Errors
    /// [`MemberError::InvalidHostUrl`], [`MemberError::Call`] or [`MemberError::NoSyncEndpoint`].
    pub async fn fetch(url: &str) -> Result<HostInfo> {
        let origin = parse_origin(url)?;
        let description = HostClient::new(&origin).describe().await?;
        let peer = description.peer.as_deref();
        let peer = peer.and_then(|peer| peer_address(&origin, peer));
        Ok(HostInfo {
            peer: peer.ok_or(MemberError::NoSyncEndpoint)?,
            origin,
            description,
        })
    }

    /// Returns the pinned URL of the host's sync endpoint.
    pub fn node(&self) -> String {
        pinned_url(&self.peer, self.description.did)
    }

    /// Checks that the host stores an account's registry, without touching the disk.
    ///
    /// # Errors
    /// [`MemberError::AccountNotFound`], [`MemberError::Offline`] or [`MemberError::Connect`].
    pub async fn check_account(&self, account: &Account) -> Result<()> {
        let mut registry = Replica::in_memory(&account_spaces::registry(account)?, account)?;
        let url = parse_node_url(&self.node())?;
        match Box::pin(Connection::open(&url, &mut registry, Options::default())).await {
            Ok(connection) => connection.close(&mut registry).await,
            Err(error) if error.is_admission_denied() => {
                let offline = offline_error(&self.node(), registry.space().id()).await;
                let not_found = || MemberError::AccountNotFound(self.origin.clone());
                return Err(offline.unwrap_or_else(not_found));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Checks that the address can answer with the key that its description claims. The host must
    /// sign the status of a random subscription, so a recorded answer does not pass.
    pub(super) async fn prove_key(&self) -> Result<()> {
        let seed: [u8; 32] = random_bytes(&mut SystemRandomness)?;
        let client = HostClient::new(&self.origin);
        let subscription = client.subscription(self.description.did, identity_key(&seed));
        match subscription.status().await {
            Ok(_) => Ok(()),
            Err(CallError::InvalidStatus(_)) => Err(MemberError::UnprovenKey(self.origin.clone())),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that the host still has its registered key (08 §2.3).
    ///
    /// # Errors
    /// [`MemberError::HostKeyChanged`].
    #[doc(hidden)]
    pub fn check_key(&self, registered: &RegisteredHost) -> Result<()> {
        if registered.host == self.description.did {
            Ok(())
        } else {
            Err(MemberError::HostKeyChanged(registered.url.clone()))
        }
    }
}

impl Member {
    /// Subscribes to a host, or resumes the account's subscription, and syncs every space.
    ///
    /// # Errors
    /// [`MemberError::Call`] if the host refuses, for example until it is paid,
    /// [`MemberError::KnownHost`], [`MemberError::UnprovenKey`], or a sync error.
    pub async fn subscribe(&mut self, info: &HostInfo) -> Result<Vec<SyncOutcome>> {
        self.check_host(info)?;
        // Another device may already have subscribed there, or at another address with that key.
        let is_fetched = self.fetch_registry(&info.node()).await?;
        self.check_address(&info.node(), &self.folder.spaces()?)?;
        // A completed handshake proves the host's key, but anyone can deny admission.
        if !is_fetched && self.would_share_subscription(info)? {
            Box::pin(info.prove_key()).await?;
        }
        Box::pin(self.start_subscription(info)).await?;
        Box::pin(self.close_unused_carry_spaces()).await?;
        self.sync_spaces(self.user_spaces()?, &[], PassAge::New)
            .await
    }

    /// Fails if the origin of `info` is known with another key, or its key with another address.
    fn check_host(&mut self, info: &HostInfo) -> Result<()> {
        match self.host(&info.origin) {
            Err(MemberError::UnknownHost(_)) => {}
            known => info.check_key(&known?)?,
        }
        self.check_address(&info.node(), &self.folder.spaces()?)
    }

    /// Attaches the carry space, uploads the passes, and adds the host to every space.
    pub(super) async fn start_subscription(&mut self, info: &HostInfo) -> Result<()> {
        let host = Box::pin(self.attach(info)).await?;
        Box::pin(self.update_host(&host, PassAge::New)).await?;
        // The handshakes have shown that this address has the key, whichever key it had earlier.
        let node = self.endpoint(&host)?;
        self.edit_entries(|entry| entry.add_or_repin_node(&node))
    }

    /// Downloads the account's registry from a host that it subscribes to, and then every space that
    /// the registry lists. Files must be [downloaded](Member::download_file) separately.
    ///
    /// A mistyped code is another account, which only the host can detect. Use a new directory for each attempt,
    /// because [`open_or_create`](Member::open_or_create) cannot open one with two accounts.
    ///
    /// ```no_run
    /// use std::error::Error;
    /// use std::path::Path;
    ///
    /// use minca_client::{Account, DataFolder, HostInfo, Member};
    ///
    /// async fn restore(directory: &Path, code: &str, host: &HostInfo) -> Result<Member, Box<dyn Error>> {
    ///     let account = Account::from_recovery_code(code)?;
    ///     // This fails if the directory exists, so the cleanup below cannot delete other data.
    ///     std::fs::create_dir(directory)?;
    ///     // Later starts open this layout with `Member::open_or_create(directory, None)`.
    ///     let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
    ///     let mut member = Member::new(data.create("Me", account, None)?);
    ///     if let Err(error) = member.recover(host).await {
    ///         drop(member);
    ///         std::fs::remove_dir_all(directory)?;
    ///         return Err(error.into());
    ///     }
    ///     Ok(member)
    /// }
    /// ```
    ///
    /// # Errors
    /// [`MemberError::AccountNotFound`] or a sync error. After [`MemberError::KnownHost`], which means that the
    /// registry lists the host at another address, [`move_host`](Member::move_host) completes the recovery.
    pub async fn recover(&mut self, info: &HostInfo) -> Result<Vec<SyncOutcome>> {
        let node = info.node();
        self.check_host(info)?;
        if !self.fetch_registry(&node).await? {
            return Err(MemberError::AccountNotFound(info.origin.clone()));
        }
        // Do not rely on the sync for these: it skips a host whose last known status is outdated.
        self.follow_registry().await?;
        self.check_host(info)?;
        self.add_node_to_spaces(&node)?;
        self.add_carry_space_without_address(info)?;
        self.sync_all().await
    }

    /// Returns whether `info` is a new address for a subscription that the account already has.
    fn would_share_subscription(&mut self, info: &HostInfo) -> Result<bool> {
        let registry = self.open_registry()?;
        Ok(find_host(&registry, &info.origin).is_none()
            && continued_host(&registry, info).is_some())
    }

    /// Registers the host and attaches a carry space to the subscription.
    async fn attach(&mut self, info: &HostInfo) -> Result<RegisteredHost> {
        let mut registry = self.open_registry()?;
        let mut host = register_host(&mut registry, info)?;
        let client = HostClient::new(&info.origin);
        let subscription = client.subscription(host.host, host.subscription_key());
        for _ in 0..=MAX_CLOSED_GENERATIONS {
            let now = UnixTime::now();
            let mut carry = self.open(&self.carry_entry(&host, &info.node())?)?;
            let id = carry.space().id();
            let key = carry.space().current_key().cloned();
            let key = key.ok_or(SpaceError::CurrentKeyMissing)?;
            let invite = account_spaces::create_invite(&mut carry, &key, now)?;
            save_carrier(&mut registry, &id, &host, now)?;
            let attached = subscription
                .attach(&self.folder.account().did(), &invite)
                .await;
            let attached = attached.map_err(|error| self.call_error(&host, error))?;
            if attached.status.is_carrying {
                host.update_receipt(&attached.receipt, &attached.status);
                save_host(&mut registry, &host, UnixTime::now())?;
                return Ok(host);
            }
            // Another device closed this generation, but its registry update has not arrived.
            remove_carrier(&mut registry, &id, UnixTime::now())?;
            host.generation += 1;
        }
        Err(MemberError::NotCarried)
    }

    /// Has a host store one space under the space's own subscription, independent of any account (08
    /// §19). The next sync uploads the space.
    ///
    /// # Errors
    /// [`MemberError::Call`] if the host refuses, for example until it is paid, or
    /// [`MemberError::KnownHost`].
    pub async fn subscribe_space(&mut self, space: ContentId, info: &HostInfo) -> Result<Status> {
        let mut entry = self.user_space(space)?;
        let node = info.node();
        self.check_address(&node, &self.folder.spaces()?)?;
        let keys = self.open(&entry)?.space().clone();
        let client = HostClient::new(&info.origin);
        let subscription = client.space_subscription(info.description.did, space);
        let mut status = subscription.status().await?.status;
        if !status.is_carrying {
            let submitted = subscription.put_pass(keys.constitution(), keys.current_key());
            status = submitted.await?.status;
        }
        // A description states the key of its own origin only, but can name any endpoint.
        let may_repin = origin_of(&node).as_ref() == Some(&info.origin);
        self.update_entry(&mut entry, |entry| {
            if may_repin {
                entry.add_or_repin_node(&node);
            } else {
                entry.add_node(&node);
            }
        })?;
        // List the host even if the account also subscribes there, since that may end.
        let nodes = (&[node][..], &entry.invited_nodes[..]);
        memberships::save(
            &mut self.open_registry()?,
            &keys,
            None,
            nodes,
            UnixTime::now(),
        )?;
        Ok(status)
    }

    /// Returns the hosts in the account registry.
    ///
    /// # Errors
    /// [`MemberError::Folder`] if the registry cannot be read.
    pub fn hosts(&mut self) -> Result<Vec<RegisteredHost>> {
        Ok(self
            .registry()?
            .as_ref()
            .map(list_hosts)
            .unwrap_or_default())
    }

    /// Returns the registered host at `url`.
    ///
    /// # Errors
    /// [`MemberError::InvalidHostUrl`] or [`MemberError::UnknownHost`].
    pub fn host(&mut self, url: &str) -> Result<RegisteredHost> {
        let origin = parse_origin(url)?;
        let host = self
            .registry()?
            .and_then(|registry| find_host(&registry, &origin));
        host.ok_or(MemberError::UnknownHost(origin))
    }

    /// Fetches a subscription's status and records it in the registry.
    ///
    /// # Errors
    /// [`MemberError::Call`].
    pub async fn host_status(&mut self, host: &RegisteredHost) -> Result<Status> {
        let client = HostClient::new(&host.url);
        let response = client
            .subscription(host.host, host.subscription_key())
            .status()
            .await;
        let response = response.map_err(|error| self.call_error(host, error))?;
        let mut host = host.clone();
        host.update_receipt(&response.receipt, &response.status);
        save_host(&mut self.open_registry()?, &host, UnixTime::now())?;
        Ok(response.status)
    }

    pub(super) fn call_error(&self, host: &RegisteredHost, source: CallError) -> MemberError {
        let subscriber = Some(Box::new(Subscriber {
            account: self.folder.account().did(),
            subscription: host.subscription_key().did(),
        }));
        MemberError::Call { subscriber, source }
    }
}

pub(super) fn parse_origin(url: &str) -> Result<String> {
    origin(url).map_err(|source| MemberError::InvalidHostUrl {
        url: url.to_owned(),
        source,
    })
}

/// Returns the record for an address that the account does not use yet. If the account uses or has
/// used the host's key at another address, the record continues that subscription.
fn continued_host(registry: &Replica, info: &HostInfo) -> Option<RegisteredHost> {
    let did = info.description.did;
    let others = list_hosts(registry).into_iter();
    let other = others
        .filter(|other| other.host == did)
        .max_by_key(|other| (other.is_carrying(), other.last_status().is_some()));
    match (other, former_seed(registry, &did)) {
        (Some(other), former) if other.last_status().is_some() || former.is_none() => {
            Some(RegisteredHost {
                url: info.origin.clone(),
                ..other
            })
        }
        (_, former) => former.map(|seed| new_host(registry, info, seed)),
    }
}

fn new_host(registry: &Replica, info: &HostInfo, seed: [u8; 32]) -> RegisteredHost {
    RegisteredHost {
        url: info.origin.clone(),
        host: info.description.did,
        generation: carry_generation(registry, &info.description.did),
        seed: Zeroizing::new(seed),
        since: UnixTime::now().to_string(),
        name: String::new(),
        peer: None,
        receipt: None,
    }
}

/// Saves the host in the registry, generating a subscription seed if the account never used it.
fn register_host(registry: &mut Replica, info: &HostInfo) -> Result<RegisteredHost> {
    let now = UnixTime::now();
    let known = find_host(registry, &info.origin).or_else(|| continued_host(registry, info));
    let mut host = match known {
        Some(host) => host,
        None => new_host(registry, info, random_bytes(&mut SystemRandomness)?),
    };
    info.check_key(&host)?;
    let name = info.description.name.chars();
    host.name = name.take(MAX_HOST_NAME_LENGTH).collect();
    host.peer = Some(info.peer.clone());
    save_host(registry, &host, now)?;
    Ok(host)
}
