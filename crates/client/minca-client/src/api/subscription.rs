//! Subscribes to hosts, and recovers an account from one (08 §4).
//!
//! Each step checks the saved state first and saves its result before the next one starts, so a
//! call can resume after an interruption. A subscription's seed is saved before it is first used.

use clock::UnixTime;
use minca_hosting::description::MAX_HOST_NAME_LENGTH;
use minca_hosting::device::{ParsedDescription, peer_address};
use minca_hosting::status::Status;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::url::NodeUrl;
use zeroize::Zeroizing;

use super::client::Client;
use crate::account::{origin_of, origin_of_either, parse_origin};
use crate::api::components::Components;
use crate::folder::FolderError;
use crate::folder::entry::pinned_url;
use crate::model::identity::Account;
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use crate::model::space::SpaceError;
use crate::network::connection::{Connection, Options};
use crate::network::hosting::api::{CallError, HostClient};
use crate::network::hosting::registry::{
    RegisteredHost, carry_generation, find_host, former_seed, list_hosts, remove_carrier,
    save_carrier, save_host,
};
use crate::network::hosting::{account_spaces, memberships};
use crate::replica::Replica;
use crate::reports::{ClientError, Result, SyncOutcome, parse_node_url};
use crate::sync::sessions::{
    DEFAULT_TIMEOUT, PassAge, RestoreWait, explain_refusal, restore_state,
};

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
    /// [`ClientError::InvalidHostUrl`], [`ClientError::Call`] or [`ClientError::NoSyncEndpoint`].
    pub async fn fetch(url: &str) -> Result<HostInfo> {
        let origin = parse_origin(url)?;
        let description = HostClient::new(&origin).describe().await?;
        let peer = description.peer.as_deref();
        let peer = peer.and_then(|peer| peer_address(&origin, peer));
        Ok(HostInfo {
            peer: peer.ok_or(ClientError::NoSyncEndpoint)?,
            origin,
            description,
        })
    }

    /// Returns the pinned URL of the host's sync endpoint.
    pub fn node(&self) -> String {
        pinned_url(&self.peer, self.description.did)
    }

    /// Checks that the host stores an account's registry, without touching the disk. Waits for up
    /// to 60 s while the host is restoring it.
    ///
    /// # Errors
    /// [`ClientError::AccountNotFound`], [`ClientError::AwaitingRestore`],
    /// [`ClientError::Offline`] or [`ClientError::Connect`].
    pub async fn check_account(&self, account: &Account) -> Result<()> {
        let registry = account_spaces::registry(account)?;
        let node = self.node();
        let connect = || async {
            let mut replica = Replica::in_memory(&registry, account)?;
            let url = parse_node_url(&node)?;
            match Box::pin(Connection::open(&url, &mut replica, Options::default())).await {
                Ok(connection) => connection.close(&mut replica).await,
                Err(error) => return Err(explain_refusal(&node, registry.id(), error).await),
            }
            Ok(())
        };
        let is_denied = |error: &ClientError| matches!(error, ClientError::Connect(cause) if cause.is_admission_denied());

        let mut result = RestoreWait::start(DEFAULT_TIMEOUT).run(connect).await;
        // The registry may have been restored between the denial and its explanation.
        if result.as_ref().is_err_and(is_denied)
            && restore_state(&node, registry.id()).await.is_host_restoring
        {
            result = Box::pin(connect()).await;
        }
        match result {
            Err(error) if is_denied(&error) => {
                Err(ClientError::AccountNotFound(self.origin.clone()))
            }
            result => result,
        }
    }

    /// Checks that the address can answer with the key that its description claims. The host must
    /// sign the status of a random subscription, so a recorded answer does not pass.
    pub(super) async fn prove_key(&self) -> Result<()> {
        let seed: [u8; 32] = random_bytes(&mut SystemRandomness)?;
        let client = HostClient::new(&self.origin);
        let subscription = client.subscription(self.description.did, identity_key(&seed));
        match subscription.status().await {
            Ok(_) => Ok(()),
            Err(CallError::InvalidStatus(_)) => Err(ClientError::UnprovenKey(self.origin.clone())),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that the host still has its registered key (08 §2.3).
    ///
    /// # Errors
    /// [`ClientError::HostKeyChanged`].
    pub fn check_key(&self, registered: &RegisteredHost) -> Result<()> {
        if registered.host == self.description.did {
            Ok(())
        } else {
            Err(ClientError::HostKeyChanged(registered.url.clone()))
        }
    }
}

/// The account's subscriptions to hosts, from [`Client::hosts`](crate::Client::hosts).
#[derive(Clone, Copy, Debug)]
pub struct Hosts<'a> {
    pub(super) parts: &'a Components,
}

impl Client {
    /// Returns the calls that subscribe to hosts, leave them, and recover the account from one.
    pub fn hosts(&self) -> Hosts<'_> {
        Hosts {
            parts: self.parts(),
        }
    }
}

impl Hosts<'_> {
    /// Returns the hosts in the account registry, with one record for each address.
    ///
    /// # Errors
    /// [`ClientError::Folder`] if the registry cannot be read.
    pub fn list(self) -> Result<Vec<RegisteredHost>> {
        self.parts.addresses.hosts()
    }

    /// Returns one record for each subscription that carries the account's spaces, by its last
    /// known status.
    ///
    /// # Errors
    /// [`ClientError::Folder`] if the registry cannot be read.
    pub fn active(self) -> Result<Vec<RegisteredHost>> {
        self.parts.addresses.active_hosts()
    }

    /// Returns the registered host at `url`.
    ///
    /// # Errors
    /// [`ClientError::InvalidHostUrl`] or [`ClientError::UnknownHost`].
    pub fn get(self, url: &str) -> Result<RegisteredHost> {
        self.parts.addresses.host(url)
    }

    /// Fetches a subscription's status and records it in the registry.
    ///
    /// # Errors
    /// [`ClientError::Call`], or [`ClientError::UnknownHost`] if the account has left the host.
    pub async fn status(self, host: &RegisteredHost) -> Result<Status> {
        let _lock = self.parts.account.lock().await;
        self.parts.account.host_status(&self.get(&host.url)?).await
    }

    /// If the subscription at `node` has files that wait for room and is not slowed, returns the
    /// size in bytes above which no file fits. Returns `None` otherwise, also if the host does not
    /// answer.
    pub async fn remaining_room(self, node: Did) -> Option<u64> {
        self.parts.transfers.warnings().remaining_room(node).await
    }

    /// Declares that the host at `old` has moved to `new`, and syncs every space through the new
    /// address. Each is a host's URL or a node URL, and `old` need not answer.
    ///
    /// Call this only on the user's word, and take `new` only from the host's operator: a stranger
    /// who forwards requests to the host passes every check, and can then discard writes.
    ///
    /// A subscription continues at both addresses. The account's other devices follow once it
    /// [leaves](Hosts::unsubscribe) the old one.
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`], [`ClientError::DifferentHost`] or
    /// [`ClientError::UnprovenKey`], which change nothing, or an error of
    /// [`subscribe`](Hosts::subscribe).
    pub async fn move_host(self, old: &str, new: &str) -> Result<Vec<SyncOutcome>> {
        self.check_may_subscribe()?;
        let old = origin_of_either(old)?;
        let new_origin = origin_of_either(new)?;

        let lock = self.parts.account.lock().await;
        let keys = self.parts.addresses.keys_at(&old)?;
        let Some(first_key) = keys.first() else {
            if self.parts.addresses.keys_at(&new_origin)?.is_empty() {
                return Err(ClientError::UnknownHost(old));
            }
            // An earlier call has replaced the address, and its sync may have failed.
            drop(lock);
            return self.parts.syncer.sync_all().await;
        };

        let check_key = |key: Did| {
            if keys.contains(&key) {
                return Ok(());
            }
            let old = old.clone();
            let new = new_origin.clone();
            Err(ClientError::DifferentHost { old, new })
        };

        // A host without subscriptions has no description, so a node URL must do for it.
        if let Ok(url) = NodeUrl::parse_user_input(new) {
            let key = url.pin().unwrap_or(*first_key);
            check_key(key)?;
            if !self.parts.addresses.has_record_for(key)? {
                self.parts
                    .addresses
                    .replace_address(&pinned_url(&url, key))?;
                drop(lock);
                return self.parts.syncer.sync_all().await;
            }
        }

        let info = HostInfo::fetch(&new_origin).await?;
        check_key(info.description.did)?;
        Box::pin(info.prove_key()).await?;

        let node = info.node();
        self.parts.addresses.replace_address(&node)?;
        // Another device may have subscribed to the host, or left it.
        self.parts.account.fetch_registry(&node).await?;

        if !self.parts.addresses.has_record_for(info.description.did)? {
            drop(lock);
            return self.parts.syncer.sync_all().await;
        }

        Box::pin(self.start_subscription(&info)).await?;
        // The registry may have added spaces that list the old address.
        self.parts.addresses.replace_address(&node)?;
        Box::pin(self.parts.account.close_unused_carry_spaces()).await?;
        drop(lock);

        self.parts.syncer.sync_user_spaces(PassAge::New).await
    }

    /// Subscribes to a host, or resumes the account's subscription, and syncs every space.
    ///
    /// # Errors
    /// [`ClientError::Call`] if the host refuses, for example until it is paid,
    /// [`ClientError::KnownHost`], [`ClientError::UnprovenKey`], or a sync error. After
    /// [`ClientError::SyncFailed`], the subscription exists, and the call can be repeated.
    pub async fn subscribe(self, info: &HostInfo) -> Result<Vec<SyncOutcome>> {
        let lock = self.parts.account.lock().await;
        self.check_host(info)?;
        // Another device may already have subscribed there, or at another address with that key.
        let is_fetched = self.parts.account.fetch_registry(&info.node()).await?;
        self.check_address(info)?;
        // A completed handshake proves the host's key, but anyone can deny admission.
        if !is_fetched && self.would_share_subscription(info)? {
            Box::pin(info.prove_key()).await?;
        }
        Box::pin(self.start_subscription(info)).await?;
        Box::pin(self.parts.account.close_unused_carry_spaces()).await?;
        drop(lock);
        self.parts.syncer.sync_user_spaces(PassAge::New).await
    }

    /// Fails for an in-memory client, which would record the simulated host's address in a real
    /// subscription.
    fn check_may_subscribe(self) -> Result<()> {
        if self.parts.spaces.folder().is_in_memory() {
            return Err(FolderError::InMemory.into());
        }
        Ok(())
    }

    /// Fails if the key of `info` is known at another address.
    fn check_address(self, info: &HostInfo) -> Result<()> {
        let spaces = self.parts.spaces.folder().spaces()?;
        self.parts.addresses.check_address(&info.node(), &spaces)
    }

    /// Fails if the origin of `info` is known with another key, or its key with another address.
    fn check_host(self, info: &HostInfo) -> Result<()> {
        self.check_may_subscribe()?;
        match self.parts.addresses.host(&info.origin) {
            Err(ClientError::UnknownHost(_)) => {}
            known => info.check_key(&known?)?,
        }
        self.check_address(info)
    }

    /// Attaches the carry space, uploads the passes, and adds the host to every space.
    pub(super) async fn start_subscription(self, info: &HostInfo) -> Result<()> {
        let host = Box::pin(self.attach(info)).await?;
        Box::pin(self.parts.account.update_host(&host, PassAge::New)).await?;
        // The handshakes have shown that this address has the key, whichever key it had earlier.
        let node = self.parts.addresses.endpoint(&host)?;
        self.parts
            .spaces
            .edit_entries(|entry| entry.add_or_repin_node(&node))
    }

    /// Downloads the account's registry from a host that it subscribes to, and then every space
    /// that the registry lists. Files must be [downloaded](crate::SpaceHandle::download_file)
    /// separately.
    ///
    /// A mistyped code is another account, which only the host can detect. Use a new directory,
    /// because [`open_or_create`](crate::Client::open_or_create) cannot open one with two accounts.
    ///
    /// ```no_run
    /// use std::error::Error;
    /// use std::path::Path;
    ///
    /// use minca_client::{Account, DataFolder, HostInfo, Client};
    ///
    /// async fn restore(directory: &Path, code: &str, host: &HostInfo) -> Result<Client, Box<dyn Error>> {
    ///     let account = Account::from_recovery_code(code)?;
    ///     host.check_account(&account).await?;
    ///     // This fails if the directory exists, and so may have another account.
    ///     std::fs::create_dir(directory)?;
    ///     // Later starts open this layout with `Client::open_or_create(directory, None)`.
    ///     let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
    ///     let client = Client::new(data.create("Me", account, None)?);
    ///     client.hosts().recover(host).await?;
    ///     Ok(client)
    /// }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::AccountNotFound`] or a sync error. After [`ClientError::KnownHost`], which
    /// means that the registry lists the host at another address, [`move_host`](Hosts::move_host)
    /// completes the recovery. After [`ClientError::SyncFailed`], the device keeps what it has
    /// downloaded, and the call can be repeated.
    pub async fn recover(self, info: &HostInfo) -> Result<Vec<SyncOutcome>> {
        let lock = self.parts.account.lock().await;
        let node = info.node();
        self.check_host(info)?;
        if !self.parts.account.fetch_registry(&node).await? {
            return Err(ClientError::AccountNotFound(info.origin.clone()));
        }
        // Do not rely on the sync for these: it skips a host whose last known status is outdated.
        self.parts.account.follow_registry().await?;
        self.check_host(info)?;
        self.parts.addresses.add_node_to_spaces(&node)?;
        self.parts.addresses.add_carry_space_without_address(
            info.description.did,
            &info.origin,
            &node,
        )?;
        drop(lock);
        self.parts.syncer.sync_all().await
    }

    /// Returns whether `info` is a new address for a subscription that the account already has.
    fn would_share_subscription(self, info: &HostInfo) -> Result<bool> {
        self.parts.spaces.open_registry()?.read(|registry| {
            find_host(registry, &info.origin).is_none() && continued_host(registry, info).is_some()
        })
    }

    /// Registers the host and attaches a carry space to the subscription.
    async fn attach(self, info: &HostInfo) -> Result<RegisteredHost> {
        let registry = self.parts.spaces.open_registry()?;
        let mut host = registry.write(|registry| register_host(registry, info))?;
        let subscription = host.client();

        for _ in 0..=MAX_CLOSED_GENERATIONS {
            let now = UnixTime::now();
            let carry = self
                .parts
                .spaces
                .open(&self.parts.spaces.carry_entry(&host, &info.node())?)?;
            let id = carry.id();
            let key = carry.read(|carry| carry.space().current_key().cloned())?;
            let key = key.ok_or(SpaceError::CurrentKeyMissing)?;
            let invite = carry.write(|carry| account_spaces::create_invite(carry, &key, now))?;

            registry.write(|registry| save_carrier(registry, &id, &host, now))?;
            let attached = subscription
                .attach(&self.parts.spaces.folder().account().did(), &invite)
                .await;
            let attached = attached.map_err(|error| self.parts.account.call_error(&host, error))?;

            if attached.status.is_carrying {
                host.update_receipt(&attached.receipt, &attached.status);
                registry.write(|registry| save_host(registry, &host, UnixTime::now()))?;
                return Ok(host);
            }

            // Another device closed this generation, but its registry update has not arrived.
            registry.write(|registry| remove_carrier(registry, &id, UnixTime::now()))?;
            host.generation += 1;
        }

        Err(ClientError::NotCarried)
    }

    /// Has a host store one space under the space's own subscription, independent of any account
    /// (08 §19). The next sync uploads the space.
    ///
    /// # Errors
    /// [`ClientError::Call`] if the host refuses, for example until it is paid, or
    /// [`ClientError::KnownHost`].
    pub async fn subscribe_space(self, space: ContentId, info: &HostInfo) -> Result<Status> {
        self.check_may_subscribe()?;
        let entry = self.parts.spaces.user_space(space)?;
        let node = info.node();
        self.check_address(info)?;

        let keys = self
            .parts
            .spaces
            .open(&entry)?
            .read(|replica| replica.space().clone())?;
        let client = HostClient::new(&info.origin);
        let subscription = client.space_subscription(info.description.did, space);
        let mut status = subscription.status().await?.status;
        if !status.is_carrying {
            let submitted = subscription.put_pass(keys.constitution(), keys.current_key());
            status = submitted.await?.status;
        }

        // A description states the key of its own origin only, but can name any endpoint.
        let may_repin = origin_of(&node).as_ref() == Some(&info.origin);
        let added = std::slice::from_ref(&node);
        self.parts.spaces.allow_addresses(space, added)?;
        self.parts.spaces.update_entry(space, |entry| {
            if may_repin {
                entry.add_or_repin_node(&node);
            } else {
                entry.add_node(&node);
            }
        })?;

        // List the host even if the account also subscribes there, since that may end.
        let nodes = (&[node][..], &entry.invited_nodes[..]);
        self.parts
            .spaces
            .open_registry()?
            .write(|registry| memberships::save(registry, &keys, None, nodes, UnixTime::now()))?;
        Ok(status)
    }

    /// Returns the fewest bytes that any of the account's subscriptions has left of its quota. The
    /// result is negative if the quota is exceeded, and `None` if no host states a quota. Hosts
    /// measure usage about once a minute.
    ///
    /// # Errors
    /// [`ClientError`] if the account's registry cannot be read.
    pub async fn unused_quota(self) -> Result<Option<i128>> {
        let mut unused = Vec::new();
        for host in self.parts.addresses.active_hosts()? {
            if let Ok(response) = host.client().status().await
                && let Some((quota, used)) = response.status.quota.zip(response.status.bytes)
            {
                unused.push(i128::from(quota) - i128::from(used));
            }
        }
        Ok(unused.into_iter().min())
    }

    /// Returns whether any of the account's hosts states that it refuses writes or files at its
    /// storage ceiling.
    ///
    /// # Errors
    /// [`ClientError`] if the account's registry cannot be read.
    pub async fn is_at_ceiling(self) -> Result<bool> {
        for host in self.parts.addresses.active_hosts()? {
            if let Ok(response) = host.client().status().await
                && let Some(storage) = response.status.allowances.and_then(|limits| limits.storage)
                && (storage.is_full || storage.waiting_files > 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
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
