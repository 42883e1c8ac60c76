//! Signs invitations with a replica's device key (03 §7.4).

use clock::UnixTime;
use minca_access::InvitationDraft;
use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::json::Object;

use super::Replica;
use crate::model::identity::randomness::{RandomnessError, random_bytes};

impl Replica {
    /// Signs an invitation to `space`, which need not be this replica's. It is view-only without a
    /// `role`.
    pub(crate) fn sign_invitation(
        &mut self,
        space: &Constitution,
        key: Option<&SpaceKey>,
        role: Option<&str>,
        relays: &[&str],
        nodes: &[String],
        now: UnixTime,
    ) -> Result<Object, RandomnessError> {
        let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
        let draft = InvitationDraft {
            space,
            key,
            role,
            relays,
            nodes: &nodes,
        };
        let note = self.note(now)?;
        let random = random_bytes(self.randomness())?;
        Ok(draft.sign(self.device.key(), note, &now.to_string(), random))
    }
}
