//! [`World`], which applies steps to in-memory clients and records them in the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Result, bail, ensure};

use super::checks::{self, Transition};
use super::journal::{Journal, UserReduction, UserWrite};
use super::snapshot::{Content, NOTES, Snapshot, Versions, by_id};
use super::steps::{Action, Change, Device, Mode, RoleName, Step, User};
use crate::error::{FolderError, WriteError};
use crate::folder::entry::SpaceEntry;
use crate::json::{Object, Value};
use crate::network::hosting::links;
use crate::network::memory_host::pair::{Host, HostPair};
use crate::sync::sessions::PassAge;
use crate::{
    Client, ClientError, ConstitutionDraft, DEFAULT_LINK_LIFETIME, Did, Grant, Member, Role, Space,
    SpaceHandle, SyncOutcome, UnixTime, Version, Visibility,
};

/// A chain of repeats needs one round for each link. More rounds than this indicate a loop.
const MAX_ROUNDS: usize = 8;

pub(super) struct World {
    pub(super) space: Space,
    pub(super) journal: Journal,
    clients: BTreeMap<Device, Client>,
    /// A handle keeps a device's replica loaded. A device that is lost or lacks the space has none.
    handles: BTreeMap<Device, SpaceHandle>,
    lost: BTreeSet<Device>,
    /// The devices whose last sync succeeded with both hosts.
    admitted: BTreeSet<Device>,
    hosts: HostPair,
    /// The latest link, and the device that opened it.
    link: Option<(Device, String)>,
}

/// The result of a user's call.
enum Outcome {
    Refused,
    Done,
    Wrote(Box<Version>),
    Restored,
    Reduced(Vec<Version>),
}

impl World {
    /// Founds the space, and gives it to all devices except the guest's and the tablet. No device
    /// has synced.
    pub(super) fn new() -> Result<World> {
        let laptop = Client::in_memory()?;
        let phone = Client::in_memory_for(laptop.account().clone())?;
        let mut clients = BTreeMap::from([(Device::Laptop, laptop), (Device::Phone, phone)]);
        for device in [Device::BobPc, Device::CarolPc, Device::GuestPc] {
            clients.insert(device, Client::in_memory()?);
        }
        let tablet = Client::in_memory_for(clients[&Device::BobPc].account().clone())?;
        clients.insert(Device::BobTablet, tablet);

        let account = |device| clients[&device].account().did();
        let admin = ["/record", "/member/remove", "/role/unassign", "/key/change"];
        let constitution = ConstitutionDraft::new("Model", Visibility::Private)
            .founder(account(Device::Laptop))
            .role(Role::new("editor", [Grant::new("/record")]))
            .role(Role::new("admin", admin.map(Grant::new)))
            .role(Role::new("reader", []))
            .assign(account(Device::Laptop), "editor")
            .assign(account(Device::BobPc), "editor")
            .assign(account(Device::CarolPc), "editor")
            .assign(account(Device::CarolPc), "admin");
        let founded = clients[&Device::Laptop].found_with(&constitution)?;
        let space = founded.description()?;
        let hosts = HostPair::new(space.constitution());

        let mut handles = BTreeMap::new();
        for (device, client) in &clients {
            if !matches!(device, Device::GuestPc | Device::BobTablet) {
                let entry = SpaceEntry::new(space.clone(), hosts.nodes());
                client.manual().add_space(entry)?;
                handles.insert(*device, client.space(space.id())?);
            }
        }

        Ok(World {
            space,
            journal: Journal::default(),
            clients,
            handles,
            lost: BTreeSet::new(),
            admitted: BTreeSet::new(),
            hosts,
            link: None,
        })
    }

    /// Applies and checks a step. Returns `false` if the step does not apply, and has changed
    /// nothing.
    pub(super) async fn apply(&mut self, step: Step) -> Result<bool> {
        let outage = match step {
            Step::On(device, action) => return Box::pin(self.act(device, action)).await,
            Step::ExpireLinks => return self.expire_links(),
            Step::Lose(device) => {
                self.lost.insert(device);
                return Ok(self.handles.remove(&device).is_some());
            }
            Step::Outage(host) => Some(host),
            Step::EndOutage => None,
        };
        let is_change = self.hosts.outage() != outage;
        self.hosts.set_outage(outage);
        Ok(is_change)
    }

    /// Ends the outage, and syncs each remaining device until it has had a sync that changed no
    /// host.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.hosts.set_outage(None);
        let mut sizes_at_last_sync = BTreeMap::new();
        for _ in 0..MAX_ROUNDS {
            let mut is_quiet = true;
            for device in Device::ALL {
                let sizes = [Host::First, Host::Second].map(|host| self.hosts.versions(host).len());
                if self.handles.contains_key(&device)
                    && sizes_at_last_sync.insert(device, sizes) != Some(sizes)
                {
                    is_quiet = false;
                    self.apply(Step::On(device, Action::Sync)).await?;
                }
            }
            if is_quiet {
                return Ok(());
            }
        }
        bail!("the devices still write after {MAX_ROUNDS} rounds of syncs")
    }

    /// Returns the copy of each remaining device.
    pub(super) fn snapshots(&self) -> Result<BTreeMap<Device, Snapshot>> {
        let handles = self.handles.iter();
        handles
            .map(|(device, space)| Ok((*device, Snapshot::of(space)?)))
            .collect()
    }

    /// Returns whether the hosts serve the device, its account is a member, and it has the current
    /// key. A member stays without that key if no account that has the key may share it (03 §9.4).
    pub(super) fn is_active(&self, device: Device) -> bool {
        let space = self.handles[&device].description().unwrap();
        space.current_key().is_some()
            && self.admitted.contains(&device)
            && self.member(device, device.user()).is_some()
    }

    pub(super) fn account(&self, user: User) -> Did {
        let mut clients = self.clients.iter();
        let (_, client) = clients.find(|(device, _)| device.user() == user).unwrap();
        client.account().did()
    }

    pub(super) fn device_key(&self, device: Device) -> Did {
        self.clients[&device].folder().device().did()
    }

    /// Returns a user's entry in the device's list of members.
    fn member(&self, device: Device, user: User) -> Option<Member> {
        let members = self.handles.get(&device)?.members().list().unwrap();
        members
            .into_iter()
            .find(|member| member.account == self.account(user))
    }

    /// Returns whether a device believes that a user may write, even without the role `except`.
    pub(super) fn may_write(&self, device: Device, user: User, except: Option<RoleName>) -> bool {
        self.member(device, user).is_some_and(|member| {
            let has_role = |role: RoleName| {
                Some(role) != except && member.roles.iter().any(|name| name == role.as_str())
            };
            member.is_founder || has_role(RoleName::Editor) || has_role(RoleName::Admin)
        })
    }

    fn snapshot(&self, device: Device) -> Result<Snapshot> {
        let space = self.handles.get(&device);
        space.map_or_else(|| Ok(Snapshot::default()), Snapshot::of)
    }

    async fn act(&mut self, device: Device, action: Action) -> Result<bool> {
        if self.lost.contains(&device)
            || (!matches!(action, Action::Join | Action::Recover)
                && !self.handles.contains_key(&device))
        {
            return Ok(false);
        }

        let before = self.snapshot(device)?;
        let hosted = [Host::First, Host::Second].map(|host| by_id(self.hosts.versions(host)));
        let revoked_key = match action {
            Action::Reduce(Change::Revoke(target), _) => Some(self.device_key(target)),
            _ => None,
        };
        let takes_last_known_role = match action {
            Action::Reduce(Change::Unassign(user, role), Mode::SkipSync) => {
                !self.may_write(device, user, Some(role))
            }
            _ => false,
        };

        let outcome = match Box::pin(self.call(device, action)).await {
            Ok(outcome) => outcome,
            Err(error) => {
                let is_forced = matches!(action, Action::Reduce(_, mode) if mode.options().force);
                let is_obstructed = matches!(error, ClientError::Obstructed(_));
                ensure!(!(is_forced && is_obstructed), "force failed: {error}");
                ensure!(is_expected(action, &error), "unexpected error: {error:?}");
                // A local write that fails changes nothing. The other calls may have synced.
                match action {
                    Action::Reduce(..) | Action::OpenLink | Action::Join => Outcome::Done,
                    _ => Outcome::Refused,
                }
            }
        };

        self.update_handle(device);
        let after = self.snapshot(device)?;
        let mut signed = self.newly_signed(device, &before, &after)?;

        match (outcome, action) {
            (Outcome::Refused, _) => return Ok(false),
            (Outcome::Wrote(version), _) => self.record_write(device, &version, &before, false),
            (Outcome::Restored, _) => {
                for version in signed
                    .values()
                    .filter(|version| version.collection() == NOTES)
                {
                    self.record_write(device, version, &before, true);
                }
            }
            (Outcome::Reduced(written), Action::Reduce(change, mode)) => {
                let user = match change {
                    Change::Remove(user) | Change::Unassign(user, _) => Some(user),
                    Change::StepDown | Change::Leave => Some(device.user()),
                    Change::Revoke(_) | Change::CloseInvite => None,
                };
                let confirmed: BTreeSet<_> =
                    hosted.iter().flat_map(Versions::keys).copied().collect();
                let mut known: BTreeSet<_> = after.versions.keys().copied().collect();
                if change == Change::Leave {
                    // The device's copy is gone, so this is an upper bound.
                    known.extend(before.versions.keys().chain(&confirmed));
                }

                let mut changes = written.iter();
                if let Some(version) = changes.rfind(|version| checks::can_withdraw(version)) {
                    // A repeat can write only the closing of an invite.
                    let (change, user) = match version.collection() {
                        "sys.invite" => (Change::CloseInvite, None),
                        _ => (change, user),
                    };
                    self.journal.reductions.push(UserReduction {
                        id: version.id(),
                        change,
                        mode,
                        user,
                        revoked_key,
                        ends_write_access: user
                            .is_some_and(|user| !self.may_write(device, user, None)),
                        takes_last_known_role,
                        confirmed,
                        known,
                    });
                }
                signed.extend(by_id(written.into_iter().map(Arc::new)));
            }
            _ => {}
        }

        for (edit, _) in &after.lost_edits {
            let known = self.journal.known_at_loss.entry((device, edit.id));
            known.or_insert_with(|| after.versions.keys().copied().collect());
        }

        let transition = Transition {
            device,
            action,
            before,
            after,
            hosted,
            outage: self.hosts.outage(),
            signed,
        };
        checks::check_step(self, &transition)?;
        Ok(true)
    }

    async fn call(&mut self, device: Device, action: Action) -> Result<Outcome, ClientError> {
        let link = self.link.as_ref().map(|(_, text)| text.as_str());
        let text = format!("{device:?} {}", self.journal.writes.len());
        let body = Value::from(Object::from([("text", text)]));
        let key = |index: usize| self.journal.keys.get(index).map_or("none", String::as_str);
        let space = || &self.handles[&device];

        match action {
            Action::Create => Ok(Outcome::Wrote(space().create(NOTES, body)?.into())),
            // A user can change only a record that the app lists.
            Action::Edit(index) | Action::Delete(index)
                if space().record(key(index))?.is_none() =>
            {
                Ok(Outcome::Refused)
            }
            Action::Edit(index) => Ok(Outcome::Wrote(space().edit(key(index), body)?.into())),
            Action::Delete(index) => Ok(Outcome::Wrote(space().delete(key(index))?.into())),
            Action::Assign(user, role) => {
                let members = space().members();
                members.assign(&self.account(user), role.as_str())?;
                Ok(Outcome::Done)
            }
            Action::Sync => {
                let outcomes = self
                    .sync(device)
                    .await
                    .or_else(ClientError::into_outcomes)?;
                self.admitted.remove(&device);
                if outcomes.iter().all(|outcome| outcome.result.is_ok()) {
                    self.admitted.insert(device);
                }
                Ok(Outcome::Done)
            }
            Action::Recover => {
                let original = self.clients[&Device::BobPc].space(self.space.id())?;
                if self.handles.contains_key(&device) {
                    return Ok(Outcome::Refused);
                }
                let entry = SpaceEntry::new(original.description()?, self.hosts.nodes());
                self.clients[&device].manual().add_space(entry)?;
                self.update_handle(device);
                Box::pin(self.call(device, Action::Sync)).await
            }
            Action::Restore(_) | Action::RestoreAll => {
                let mut keys = BTreeSet::new();
                for edit in space().lost_edits()?.into_iter().rev() {
                    let is_selected = match action {
                        Action::Restore(index) => edit.key() == key(index),
                        _ => edit.risk().is_none() && edit.record().collection == NOTES,
                    };
                    if is_selected && keys.insert(edit.key().to_owned()) {
                        match edit.restore() {
                            Err(error) if !is_expected(action, &error) => return Err(error),
                            _ => {}
                        }
                    }
                }
                Ok(Outcome::Restored)
            }
            Action::OpenLink => {
                let role = Some(RoleName::Editor.as_str());
                let members = space().members();
                let link = members.invite_link(role, DEFAULT_LINK_LIFETIME).await?;
                self.link = Some((device, link.text));
                Ok(Outcome::Done)
            }
            Action::Join | Action::Reduce(Change::CloseInvite, _) if link.is_none() => {
                Ok(Outcome::Refused)
            }
            Action::Join => {
                self.clients[&device].join(link.unwrap()).await?;
                Ok(Outcome::Done)
            }
            Action::Reduce(Change::Leave, mode)
                if !matches!(mode, Mode::Unforced | Mode::Forced) =>
            {
                Ok(Outcome::Refused)
            }
            Action::Reduce(change, mode) => {
                let members = space().members();
                let options = mode.options();
                let reduced = match change {
                    Change::Remove(user) => members.remove(&self.account(user), options).await?,
                    Change::Unassign(user, role) => {
                        let account = self.account(user);
                        members.unassign(&account, role.as_str(), options).await?
                    }
                    Change::StepDown => members.step_down(options).await?,
                    Change::Revoke(target) => {
                        let key = self.device_key(target);
                        members.revoke_key(&key, options).await?
                    }
                    Change::CloseInvite => members.close_invite(link.unwrap(), options).await?.1,
                    Change::Leave => space().leave(options.force).await?,
                };
                Ok(Outcome::Reduced(reduced.written))
            }
        }
    }

    /// Syncing the registry takes almost half of the time. It has an effect only on an account with
    /// several devices, and only after a link or a reduction.
    async fn sync(&self, device: Device) -> Result<Vec<SyncOutcome>, ClientError> {
        let has_news = self.link.is_some() || !self.journal.reductions.is_empty();
        if device.user() == User::Alice && has_news {
            return self.handles[&device].sync().await;
        }
        Box::pin(
            self.clients[&device]
                .parts()
                .syncer
                .sync_user_spaces(PassAge::Established),
        )
        .await
    }

    /// Follows a join or a departure.
    fn update_handle(&mut self, device: Device) {
        let client = &self.clients[&device];
        let id = self.space.id();
        if client.folder().has_space(id) {
            let open = || client.space(id).unwrap();
            self.handles.entry(device).or_insert_with(open);
            return;
        }
        self.handles.remove(&device);
        for write in &mut self.journal.writes {
            write.has_left |= write.device == device;
        }
    }

    /// Returns the versions that the device has signed between two snapshots.
    fn newly_signed(
        &self,
        device: Device,
        before: &Snapshot,
        after: &Snapshot,
    ) -> Result<Versions> {
        let mut signed = after.versions.clone();
        signed.retain(|id, _| !before.versions.contains_key(id));
        if let Some(space) = self.handles.get(&device) {
            space.inspect(|replica| signed.retain(|id, _| replica.store().is_own(id)))?;
        }
        Ok(signed)
    }

    /// Decrypts a version with a device's keys.
    pub(super) fn open(&self, device: Device, version: &Version) -> Result<Content> {
        let space = self.handles[&device].description()?;
        Ok(Content::of(&space.open(version)))
    }

    fn record_write(
        &mut self,
        device: Device,
        version: &Version,
        before: &Snapshot,
        is_restore: bool,
    ) {
        let key = version.key().to_owned();
        if version.seq() == 0 {
            self.journal.keys.push(key.clone());
        }
        self.journal.writes.push(UserWrite {
            id: version.id(),
            device,
            device_key: self.device_key(device),
            content: self.open(device, version).unwrap(),
            replaced: before.shown(&key),
            key,
            known: before.versions.keys().copied().collect(),
            has_left: false,
            is_restore,
        });
    }

    fn expire_links(&self) -> Result<bool> {
        let Some((device, _)) = &self.link else {
            return Ok(false);
        };
        let registry = self.clients[device].parts().spaces.open_registry()?;
        let now = UnixTime::now();
        let mut open = registry.read(|registry| links::list(registry, self.space.id()))?;
        open.retain(|link| link.until > Some(now.milliseconds()));
        for link in &mut open {
            link.until = Some(now.milliseconds());
            registry.write(|registry| link.save(registry, now))?;
        }
        Ok(!open.is_empty())
    }
}

/// Returns whether `error` is a refusal, as opposed to a failure of the client.
fn is_expected(action: Action, error: &ClientError) -> bool {
    match error {
        ClientError::Database(_) | ClientError::Write(WriteError::Database(_)) => false,
        // The call's sync has shown that the account's other device has left.
        ClientError::Folder(error) => matches!(error, FolderError::NoSpace(_)),
        _ => action != Action::Sync,
    }
}
