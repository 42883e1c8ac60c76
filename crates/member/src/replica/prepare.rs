//! Prepares local writes: selects the `seen` heads and checks permissions before anything is
//! stored.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use clock::UnixTime;
use minca_access::history::{Refusal, Requirement, Status, Verdict};
use minca_access::record_keys;
use minca_record::content_id::ContentId;
use minca_record::json::{Text, Value};
use minca_record::version::{MAX_SEEN, Version};

use super::{Replica, Write, WriteError};

impl Replica {
    /// Returns the access history heads for the `seen` field of a new version in `collection`.
    ///
    /// If there are more than 64, the heads that the writer's permissions depend on come first. The
    /// rest are ordered newest first by timestamp, since the history does not order heads (03
    /// §3.2).
    pub fn heads(&self, collection: &str) -> Vec<ContentId> {
        let mut heads = self.gatekeeper().history().heads();
        if heads.len() <= MAX_SEEN {
            return heads;
        }
        let relevant = self.permission_record_keys(collection);
        heads.sort_by_cached_key(|id| {
            let version = self.store.get(id);
            let is_relevant = version.is_some_and(|version| relevant.contains(version.key()));
            (!is_relevant, Reverse(version.map(|version| version.item())))
        });
        heads.truncate(MAX_SEEN);
        heads
    }

    /// Returns the keys of the access records that the account's permissions depend on.
    fn permission_record_keys(&self, collection: &str) -> BTreeSet<String> {
        let account = Text::from(self.device.account().did().to_string());
        let state = self.gatekeeper().history().current();
        let roles = state.assigned.get(&account).into_iter().flatten();
        let mut record_keys = BTreeSet::new();
        for (role, _) in roles {
            record_keys.insert(record_keys::assign(&account, role));
            record_keys.extend(role.as_str().map(record_keys::role));
        }
        record_keys.insert(record_keys::remove(&account));
        record_keys.insert(format!("collection:{collection}"));
        record_keys
    }

    /// Builds, signs and checks a version like [`write`](Replica::write), but does not store it or
    /// use up a line position.
    ///
    /// # Errors
    /// [`WriteError`] if the version is invalid or the account may not write it.
    pub fn prepare(&mut self, write: Write, now: UnixTime) -> Result<Version, WriteError> {
        let draft = self.draft(write, now)?;
        let version = Version::from_json(Value::from(draft.sign(self.device.key())))?;
        self.check_allowed(&version)?;
        Ok(version)
    }

    fn check_allowed(&self, version: &Version) -> Result<(), WriteError> {
        let gatekeeper = self.gatekeeper();
        let account = self.device.account().did();
        minca_record::version::check_owner(version, &account).map_err(WriteError::Key)?;
        let checked = minca_record::version::VerifiedVersion {
            version: version.clone(),
            author: self.device.did(),
            root: account,
        };
        if let Some(event) = gatekeeper.parse_event(&checked) {
            return match gatekeeper.dry_run(event?, &self.store) {
                (Status::Applied, _) => Ok(()),
                (
                    Status::Refused(Refusal::NotGranted),
                    Some(Requirement::Command { command, arguments }),
                ) => Err(WriteError::ChangeNotGranted { command, arguments }),
                (Status::Refused(reason), _) => Err(WriteError::ChangeRefused(reason)),
                (Status::Struck { .. }, _) => Err(WriteError::Withdrawn),
                (Status::Waiting, _) => Err(WriteError::SeenMissing),
            };
        }
        let judgement = gatekeeper.judge_record(version, &account, &self.store);
        match judgement.verdict {
            Verdict::Stands => Ok(gatekeeper.check_rules(version, &account, &self.store)?),
            Verdict::Withdrawn => Err(WriteError::Withdrawn),
            Verdict::NotYet => Err(WriteError::SeenMissing),
            Verdict::Refused if !gatekeeper.history().is_member(&account) => {
                Err(WriteError::NotMember)
            }
            Verdict::Refused => Err(WriteError::NotGranted {
                collection: version.collection().to_owned(),
            }),
        }
    }
}
