//! Carries a private space's roles and read access over to its successor (03 §2.7).
//!
//! A host stops serving a space that nobody pays for, so members must be able to find the successor
//! without reading the old space. The successor's constitution and first key are therefore derived
//! from those of the old space. Former members can derive them too, so the founder at once changes
//! the key to one that is derived from the old space's *current* key. A member who missed a change
//! of that key is admitted on the first key, and finds the new key in a *welcome* record, sealed to
//! its member key of the old space.

use std::collections::BTreeMap;

use clock::UnixTime;
use minca_access::history::State;
use minca_access::{KeyBox, seal_box};
use minca_record::agreement::{AgreementKey, AgreementPublicKey};
use minca_record::content_id::ContentId;
use minca_record::derive::{self, SpaceKey, hkdf};
use minca_record::did::Did;
use minca_record::json::{Text, Value};
use minca_record::time::parse_date_time;
use minca_record::version::Version;

use super::reduction::{Keep, Reduction};
use super::{Replica, Role, Write, WriteError, access};
use crate::model::identity::randomness::random_bytes;
use crate::model::space::{Space, SpaceError};
use crate::replica::protocol::gatekeeper::{author_account, parse_did};

const WELCOMES: &str = "holdfast.welcome";

/// A founder's record that gives one member the successor's key.
struct Welcome {
    /// The earlier space in which the member published `member_key`.
    space: ContentId,
    member_key: AgreementPublicKey,
    /// The record's body, which also has the fields of a key box.
    body: Value,
}

/// Returns the successor's counterpart of one of a space's keys. The result does not reveal `key`.
pub(crate) fn successor_key(key: &SpaceKey) -> SpaceKey {
    SpaceKey::new(hkdf(key.bytes(), "holdfast/successor/key/v1"))
}

/// Returns the successor of a private space, with only its first key. Every device derives the same
/// space.
///
/// # Errors
/// [`SpaceError::Key`] if this device lacks the first key of `space`.
pub(crate) fn successor_of(space: &Space) -> Result<Space, SpaceError> {
    let key = successor_key(space.first_key().ok_or(SpaceError::Key)?);
    let nonce = hkdf(key.bytes(), "holdfast/successor/nonce/v1");
    let mut constitution = space.constitution().object().clone();
    constitution.remove("id");
    constitution.insert("succeeds", space.id().to_string());
    let created_at = constitution.str_member("createdAt");
    let created_at = created_at.and_then(parse_date_time).unwrap_or_default();
    let created_at = UnixTime::from_milliseconds(u64::try_from(created_at).unwrap_or_default());
    Space::found_deterministic(constitution, Some(key), created_at, nonce)
}

/// Returns whether the constitution of `space` lists the author of a verified version as a founder.
pub(crate) fn is_by_founder(version: &Version, space: &Space) -> bool {
    let founders = space.constitution().founders();
    author_account(version).is_some_and(|author| founders.contains(&Text::from(author.to_string())))
}

impl Replica {
    /// Borrows the replica as [`Inheritance`].
    pub fn inheritance(&mut self) -> Inheritance<'_> {
        Inheritance { replica: self }
    }

    /// Returns whether `account` is a founder that has not stepped down.
    pub fn is_founder(&self, account: &Did) -> bool {
        let founders = &self.gatekeeper().state().founders;
        founders.contains(&Text::from(account.to_string()))
    }

    /// Returns whether a founder has named the successor that
    /// [`found_successor`](crate::api::Succession::found_successor) creates.
    pub fn has_named_successor(&self) -> bool {
        !self.gatekeeper().state().successors.is_empty()
            && successor_of(self.space())
                .is_ok_and(|successor| self.is_succeeded_by(successor.constitution()))
    }

    /// Returns whether this account has revoked `key` in this space.
    pub fn is_revoked(&self, key: &Did) -> bool {
        let account = self.device.account().did();
        let revocations = self.gatekeeper().history().revoked(key, &account);
        !revocations.is_empty()
    }

    /// Returns whether the access history has a key with this id and this read key.
    pub(crate) fn lists_key(&self, id: &str, read_key: &Did) -> bool {
        let read_key = Text::from(read_key.to_string());
        let keys = self.gatekeeper().history().current().keys;
        keys.iter()
            .any(|key| key.key_id == id && key.read_key == read_key)
    }
}

/// Names a space's successor, and gives a successor the access of the old space.
#[derive(Debug)]
pub struct Inheritance<'a> {
    replica: &'a mut Replica,
}

impl Inheritance<'_> {
    /// Names the successor that [`found_successor`](crate::api::Succession::found_successor)
    /// creates, unless it is already named.
    ///
    /// # Errors
    /// [`WriteError`] if the account is not a founder, or the version cannot be stored.
    pub fn name_successor(&mut self, now: UnixTime) -> Result<(), WriteError> {
        if !self.replica.has_named_successor() {
            self.replica.write(
                access::succeed(successor_of(self.replica.space())?.id()),
                now,
            )?;
        }
        Ok(())
    }

    /// Gives this space the roles, members and readers of its predecessor `old`. Writes only what
    /// is missing.
    pub(crate) fn inherit_access(
        &mut self,
        old: &Replica,
        now: UnixTime,
    ) -> Result<(), WriteError> {
        let old_key = old.space().current_key();
        let key = successor_key(old_key.ok_or(SpaceError::CurrentKeyMissing)?);
        if old.key_exposure().is_key_exposed() {
            return Err(WriteError::KeyChangeDue);
        }
        let old_state = old.gatekeeper().history().current();
        self.inherit_roles(&old_state, now)?;
        let state = self.replica.gatekeeper().history().current();
        for (account, roles) in &old_state.assigned {
            let assigned = state.assigned.get(account);
            for role in roles.keys() {
                if !assigned.is_some_and(|assigned| assigned.contains_key(role))
                    && let Some((account, role)) = account.as_str().zip(role.as_str())
                {
                    self.replica.write(access::assign(account, role), now)?;
                }
            }
        }
        // The welcomes precede the key change, so that the first key opens them.
        self.welcome_members(old, &key, now)?;
        if !self.replica.lists_key(&key.key_id(), &key.read_key().did()) {
            self.replica.key_writer().change_key_to(&key, now)?;
        }
        self.inherit_removals(old, now)
    }

    /// Removes the accounts that a founder carried over to this space, but that have since been
    /// removed from its predecessor `old`. An account that joined this space with an invite stays.
    ///
    /// # Errors
    /// [`WriteError`] if the account is not a founder, or a version cannot be stored.
    pub fn inherit_removals(&mut self, old: &Replica, now: UnixTime) -> Result<(), WriteError> {
        let old_members = old.keys().readers();
        let state = self.replica.gatekeeper().history().current();
        for (account, roles) in &state.assigned {
            let Some(account) = parse_did(account) else {
                continue;
            };
            let has_joined = roles.values().any(|assignment| {
                let version = self.replica.store.get(assignment);
                version.as_deref().and_then(author_account) == Some(account)
            });
            let is_former_member = old.gatekeeper().history().is_former_member(&account);
            if is_former_member && !old_members.contains(&account) && !has_joined {
                let removal = Reduction::Remove(account);
                self.replica
                    .reductions()
                    .write(&removal, Keep::Stored, now)?;
            }
        }
        Ok(())
    }

    /// Revokes the keys that this account has revoked in the predecessor `old`. No other account
    /// can do that. What such a key has already written here stays, because it may include the
    /// founding of this space.
    ///
    /// # Errors
    /// [`WriteError`] if the account is not a member, or a version cannot be stored.
    pub fn inherit_revocations(&mut self, old: &Replica, now: UnixTime) -> Result<(), WriteError> {
        let account = self.replica.device.account().did();
        let account_text = Text::from(account.to_string());
        let revocations = old.gatekeeper().history().revokes();
        for (key, owner, _) in revocations {
            if owner == account_text
                && let Some(key) = parse_did(&key)
                && !self.replica.is_revoked(&key)
            {
                let revocation = Reduction::Revoke(key);
                self.replica
                    .reductions()
                    .write(&revocation, Keep::Stored, now)?;
            }
        }
        Ok(())
    }

    /// Learns the key that the founder derived from the predecessor: from `derived` if the history
    /// lists that key, and from this account's welcome.
    pub(crate) fn learn_inherited_key(&mut self, derived: Option<&SpaceKey>) {
        let account = self.replica.device.account().did();
        let account_key = derive::account_key(self.replica.device.account().seed());
        let welcomed = welcomes(self.replica).remove(&account).and_then(|welcome| {
            let member_key = derive::member_key(&account_key, &welcome.space.to_string());
            let key_box = KeyBox::from_json(self.replica.space().id(), &welcome.body)?;
            let is_listed = |id: &str, read_key: &Did| self.replica.lists_key(id, read_key);
            key_box.open(&account, &member_key, is_listed).ok()
        });
        let derived =
            derived.filter(|key| self.replica.lists_key(&key.key_id(), &key.read_key().did()));
        let keys = welcomed.into_iter().chain(derived.cloned());
        self.replica.key_writer().add_keys(keys);
    }

    /// Repeats the role definitions that members wrote in the predecessor. The founding roles are
    /// in the constitution.
    fn inherit_roles(&mut self, old: &State, now: UnixTime) -> Result<(), WriteError> {
        let state = self.replica.gatekeeper().history().current();
        for (name, definitions) in &old.roles {
            let known = state.roles.get(name).and_then(|known| known.first());
            let Some((name, role)) = name.as_str().zip(definitions.first()) else {
                continue;
            };
            if role.by.is_none() || known.is_some_and(|known| known.by.is_some()) {
                continue;
            }
            let role = Role::from_state(name, role);
            let space = self.replica.space().id();
            let issuer = self.replica.device.account().did();
            let definition = access::define_role(space, &issuer, &role, self.replica.randomness())?;
            self.replica.write(definition, now)?;
        }
        Ok(())
    }

    /// Seals `key` to each member of `old` that has no welcome yet. A member who never synced `old`
    /// has published no member key there, so the member key of its earlier welcome is used again.
    fn welcome_members(
        &mut self,
        old: &Replica,
        key: &SpaceKey,
        now: UnixTime,
    ) -> Result<(), WriteError> {
        let welcomed = welcomes(self.replica);
        let earlier = welcomes(old);
        for account in old.keys().readers() {
            let published = old.keys().published_member_key(&account);
            let published = published.map(|member_key| (old.space().id(), member_key));
            let inherited = earlier.get(&account);
            let inherited = inherited.map(|welcome| (welcome.space, welcome.member_key));
            let Some((space, member_key)) = published.or(inherited) else {
                continue;
            };
            if welcomed.contains_key(&account) {
                continue;
            }
            let ephemeral = AgreementKey::from_uniform(&random_bytes(self.replica.randomness())?);
            let successor = self.replica.space().id();
            let sealed = seal_box(successor, key, &account, &member_key, &ephemeral);
            let mut body = sealed.map_err(SpaceError::from)?;
            body.insert("space", space.to_string());
            body.insert("memberKey", member_key.to_string());
            let write = Write {
                retain: true,
                ..Write::new(WELCOMES, None, Some(body.into()))
            };
            self.replica.write(write, now)?;
        }
        Ok(())
    }
}

/// Returns the welcomes that founders have written, by recipient. Only first versions count,
/// because a founder's edit can carry the content of another member's record.
fn welcomes(replica: &Replica) -> BTreeMap<Did, Welcome> {
    let versions = replica.store.versions_in(WELCOMES).filter(|version| {
        version.seq() == 0
            && author_account(version).is_some_and(|author| replica.is_founder(&author))
            && replica.stands(version)
    });
    let welcomes = versions.filter_map(|version| {
        let body = replica.space().open(&version).into_value()?;
        let fields = body.as_object()?;
        let recipient = Did::parse(fields.str_member("to")?).ok()?;
        let space = ContentId::parse(fields.str_member("space")?).ok()?;
        let member_key = AgreementPublicKey::parse(fields.str_member("memberKey")?).ok()?;
        let welcome = Welcome {
            space,
            member_key,
            body,
        };
        Some((recipient, welcome))
    });
    welcomes.collect()
}

#[cfg(test)]
mod tests {
    use minca_record::json::Object;

    use super::*;
    use crate::model::identity::Account;
    use crate::model::identity::randomness::SystemRandomness;
    use crate::model::space::Visibility;

    #[test]
    fn a_founders_edit_does_not_make_another_members_record_a_welcome() {
        let [founder, editor] = [1, 2].map(|seed| Account::from_seed([seed; 16]));
        let now = UnixTime::now();
        let did = founder.did().to_string();
        let space = Space::found(
            "Notes",
            Visibility::Private,
            &did,
            now,
            &mut SystemRandomness,
        );
        let space = space.unwrap();
        let mut replica = Replica::in_memory(&space, &founder).unwrap();
        let assignment = access::assign(&editor.did().to_string(), "editor");
        replica.write(assignment, now).unwrap();
        let body = Value::from(Object::from([
            ("to", editor.did().to_string()),
            ("space", space.id().to_string()),
            (
                "memberKey",
                derive::member_key(&derive::account_key(editor.seed()), "any")
                    .public()
                    .to_string(),
            ),
        ]));

        replica.set_device(editor.new_device(&mut SystemRandomness).unwrap());
        let planted = replica.create(WELCOMES, body.clone(), now).unwrap();
        replica.set_device(founder.new_device(&mut SystemRandomness).unwrap());
        replica.edit(planted.key(), body.clone(), now).unwrap();
        assert!(welcomes(&replica).is_empty());
        replica.create(WELCOMES, body, now).unwrap();
        assert!(welcomes(&replica).contains_key(&editor.did()));
    }
}
