//! How a version stands (02 §9.4), by its space's access history and the
//! definitions in force.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use minca_access::history::{
    Admission, Body, History, Judgement, Record, RecordInvocation, Status, Step, Verdict,
};
use minca_access::{Event, Kind, NoEvent, event_of_kept};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::definition::{Definition, DefinitionStatus};
use minca_record::did::{Did, Dids};
use minca_record::json::{self, Text};
use minca_record::rules::{FirstVersion, Sight, check_final, check_rules};
use minca_record::topics::TagKey;
use minca_record::version::{Checked, Version, join};

use crate::rows::{StoredVersion, WaitingRow};
use crate::vetting::{Vetted, definition_of};

// Why versions are withdrawn (02 §9.4 B 5): the line of their key forks,
const LINE_FORKED: &str = "line-forked";
/// their key was revoked,
const KEY_REVOKED: &str = "key-revoked";
/// their author was removed, unassigned or stepped down,
const AUTHOR_REDUCED: &str = "author-reduced";
/// or a change that they rest on was struck; of an access change: it was itself.
const CHANGE_STRUCK: &str = "change-struck";
/// Of an access change: its author might not make it.
const CHANGE_REFUSED: &str = "change-refused";

/// What an access change takes in memory, beside what grows with what it says …
const EVENT: usize = 2 << 10;
/// … for each byte of it.
const EVENT_BYTE: usize = 1;

/// What standing needs to know beside the version itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Question<'a> {
    /// The version, which passed 02 §9 steps 1–7, with what it yields.
    pub(crate) vetted: &'a Vetted,
    /// The root of the first version its chain names; its own for `seq` 0 (02 §4.1).
    pub(crate) creator: &'a Did,
    /// What is held of that first version, once it was looked for.
    pub(crate) first: Option<FirstVersion<'a>>,
}

/// The answer of 02 §9.4, with the protocol's reason where there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It counts.
    Stands,
    /// Stored and passed on, and counts for nothing, for this reason.
    Withdrawn(&'static str),
    /// An access change, stored whether it counts or not: what came of it is to be
    /// asked ([`Judge::withdrawn`]) once the replay is done with it.
    Change,
    /// A stub that only its body can settle: stored as its record's history.
    Unsettled,
    /// Its writer saw access changes that are not known here.
    SeenMissing,
    /// No history names its root; any access change may.
    RootNotNamed,
    /// Never to be stored.
    Refused(&'static str),
    /// The replay isn't done with what came before: ask again.
    Replaying,
    /// The first version's body is asked about: ask again with it.
    FirstWanted,
}

/// What a stored access version is that no host can have stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored access version is corrupt")]
pub struct CorruptAccess;

/// Who may write what in a space, as far as its history is known here.
///
/// Judging runs ahead of the commit: events count from when they are placed. When a
/// commit fails they are forgotten, and the history is that of what is committed.
pub struct Judge {
    constitution: Constitution,
    sight: Sight,
    history: History,
    committed: BTreeMap<ContentId, Arc<Event>>,
    /// What each definition held says.
    definitions: HashMap<ContentId, DefinitionStatus>,
    /// The collections that some definition gave `fixed` fields. Where it was forgotten
    /// since, a body is read for nothing.
    fixed: HashSet<Box<str>>,
    /// Read keys that key changes in the history make, whatever became of them.
    made_read_keys: HashSet<Text>,
    /// Proofs that a key's line forks, whatever became of them.
    forks: HashSet<ContentId>,
    /// Bytes of the access versions stored.
    stored_bytes: usize,
}

impl fmt::Debug for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Judge")
            .field("events", &self.history.len())
            .finish_non_exhaustive()
    }
}

impl Judge {
    /// Of a space of which these access versions are stored. All of them are replayed,
    /// which takes too long for a thread that serves.
    ///
    /// # Errors
    /// A stored version reads as none.
    pub fn open(
        constitution: Constitution,
        access: &[StoredVersion],
    ) -> Result<Judge, CorruptAccess> {
        let mut judge = Judge {
            sight: match constitution.is_private() {
                true => Sight::Blind,
                false => Sight::Public(TagKey::of_public_space(constitution.id())),
            },
            history: History::new(&constitution),
            constitution,
            committed: BTreeMap::new(),
            definitions: HashMap::new(),
            fixed: HashSet::new(),
            made_read_keys: HashSet::new(),
            forks: HashSet::new(),
            stored_bytes: 0,
        };
        let mut dids = Dids::default();
        for stored in access {
            let checked = kept(stored, &mut dids).ok_or(CorruptAccess)?;
            // One that yields no event would not have been stored.
            let event = event_of_kept(&checked, judge.space()).map_err(|_| CorruptAccess)?;
            let definition = definition_of(&checked.version);
            let event = Arc::new(event);
            judge.add(&event, definition.as_ref());
            judge.keep(event, &checked.version);
        }
        while !judge.history.advance(u64::MAX) {}
        Ok(judge)
    }

    fn space(&self) -> ContentId {
        self.constitution.id()
    }

    fn add(&mut self, event: &Arc<Event>, definition: Option<&DefinitionStatus>) {
        self.history.add(Arc::clone(event));
        match &event.kind {
            Kind::Key { read_key, .. } => {
                self.made_read_keys.insert(read_key.clone());
            }
            Kind::Fork { .. } => {
                self.forks.insert(event.id);
            }
            _ => {}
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

    /// Whether the history names an account (03 §3.4): a founder, or one that was
    /// ever assigned a role.
    pub(crate) fn names(&self, account: &Did) -> bool {
        self.history.names(account)
    }

    /// Whether an account is a member now, and so a reader.
    pub(crate) fn is_member(&mut self, account: &Did) -> bool {
        self.history.is_member(account)
    }

    /// Whether an account was a reader once and is none now (03 §9.2, 04 §6.3).
    pub(crate) fn is_former_member(&mut self, account: &Did) -> bool {
        self.history.is_former_member(account)
    }

    /// Whether the space's key must be changed, since someone who holds it reads no more.
    pub(crate) fn key_is_due(&mut self) -> bool {
        self.history.key_is_due()
    }

    /// Whether the history names a waiting version's root, or the invite it joins by.
    pub(crate) fn names_author(&self, row: &WaitingRow) -> bool {
        self.names(&row.root)
            || row
                .invite
                .is_some_and(|key| self.history.knows_invite(&key))
    }

    /// The ids in `seen` that are neither in the history nor the constitution's.
    pub(crate) fn unknown_changes(&self, seen: &[ContentId]) -> impl Iterator<Item = ContentId> {
        let is_unknown = |id: &ContentId| *id != self.constitution.id() && !self.history.holds(id);
        seen.iter().copied().filter(is_unknown)
    }

    /// Goes on with the replay for about so many steps. True when it is done with all
    /// it has.
    pub(crate) fn advance(&mut self, steps: u64) -> bool {
        self.history.advance(steps)
    }

    /// Whether the replay is done with all it has.
    pub(crate) fn is_settled(&self) -> bool {
        self.history.is_settled()
    }

    /// Steps spent so far, on the replay and on judging.
    pub(crate) fn spent(&self) -> u64 {
        self.history.spent()
    }

    /// Whether a later version of this collection may be measured by its first.
    pub(crate) fn may_want_first(&self, collection: &str) -> bool {
        self.fixed.contains(collection)
    }

    /// Takes in what a version that is held says, if it says an access change.
    pub(crate) fn take_in(&mut self, vetted: &Vetted) {
        if let Some(Ok(event)) = &vetted.event {
            self.add(event, vetted.definition.as_ref());
        }
    }

    /// What a version says is stored now.
    pub(crate) fn committed(&mut self, vetted: &Vetted) {
        if let Some(Ok(event)) = &vetted.event {
            self.take_in(vetted);
            self.keep(Arc::clone(event), &vetted.checked.version);
        }
    }

    fn keep(&mut self, event: Arc<Event>, version: &Version) {
        let body = version.body_canonical().map_or(0, <[u8]>::len);
        if self.committed.insert(event.id, event).is_none() {
            self.stored_bytes += version.signed_part().len() + body;
        }
    }

    /// What it takes in memory, about: of the changes that are stored, and of the views made
    /// to judge by them.
    pub(crate) fn bytes(&self) -> usize {
        let events = self.committed.len() * EVENT + self.stored_bytes * EVENT_BYTE;
        events + self.history.remembered_bytes()
    }

    /// Whether it judges by events that are not stored.
    pub(crate) fn is_ahead(&self) -> bool {
        // All that is stored is in the history.
        self.history.len() > self.committed.len()
    }

    /// Forgets the events that are not stored.
    pub(crate) fn forget_uncommitted(&mut self) {
        if !self.is_ahead() {
            return;
        }
        self.history = History::new(&self.constitution);
        self.made_read_keys.clear();
        self.forks.clear();
        for event in std::mem::take(&mut self.committed).into_values() {
            self.add(&event, None);
            self.committed.insert(event.id, event);
        }
    }

    /// Why an access change doesn't count, once the replay is done with it; `None` where it does.
    pub(crate) fn withdrawn(&mut self, change: &ContentId) -> Option<&'static str> {
        match self.history.status(change) {
            Some(Status::Applied) => None,
            Some(Status::Refused(_)) => Some(CHANGE_REFUSED),
            _ => Some(CHANGE_STRUCK),
        }
    }

    /// Whether a read key is or was one of the space's.
    fn has_made(&self, read_key: &Did) -> bool {
        self.constitution.read_key() == Some(read_key)
            || self
                .made_read_keys
                .contains(&Text::from(read_key.to_string()))
    }

    /// The read key peers must prove, where the one they must prove so far is `known`:
    /// the current one, unless nothing in the history ever made the known one, which
    /// then is behind the operator who configured it.
    pub(crate) fn read_key(&mut self, known: &Did) -> Did {
        let spelled = Text::from(known.to_string());
        let is_made = self.has_made(known);
        let current = self.history.read_keys().pop();
        let current = current.filter(|current| is_made && *current != spelled);
        current
            .and_then(|current| Did::parse(current.as_str()?).ok())
            .unwrap_or(*known)
    }

    /// Whether the root was no member as its writer saw the space. Only the disarming of a
    /// stepdown can change that later.
    pub(crate) fn was_no_member(&mut self, checked: &Checked) -> bool {
        self.history.is_settled()
            && self
                .history
                .was_member(&checked.root, checked.version.seen())
                == Some(false)
    }

    /// Judges one version that passed 02 §9 steps 1–7. An access change that is to be
    /// stored counts from now on.
    pub(crate) fn judge(&mut self, question: &Question<'_>) -> Standing {
        match &question.vetted.event {
            Some(event) => self.judge_access(question, event.as_ref()),
            None => self.judge_record(question),
        }
    }

    /// 02 §9.4 A.
    fn judge_access(
        &mut self,
        question: &Question<'_>,
        event: Result<&Arc<Event>, &NoEvent>,
    ) -> Standing {
        if !question.vetted.checked.version.retain() {
            return Standing::Refused("access-not-retained");
        }
        let Ok(event) = event else {
            return Standing::Refused("no-event");
        };
        match self.history.admit(event) {
            Admission::Admitted => {}
            Admission::SeenMissing(_) => return Standing::SeenMissing,
            Admission::RootNotNamed => return Standing::RootNotNamed,
        }
        self.add(event, question.vetted.definition.as_ref());
        Standing::Change
    }

    /// 02 §9.4 B.
    fn judge_record(&mut self, question: &Question<'_>) -> Standing {
        if !self.is_settled() {
            return Standing::Replaying;
        }
        let judgement = self.judgement(&question.vetted.checked, question.creator);
        if !judgement.missing.is_empty() {
            return Standing::SeenMissing;
        }
        let version = &question.vetted.checked.version;
        let status = self.definition_status(version);
        if let Err(refusal) = status.check(version) {
            return Standing::Refused(refusal.reason());
        }
        let standing = match self.standing_of(&judgement) {
            standing @ (Standing::Stands | Standing::Withdrawn(_)) => standing,
            other => return other,
        };
        match self.check_definition(question, status.definition()) {
            Ok(()) => standing,
            Err(other) => other,
        }
    }

    /// How a version outside the access collections stands by the history.
    fn judgement(&mut self, checked: &Checked, creator: &Did) -> Judgement {
        let Checked {
            version,
            author,
            root,
        } = checked;
        let by_creator = root == creator;
        let body = Body::without_keys(version, self.constitution.is_private());
        let invocation =
            RecordInvocation::new(version.collection(), version.deleted(), by_creator, body);
        self.history.standing(
            &Record {
                root,
                author,
                seen: version.seen(),
                collection: version.collection(),
                place: version.log().n,
                invocation: &invocation,
            },
            None,
        )
    }

    /// Decodes a stored `sys.*` version that is not an access change, and says whether it stands under
    /// the current history (03 §5.1). `None` if it cannot be decoded.
    pub fn judge_stored(&mut self, stored: &StoredVersion) -> Option<(Checked, bool)> {
        let checked = kept(stored, &mut Dids::default())?;
        let stands = self.judgement(&checked, &checked.root).verdict == Verdict::Stands;
        Some((checked, stands))
    }

    /// Why a version that is stored would not be taken in by the history as it is now, by
    /// the protocol's word; `creator` is the root of its record's first version.
    ///
    /// Asked is only what no later change can have made otherwise. Rules aren't: which
    /// definition was in force for a writer changes with what strikes it.
    pub fn disowns(&mut self, vetted: &Vetted, creator: &Did) -> Option<&'static str> {
        let checked = &vetted.checked;
        let Some(event) = &vetted.event else {
            let judgement = self.judgement(checked, creator);
            let seen = checked.version.seen();
            return match judgement.verdict {
                // The version may have been allowed before the stepdown was disarmed.
                Verdict::Refused if self.history.includes_disarmed_stepdown(seen) => None,
                Verdict::Refused => Some("not-allowed"),
                Verdict::NotYet if !judgement.missing.is_empty() => Some("seen-missing"),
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

    fn standing_of(&self, judgement: &Judgement) -> Standing {
        match judgement.verdict {
            Verdict::Stands => Standing::Stands,
            Verdict::Withdrawn => Standing::Withdrawn(match judgement.step {
                Step::Judge(2) if judgement.by.is_some_and(|by| self.forks.contains(&by)) => {
                    LINE_FORKED
                }
                Step::Judge(2) => KEY_REVOKED,
                Step::Judge(4) => AUTHOR_REDUCED,
                _ => CHANGE_STRUCK,
            }),
            Verdict::Refused => Standing::Refused("not-allowed"),
            Verdict::NotYet => Standing::Unsettled,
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

    /// Steps 4 and 6–9: the rules of the definition in force.
    fn check_definition(
        &self,
        question: &Question<'_>,
        definition: Option<&Definition>,
    ) -> Result<(), Standing> {
        let Checked { version, root, .. } = &question.vetted.checked;
        let Some(definition) = definition else {
            return Ok(());
        };
        let refused =
            |refusal: minca_record::rules::RuleRefusal| Standing::Refused(refusal.reason());
        check_final(Some(definition), version).map_err(refused)?;
        let wants_first = definition.rules.fixed.is_some() && version.seq() > 0;
        let first = match question.first {
            Some(first) => first,
            None if wants_first && !version.deleted() => return Err(Standing::FirstWanted),
            None => FirstVersion::default(),
        };
        check_rules(
            &self.sight,
            Some(definition),
            version,
            &root.to_string(),
            first,
        )
        .map_err(refused)
    }
}

/// A stored version as it was checked when it came.
pub(crate) fn kept(stored: &StoredVersion, dids: &mut Dids) -> Option<Checked> {
    let written = join(
        &stored.envelope,
        stored.proof.as_deref(),
        stored.body.as_deref(),
    );
    let value = json::read(&written, json::MESSAGE_DEPTH).ok()?;
    Checked::kept(Version::shape(value).ok()?, dids)
}
