//! Decides whether a replica's account may perform an [`Action`], by the rules that judge its
//! writes.

use clock::UnixTime;
use minca_access::history::{Body, Record, RecordInvocation, Verdict};
use minca_record::derive::invite_key;
use minca_record::did::Did;
use minca_record::json::Object;

use super::{Replica, Role, WriteError, access, rules};
use crate::model::identity::randomness::random_bytes;
use crate::model::space::SpaceError;

/// Something that an account may or may not do. See [`SpaceHandle::may`](crate::SpaceHandle::may).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Create a record in this collection.
    Create(&'a str),
    /// Edit the record with this key.
    Edit(&'a str),
    /// Delete the record with this key.
    Delete(&'a str),
    /// Open and close invites to this role. A view-only invite needs no permission.
    Invite(&'a str),
    /// Remove this member.
    Remove(&'a Did),
    /// Assign this role to this account.
    Assign(&'a Did, &'a str),
    /// Take this role from this member.
    Unassign(&'a Did, &'a str),
    /// Define or redefine the role with this name.
    DefineRole(&'a str),
    /// Define or redefine the collection with this name.
    DefineCollection(&'a str),
    /// Change the key of a private space.
    ChangeKey,
}

impl Action<'_> {
    /// See [`SpaceHandle::may`](crate::SpaceHandle::may). Nothing is stored.
    pub(crate) fn is_permitted(
        self,
        replica: &mut Replica,
        now: UnixTime,
    ) -> Result<bool, WriteError> {
        let account = replica.device.account().did();
        let change = match self {
            Action::Create(collection) => return Ok(self.is_granted(replica, collection, true)),
            Action::Edit(key) | Action::Delete(key) => {
                return Ok(replica.record(key).is_some_and(|record| {
                    !rules::is_final(&rules::current_definition(replica, &record.collection))
                        && self.is_granted(replica, &record.collection, record.creator == account)
                }));
            }
            Action::ChangeKey => return Ok(replica.keys().may_change_key(account)),
            Action::Invite(role) => {
                let key = invite_key(&random_bytes(replica.randomness())?).did();
                access::invite(&key.to_string(), role, true)
            }
            Action::Remove(member) => access::remove(&member.to_string(), Object::new()),
            Action::Assign(member, role) => access::assign(&member.to_string(), role),
            Action::Unassign(member, role) => {
                access::unassign(&member.to_string(), role, Object::new())
            }
            Action::DefineRole(name) => {
                let role = Role::new(name, []);
                access::define_role(replica.space().id(), &account, &role, replica.randomness())?
            }
            Action::DefineCollection(name) => {
                access::define_collection(Object::from([("name", name)]))
            }
        };

        match replica.drafter().sign_if_allowed(change, now) {
            Ok(_) => Ok(true),
            Err(
                WriteError::ChangeNotGranted { .. }
                | WriteError::ChangeRefused(_)
                | WriteError::Withdrawn
                | WriteError::Space(SpaceError::CurrentKeyMissing),
            ) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Judges an action on a record as a host does, which assumes that conditions on the body hold.
    fn is_granted(self, replica: &Replica, collection: &str, is_creator: bool) -> bool {
        let is_delete = matches!(self, Action::Delete(_));
        let author = replica.device.did();
        let record = Record {
            root: &replica.device.account().did(),
            author: &author,
            seen: &replica.heads(collection),
            collection,
            log_position: replica.store.lines().next_position(&author, collection).n,
            invocation: &RecordInvocation::new(collection, is_delete, is_creator, Body::Sealed),
        };
        let judgement = replica.gatekeeper().history().standing(&record, None);
        judgement.verdict == Verdict::Stands
    }
}
