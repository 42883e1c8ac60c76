//! Decides how a version stands (02 §9.4), from the space's access history and collection
//! definitions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use minca_access::history::{
    Admission, History, Status, Verdict, VerdictDetails, check_definition,
};
use minca_access::{Event, EventError, Kind, parse_stored_event};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::definition::DefinitionStatus;
use minca_record::did::{Did, DidCache};
use minca_record::json::{self, Text};
use minca_record::rules::{BodyAccess, FirstVersion};
use minca_record::topics::TagKey;
use minca_record::version::{VerifiedVersion, Version};

use super::valid_dids::ValidDids;
use crate::validator::{ValidatedVersion, parse_definition};
use crate::{event, memory};
use rows::{StoredVersion, WaitingRow};

/// Withdrawal reason (02 §9.4): the access change was struck.
const CHANGE_STRUCK: &str = "change-struck";
/// Withdrawal reason: the author of the access change lacked permission.
const CHANGE_REFUSED: &str = "change-refused";

/// A version to judge, with its context.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JudgeInput<'a> {
    /// The version, which passed 02 §9 steps 1–7.
    pub(crate) validated: &'a ValidatedVersion,
    /// The root of the record's first version, which for `seq` 0 is this version (02 §4.1).
    pub(crate) creator: &'a Did,
    /// That first version, or `None` if it has not been read.
    pub(crate) first: Option<FirstVersion<'a>>,
}

/// What to do with a version that has arrived.
pub(crate) enum Decision {
    /// Already stored in this form; only acknowledge it.
    Duplicate,
    /// Store the version. The verdict of an access change is not known until the replay has run.
    Store(Option<event::Verdict>),
    /// Store the version as withdrawn, for this reason.
    Withdrawn(&'static str),
    /// Add it to the waiting set, for this reason. The ids are its absent `prev` and `genesis`.
    Later(Vec<ContentId>, &'static str),
    Refused(&'static str),
    /// Judge it again once the replay has caught up.
    AwaitReplay,
    /// Judge it again with the body of its record's first version.
    NeedsFirstBody,
    /// Fetch its previously embargoed files.
    Released,
    /// Keep embargoing its files.
    Embargoed,
}

/// A stored access version cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored access version is corrupt")]
pub struct CorruptAccessError;

/// The accounts and read keys that a space's access history names.
#[derive(Debug)]
pub struct Roster {
    /// Every named account, and whether it is currently a member.
    pub accounts: Vec<(Text, bool)>,
    /// The members, the former members and the replaced read keys, each with whether it has lost
    /// its access.
    pub readers: BTreeMap<Did, bool>,
    /// Whether a key change has replaced a read key.
    pub has_replaced_keys: bool,
}

/// Evaluates permissions against the known access history of a space.
///
/// Judging runs ahead of the commit, so events count as soon as they are placed. When a commit
/// fails, the history is rebuilt from the committed events.
pub struct Judge {
    constitution: Constitution,
    body_access: BodyAccess,
    history: History,
    committed: BTreeMap<ContentId, Arc<Event>>,
    /// The parsed definitions, by version id.
    definitions: HashMap<ContentId, DefinitionStatus>,
    /// Collections that any definition gave `fixed` fields. A stale entry only costs a needless
    /// read.
    fixed: HashSet<Box<str>>,
    /// The read keys of all key changes in the history, applied or not, each with its first change.
    known_read_keys: HashMap<Text, ContentId>,
    /// A rollback keeps these, because its access changes are judged again.
    dids: ValidDids,
    /// Total size of the committed access versions.
    stored_bytes: usize,
    /// The named accounts that [`Judge::check_member`] last found not to be members.
    former_members: HashSet<Did>,
}

impl fmt::Debug for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Judge")
            .field("events", &self.history.len())
            .finish_non_exhaustive()
    }
}

impl Judge {
    /// A judge with an empty history.
    pub fn new(constitution: Constitution) -> Judge {
        Judge {
            body_access: if constitution.is_private() {
                BodyAccess::Blind
            } else {
                BodyAccess::Public(TagKey::for_public_space(constitution.id()))
            },
            history: History::new(&constitution),
            dids: ValidDids::new(&constitution),
            constitution,
            committed: BTreeMap::new(),
            definitions: HashMap::new(),
            fixed: HashSet::new(),
            known_read_keys: HashMap::new(),
            stored_bytes: 0,
            former_members: HashSet::new(),
        }
    }

    /// Adds stored access versions, in any order. [`Judge::advance`] replays them.
    ///
    /// # Errors
    /// A stored version cannot be decoded.
    pub fn load(&mut self, access: &[StoredVersion]) -> Result<(), CorruptAccessError> {
        let mut dids = DidCache::default();
        for stored in access {
            let checked = decode_stored(stored, &mut dids).ok_or(CorruptAccessError)?;
            // A version without an event would have been refused.
            let event =
                parse_stored_event(&checked, self.space()).map_err(|_| CorruptAccessError)?;
            let definition = parse_definition(&checked.version);
            let event = Arc::new(event);
            self.add(&event, definition.as_ref());
            self.insert_committed(event, &checked.version);
        }
        Ok(())
    }

    /// Loads and replays a whole history at once, for tools and tests. Its cost has no bound.
    ///
    /// # Errors
    /// As [`Judge::load`].
    pub fn open(
        constitution: Constitution,
        access: &[StoredVersion],
    ) -> Result<Judge, CorruptAccessError> {
        let mut judge = Judge::new(constitution);
        judge.load(access)?;
        while !judge.advance(u64::MAX) {}
        Ok(judge)
    }

    pub(crate) fn space(&self) -> ContentId {
        self.constitution.id()
    }

    fn add(&mut self, event: &Arc<Event>, definition: Option<&DefinitionStatus>) {
        if self.history.add(Arc::clone(event)) {
            self.dids.add(event);
        }
        if let Kind::Key { read_key, .. } = &event.kind {
            self.known_read_keys
                .entry(read_key.clone())
                .or_insert(event.id);
        }
        if let Some(status) = definition {
            if let Some(definition) = status.definition()
                && definition.rules.fixed.is_some()
            {
                self.fixed.insert(definition.name.clone());
            }
            self.definitions.insert(event.id, status.clone());
        }
    }

    /// Whether the history names an account (03 §3.4): a founder, or any account that was ever
    /// assigned a role.
    pub(crate) fn names(&self, account: &Did) -> bool {
        self.history.is_named(account)
    }

    /// The number of access changes in the history, whether or not they count.
    pub(crate) fn change_count(&self) -> usize {
        self.history.len()
    }

    /// Whether the history names more than one account.
    pub(crate) fn is_shared(&self) -> bool {
        self.history.named_count() > 1
    }

    /// Whether an account is currently a member, and therefore a reader.
    pub fn is_member(&mut self, account: &Did) -> bool {
        self.history.is_member(account)
    }

    /// Like [`Judge::is_member`], but repeats the previous answer instead of waiting for a replay.
    pub(crate) fn check_member(&mut self, account: &Did) -> bool {
        if self.is_settled() && self.names(account) {
            if self.is_member(account) {
                self.former_members.remove(account);
            } else {
                self.former_members.insert(*account);
            }
        }
        self.names(account) && !self.was_found_removed(account)
    }

    /// Whether [`Judge::check_member`] last found a named account not to be a member.
    pub(crate) fn was_found_removed(&self, account: &Did) -> bool {
        self.former_members.contains(account)
    }

    /// Whether an access change is by a former member, or is a join with a closed invite. The
    /// replay must have caught up.
    pub(crate) fn is_by_outsider(&mut self, validated: &ValidatedVersion) -> bool {
        let root = &validated.checked.root;
        let invite = validated.invite();
        let invite = invite.filter(|invite| self.history.is_known_invite(invite));
        match invite {
            _ if self.is_member(root) => false,
            Some(invite) => !self.history.is_open_invite(&invite),
            None => self.names(root),
        }
    }

    /// Lists the accounts and read keys as of the replayed changes. The readers exclude invalid
    /// DIDs.
    pub fn roster(&mut self) -> Roster {
        let mut keys = self.history.read_keys();
        let current = keys.pop();
        keys.retain(|key| Some(key) != current.as_ref());
        let replaced = keys.iter().filter_map(|key| self.dids.get(key));
        let mut readers: BTreeMap<Did, bool> = replaced.map(|key| (key, true)).collect();
        let has_replaced_keys = !readers.is_empty();
        let accounts = self.history.accounts();
        for (account, is_member) in &accounts {
            if let Some(did) = self.dids.get(account)
                && (*is_member || self.is_former_member(&did))
            {
                // A key change can name a member's DID as the replaced read key. The account's
                // entry prevails.
                readers.insert(did, !is_member);
            }
        }
        Roster {
            accounts,
            readers,
            has_replaced_keys,
        }
    }

    /// Whether an account was a reader and no longer is (03 §9.2, 04 §6.3).
    pub(crate) fn is_former_member(&mut self, account: &Did) -> bool {
        self.history.is_former_member(account)
    }

    /// Whether an account has revoked one of its device keys.
    pub(crate) fn is_revoked(&mut self, key: &Did, account: &Did) -> bool {
        !self.history.revoked(key, account).is_empty()
    }

    /// Whether the space's key must be changed because a former reader has it.
    pub(crate) fn key_is_due(&mut self) -> bool {
        self.history.is_key_due()
    }

    /// Whether the history names a waiting version's root, or the invite it joins by.
    pub(crate) fn names_author(&self, row: &WaitingRow) -> bool {
        self.names(&row.root)
            || row
                .invite
                .is_some_and(|key| self.history.is_known_invite(&key))
    }

    /// The ids in `seen` that are not in the history, excluding the constitution's id.
    pub(crate) fn unknown_changes(&self, seen: &[ContentId]) -> impl Iterator<Item = ContentId> {
        let is_unknown =
            |id: &ContentId| *id != self.constitution.id() && !self.history.contains(id);
        seen.iter().copied().filter(is_unknown)
    }

    /// The changes that a committed access change has seen. Empty for any other id.
    pub(crate) fn seen_by(&self, id: &ContentId) -> &[ContentId] {
        self.committed.get(id).map_or(&[], |event| &event.seen)
    }

    /// Advances the replay by about `steps` steps. Returns whether it has caught up.
    pub fn advance(&mut self, steps: u64) -> bool {
        self.history.advance(steps)
    }

    /// Whether the replay has caught up.
    pub fn is_settled(&self) -> bool {
        self.history.is_settled()
    }

    /// Total steps spent on replaying and judging.
    pub(crate) fn spent(&self) -> u64 {
        self.history.steps_spent()
    }

    /// Whether judging a version of this collection may need the body of its first version.
    pub(crate) fn may_want_first(&self, collection: &str) -> bool {
        self.fixed.contains(collection)
    }

    /// Adds a stored version's access event, if it has one.
    pub(crate) fn observe(&mut self, validated: &ValidatedVersion) {
        if let Some(Ok(event)) = &validated.event {
            self.add(event, validated.definition.as_ref());
        }
    }

    /// Marks a version's access event as committed, if it has one.
    pub(crate) fn mark_committed(&mut self, validated: &ValidatedVersion) {
        if let Some(Ok(event)) = &validated.event {
            self.observe(validated);
            self.insert_committed(Arc::clone(event), &validated.checked.version);
        }
    }

    fn insert_committed(&mut self, event: Arc<Event>, version: &Version) {
        let body = version.body_json().map_or(0, <[u8]>::len);
        if self.committed.insert(event.id, event).is_none() {
            self.stored_bytes += version.signed_part().len() + body;
        }
    }

    /// Approximate memory use in bytes, including cached views of the history and its valid DIDs.
    pub(crate) fn memory(&self) -> usize {
        self.resident_memory() + self.history.cache_bytes() + self.dids.memory()
    }

    /// The part of [`Judge::memory`] that the space needs whenever it is open.
    pub(crate) fn resident_memory(&self) -> usize {
        self.committed.len() * memory::ACCESS_CHANGE + self.stored_bytes
    }

    /// Whether the history contains uncommitted events.
    pub(crate) fn has_uncommitted(&self) -> bool {
        // Every committed event is in the history.
        self.history.len() > self.committed.len()
    }

    /// Rebuilds the history from the committed events.
    pub(crate) fn roll_back(&mut self) {
        if !self.has_uncommitted() {
            return;
        }
        self.history = History::new(&self.constitution);
        self.known_read_keys.clear();
        for event in std::mem::take(&mut self.committed).into_values() {
            self.add(&event, None);
            self.committed.insert(event.id, event);
        }
    }

    /// Why a replayed access change does not count, or `None` if it does.
    pub(crate) fn withdrawal_reason(&mut self, change: &ContentId) -> Option<&'static str> {
        match self.history.status(change) {
            Some(Status::Applied) => None,
            Some(Status::Refused(_)) => Some(CHANGE_REFUSED),
            _ => Some(CHANGE_STRUCK),
        }
    }

    /// Whether a read key is a current or former key of the space.
    pub(crate) fn is_known_read_key(&self, read_key: &Did) -> bool {
        self.constitution.read_key() == Some(read_key)
            || self
                .known_read_keys
                .contains_key(&Text::from(read_key.to_string()))
    }

    /// The read keys of the uncommitted key changes and, if there are any, the constitution's.
    pub(crate) fn uncommitted_read_keys(&self) -> Vec<Did> {
        if !self.has_uncommitted() {
            return Vec::new();
        }
        let mut keys: Vec<Did> = self
            .known_read_keys
            .iter()
            .filter(|(_, change)| !self.committed.contains_key(change))
            .filter_map(|(key, _)| self.dids.get(key))
            .collect();
        if !keys.is_empty() {
            keys.extend(self.constitution.read_key());
        }
        keys.sort_unstable();
        keys
    }

    /// The read key that peers must prove, given the key `known` that is currently required.
    ///
    /// If the history does not contain `known`, the operator configured a newer key, and it is
    /// kept.
    pub(crate) fn read_key(&mut self, known: &Did) -> Did {
        let known_text = Text::from(known.to_string());
        let is_known = self.is_known_read_key(known);
        let current = self.history.read_keys().pop();
        let current = current.filter(|current| is_known && *current != known_text);
        current
            .and_then(|current| self.dids.get(&current))
            .unwrap_or(*known)
    }

    /// Whether the root was not a member in the history that its writer saw. Only disarming a
    /// stepdown can change that later.
    pub(crate) fn was_not_a_member(&mut self, checked: &VerifiedVersion) -> bool {
        self.history.is_settled()
            && self
                .history
                .was_member(&checked.root, checked.version.seen())
                == Some(false)
    }

    /// Judges a version that passed 02 §9 steps 1–7. An admitted access change is added to the
    /// history.
    pub(crate) fn judge(&mut self, input: &JudgeInput<'_>) -> Decision {
        match &input.validated.event {
            Some(event) => self.judge_access(input, event.as_ref()),
            None => self.judge_record(input),
        }
    }

    /// 02 §9.4 A.
    fn judge_access(
        &mut self,
        input: &JudgeInput<'_>,
        event: Result<&Arc<Event>, &EventError>,
    ) -> Decision {
        if !input.validated.checked.version.retain() {
            return Decision::Refused("access-not-retained");
        }
        let Ok(event) = event else {
            return Decision::Refused("no-event");
        };
        match self.history.admit(event) {
            Admission::Admitted => {}
            Admission::SeenMissing(_) => return Decision::Later(Vec::new(), "seen-missing"),
            Admission::RootNotNamed => return Decision::Later(Vec::new(), "root-not-named"),
        }
        self.add(event, input.validated.definition.as_ref());
        Decision::Store(None)
    }

    /// 02 §9.4 B.
    fn judge_record(&mut self, input: &JudgeInput<'_>) -> Decision {
        if !self.is_settled() {
            return Decision::AwaitReplay;
        }
        let checked = &input.validated.checked;
        let details = self.history_verdict(checked, input.creator);
        if !details.missing.is_empty() {
            return Decision::Later(Vec::new(), "seen-missing");
        }
        let status = self.definition_status(&checked.version);
        let reason = details.reason.unwrap_or_default();
        match check_definition(
            checked,
            details.verdict,
            &status,
            &self.body_access,
            input.first,
        ) {
            Err(error) => match error.violation() {
                Some(violation) => Decision::Refused(violation.reason()),
                None => Decision::NeedsFirstBody,
            },
            Ok(()) => match details.verdict {
                Verdict::Stands => Decision::Store(Some(event::Verdict::Stands)),
                Verdict::NotYet => Decision::Store(Some(event::Verdict::Unsettled)),
                Verdict::Withdrawn => Decision::Withdrawn(reason),
                Verdict::Refused => Decision::Refused(reason),
            },
        }
    }

    /// The history's verdict on a version outside the access collections.
    fn history_verdict(&mut self, checked: &VerifiedVersion, creator: &Did) -> VerdictDetails {
        let is_private = self.constitution.is_private();
        self.history
            .judge_version(checked, checked.root == *creator, is_private)
    }

    /// Decodes a stored `sys.*` version that is not an access change, and returns whether it stands
    /// under the current history (03 §5.1). `None` if it cannot be decoded.
    pub fn judge_stored(&mut self, stored: &StoredVersion) -> Option<(VerifiedVersion, bool)> {
        let checked = decode_stored(stored, &mut DidCache::default())?;
        let stands = self.history_verdict(&checked, &checked.root).verdict == Verdict::Stands;
        Some((checked, stands))
    }

    /// The protocol's reason why the current history would reject a stored version, if it would.
    /// `creator` is the root of the record's first version.
    ///
    /// Only conditions that no later change can affect are checked. Rules are not, because a strike
    /// can change which definition was in force.
    pub fn rejection_reason(
        &mut self,
        validated: &ValidatedVersion,
        creator: &Did,
    ) -> Option<&'static str> {
        let checked = &validated.checked;
        let Some(event) = &validated.event else {
            let details = self.history_verdict(checked, creator);
            let seen = checked.version.seen();
            return match details.verdict {
                // The version may have been allowed before the stepdown was disarmed.
                Verdict::Refused if self.history.includes_disarmed_stepdown(seen) => None,
                Verdict::Refused => Some("not-allowed"),
                Verdict::NotYet if !details.missing.is_empty() => Some("seen-missing"),
                Verdict::NotYet | Verdict::Stands | Verdict::Withdrawn => None,
            };
        };
        let Ok(event) = event else {
            return Some("no-event");
        };
        match self.history.admit(event) {
            Admission::Admitted => None,
            Admission::SeenMissing(_) => Some("seen-missing"),
            Admission::RootNotNamed => Some("root-not-named"),
        }
    }

    /// The definition of a version's collection as of `at(seen)`.
    fn definition_status(&mut self, version: &Version) -> DefinitionStatus {
        let ids = self
            .history
            .definition_candidates(version.collection(), version.seen());
        DefinitionStatus::resolve(
            ids.iter()
                .filter_map(|id| self.definitions.get(id).cloned()),
        )
    }
}

/// Decodes a stored version without checking its signatures again.
pub(crate) fn decode_stored(
    stored: &StoredVersion,
    dids: &mut DidCache,
) -> Option<VerifiedVersion> {
    let value = json::from_slice(&stored.encode(), json::MAX_MESSAGE_DEPTH).ok()?;
    VerifiedVersion::from_stored(Version::from_json(value).ok()?, dids)
}

#[cfg(test)]
mod tests {
    use minca_record::json::Object;
    use testkit::signer::{VersionSigner, invalid_did, key, private_space, version_id};

    use super::*;

    const SECRET: [u8; 32] = [7; 32];

    /// A private space, whose founder is key 1 and whose read key is key 50.
    fn found() -> (Judge, VersionSigner) {
        let space = private_space(&[&key(1)], &[], &key(50).did());
        let founder = VersionSigner::new(key(1), &space);
        (Judge::new(space), founder)
    }

    fn to_event(judge: &Judge, change: &Object) -> Event {
        let version = Version::from_json(change.clone().into()).unwrap();
        let checked = VerifiedVersion::from_stored(version, &mut DidCache::default()).unwrap();
        parse_stored_event(&checked, judge.space()).unwrap()
    }

    /// Adds an access change, and returns the `seen` of the next one.
    fn apply(judge: &mut Judge, change: &Object) -> [ContentId; 1] {
        judge.add(&Arc::new(to_event(judge, change)), None);
        assert_eq!(judge.withdrawal_reason(&version_id(change)), None);
        [version_id(change)]
    }

    #[test]
    fn each_account_and_read_key_is_validated_at_most_once() {
        let (mut judge, mut founder) = found();
        let mut seen = apply(&mut judge, &founder.open_invite(&SECRET, "guest", &[]));
        for account in [key(2).did(), key(3).did(), key(2).did(), invalid_did()] {
            seen = apply(&mut judge, &founder.assign(&account, "guest", true, &seen));
        }
        seen = apply(&mut judge, &founder.change_key(&key(51).did(), &seen));
        // The founder, three other accounts and the new read key.
        assert_eq!(judge.dids.validations, 5);

        for number in 10..20 {
            let mut member = VersionSigner::new(key(number), &judge.constitution);
            let readers = judge.roster().readers.len();
            seen = apply(&mut judge, &member.join(&SECRET, "guest", &seen));
            assert_eq!(judge.roster().readers.len(), readers + 1);
        }
        assert_eq!(judge.dids.validations, 5);

        // The invalid DID is not kept, and the first read key is.
        let cached = judge.memory() - judge.resident_memory() - judge.history.cache_bytes();
        assert_eq!(cached, 15 * memory::VALID_DID);
    }

    /// No valid version has an invalid root. Here such a root shows any further validation,
    /// because that would drop it.
    #[test]
    fn the_roster_does_not_validate_a_joined_member_again() {
        let (mut judge, mut founder) = found();
        let seen = apply(&mut judge, &founder.open_invite(&SECRET, "guest", &[]));
        let mut member = VersionSigner::new(key(2), &judge.constitution);
        let mut join = to_event(&judge, &member.join(&SECRET, "guest", &seen));
        let Kind::Assign { did, .. } = &mut join.kind else {
            panic!("a join is an assignment");
        };
        *did = invalid_did().to_string().into();
        join.root = invalid_did();

        judge.add(&Arc::new(join), None);
        assert_eq!(judge.roster().readers.get(&invalid_did()), Some(&false));
    }

    #[test]
    fn the_readers_exclude_invalid_points() {
        let (mut judge, mut founder) = found();
        let invalid = invalid_did();
        let seen = apply(&mut judge, &founder.assign(&invalid, "guest", true, &[]));
        let seen = apply(&mut judge, &founder.change_key(&invalid, &seen));
        assert_eq!(judge.read_key(&key(50).did()), key(50).did());
        assert_eq!(judge.uncommitted_read_keys(), []);
        apply(&mut judge, &founder.change_key(&key(51).did(), &seen));

        let roster = judge.roster();
        let expected = [(key(1).did(), false), (key(50).did(), true)];
        assert_eq!(roster.readers, expected.into());
        assert!(
            roster
                .accounts
                .contains(&(invalid.to_string().into(), true))
        );
    }
}
