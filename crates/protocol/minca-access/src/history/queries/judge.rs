//! Judges a record against the access history (03 §5.1), including the steps of its standing that
//! depend on the history (03 §5.2 steps 5 to 8 and 10).

use std::cell::OnceCell;
use std::fmt;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::definition::is_sealed_body;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::requirement::{RECORD_DELETE, RECORD_WRITE};
use minca_record::version::Version;

use crate::history::History;
use crate::history::collections::EventIndex;
use crate::history::collections::bit_set::BitSet;
use crate::history::collections::interner::Name;
use crate::history::resolver::arena::Change;
use crate::history::resolver::permission::{Arguments, BodyMode, Invocation};
use crate::history::resolver::seen::{SeenView, closure, resolve_heads};
use crate::history::resolver::view::View;
use crate::history::resolver::work::Work;

/// The fields of a version that the history needs to judge it.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The account on whose behalf the version was signed.
    pub root: &'a Did,
    /// The key that signed it.
    pub author: &'a Did,
    /// The history heads in its `seen` member.
    pub seen: &'a [ContentId],
    /// Its collection.
    pub collection: &'a str,
    /// Its position in the author's line for the collection (`log.n`).
    pub log_position: u64,
    /// The command that its writer must have been allowed to invoke.
    pub invocation: &'a RecordInvocation<'a>,
}

/// The command that a version invokes, and its arguments (03 §5.2 step 6). Arguments are built
/// lazily, and the body is copied only if a policy reads it.
#[derive(Clone, Debug)]
pub struct RecordInvocation<'a> {
    collection: &'a str,
    deletes: bool,
    by_creator: bool,
    body: Body<'a>,
    arguments: OnceCell<Object>,
    arguments_with_body: OnceCell<Object>,
}

/// A version's body as available to this peer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Body<'a> {
    /// The plaintext body, or `None` if there is none, as in a delete.
    Readable(Option<&'a Value>),
    /// The body is sealed and this peer has no key.
    Sealed,
    /// The version arrived as a stub at a peer that can read the space.
    Stub,
}

impl<'a> Body<'a> {
    /// A version's body at a peer that holds no space key (03 §2.2). A sealed body is unreadable
    /// in a public space too, and a stub in a private space is assumed to be sealed.
    pub fn without_keys(version: &'a Version, is_private: bool) -> Body<'a> {
        match version.body() {
            _ if version.deleted() => Body::Readable(None),
            Some(body) if is_sealed_body(body) => Body::Sealed,
            Some(body) => Body::Readable(Some(body)),
            None if is_private => Body::Sealed,
            None => Body::Stub,
        }
    }
}

impl<'a> RecordInvocation<'a> {
    /// The invocation for a write or delete in `collection`. `by_creator` is true if the version
    /// has the same root as the record's first version (02 §4.1).
    pub fn new(
        collection: &'a str,
        deletes: bool,
        by_creator: bool,
        body: Body<'a>,
    ) -> RecordInvocation<'a> {
        RecordInvocation {
            collection,
            deletes,
            by_creator,
            body,
            arguments: OnceCell::new(),
            arguments_with_body: OnceCell::new(),
        }
    }

    /// Whether `account` may make this invocation. If `trust_body` is set, policy statements about
    /// an unavailable body are assumed to hold (03 §2.2).
    fn is_allowed(&self, view: View<'_>, account: Name, trust_body: bool, work: &mut Work) -> bool {
        if self.collection.starts_with("sys.") {
            return view.is_member(account, work);
        }
        let body = match self.body {
            // A delete has no body argument, so every peer can evaluate its policies in full.
            _ if self.deletes => BodyMode::Readable,
            Body::Readable(_) => BodyMode::Readable,
            Body::Sealed | Body::Stub if trust_body => BodyMode::Trusted,
            Body::Sealed | Body::Stub => BodyMode::Missing,
        };
        let invocation = Invocation {
            cmd: if self.deletes {
                RECORD_DELETE
            } else {
                RECORD_WRITE
            },
            arguments: self,
            body,
        };
        view.may(account, invocation, work)
    }

    fn base_arguments(&self) -> Object {
        let mut arguments = Object::new();
        arguments.insert("collection", self.collection);
        arguments.insert("byCreator", self.by_creator);
        arguments
    }
}

impl Arguments for RecordInvocation<'_> {
    fn without_body(&self) -> &Object {
        self.arguments.get_or_init(|| self.base_arguments())
    }

    fn with_body(&self) -> (&Object, u64) {
        let body = match self.body {
            Body::Readable(Some(body)) if !self.deletes => body,
            _ => return (self.without_body(), 1),
        };
        let arguments = self.arguments_with_body.get_or_init(|| {
            let mut arguments = self.base_arguments();
            arguments.insert("body", body.clone());
            arguments
        });
        (arguments, count_values(body) as u64)
    }
}

fn count_values(value: &Value) -> usize {
    match value {
        Value::Array(elements) => 1 + elements.iter().map(count_values).sum::<usize>(),
        Value::Object(object) => {
            1 + object
                .iter()
                .map(|(_, value)| count_values(value))
                .sum::<usize>()
        }
        _ => 1,
    }
}

/// The result of judging a record against the access history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The record counts.
    Stands,
    /// The record is stored but does not count.
    Withdrawn,
    /// The writer was not allowed to write it.
    Refused,
    /// The record cannot be judged until more data arrives.
    NotYet,
}

impl Verdict {
    /// A stable machine-readable name.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Stands => "stands",
            Verdict::Withdrawn => "withdrawn",
            Verdict::Refused => "refused",
            Verdict::NotYet => "not-yet",
        }
    }
}

/// The step of part 03 that produced a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A step of §5.1 (`judge`).
    Judge(u8),
    /// A step of §5.2 (standing).
    Standing(u8),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Judge(number) => write!(f, "5.1.{number}"),
            Step::Standing(number) => write!(f, "5.2.{number}"),
        }
    }
}

/// A verdict with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerdictDetails {
    /// The verdict.
    pub verdict: Verdict,
    /// The step that produced the verdict.
    pub step: Step,
    /// The protocol's reason code (02 §9.4 B), unless the record stands.
    pub reason: Option<&'static str>,
    /// The revoke, fork proof or reduction that withdrew the record.
    pub withdrawn_by: Option<ContentId>,
    /// For [`Verdict::NotYet`], the ids that must be placed first.
    pub missing: Vec<ContentId>,
}

impl VerdictDetails {
    fn new(verdict: Verdict, step: Step) -> VerdictDetails {
        let reason = match step {
            Step::Standing(5) | Step::Judge(1) => Some("seen-missing"),
            Step::Standing(7) | Step::Judge(3) => Some("not-allowed"),
            Step::Standing(8) => Some("stub"),
            Step::Judge(2) => Some("key-revoked"),
            Step::Judge(4) => Some("author-reduced"),
            Step::Judge(5) => Some("change-struck"),
            Step::Standing(_) | Step::Judge(_) => None,
        };
        VerdictDetails {
            verdict,
            step,
            reason,
            withdrawn_by: None,
            missing: Vec::new(),
        }
    }

    fn not_yet(step: Step, missing: Vec<ContentId>) -> VerdictDetails {
        VerdictDetails {
            missing,
            ..VerdictDetails::new(Verdict::NotYet, step)
        }
    }
}

impl History {
    /// Runs `judge` (03 §5.1). `within` is the `seen` of a version that cites the record. Peers
    /// pass `None` when judging a version's standing.
    pub fn judge(&mut self, record: &Record<'_>, within: Option<&[ContentId]>) -> VerdictDetails {
        self.settle();
        match resolve_heads(&self.arena, record.seen) {
            Ok(heads) => self.judge_resolved(record, heads, within, None),
            Err(mut missing) => {
                let within = within.map(|within| resolve_heads(&self.arena, within));
                missing.extend(within.and_then(Result::err).unwrap_or_default());
                VerdictDetails::not_yet(Step::Judge(1), missing)
            }
        }
    }

    /// Runs the history's part of the standing check for a record outside the access collections
    /// (03 §5.2 steps 5, 7, 8 and 10).
    pub fn standing(
        &mut self,
        record: &Record<'_>,
        within: Option<&[ContentId]>,
    ) -> VerdictDetails {
        self.settle();
        let heads = match resolve_heads(&self.arena, record.seen) {
            Ok(heads) => heads,
            Err(missing) => return VerdictDetails::not_yet(Step::Standing(5), missing),
        };
        let root = self.arena.names.get_did(record.root);
        let seen = self.seen_view(&heads);
        let view = seen.seen_as(&self.arena, &self.validity);
        // Only members hold permissions, so this also checks membership.
        if !record.is_allowed(root, view, true, &mut self.work) {
            return VerdictDetails::new(Verdict::Refused, Step::Standing(7));
        }
        let is_stub = record.invocation.body == Body::Stub;
        if is_stub && !record.is_allowed(root, view, false, &mut self.work) {
            return VerdictDetails::new(Verdict::NotYet, Step::Standing(8));
        }
        self.judge_resolved(record, heads, within, Some(seen))
    }

    /// Runs `judge` once `seen` has been resolved to `heads`. If `checked_view` is given, step 3
    /// has already passed in that view.
    fn judge_resolved(
        &mut self,
        record: &Record<'_>,
        heads: Vec<EventIndex>,
        within: Option<&[ContentId]>,
        checked_view: Option<Arc<SeenView>>,
    ) -> VerdictDetails {
        let within = match within
            .map(|within| resolve_heads(&self.arena, within))
            .transpose()
        {
            Ok(within) => within.map(|within| (closure(&self.arena, &within), within)),
            Err(missing) => return VerdictDetails::not_yet(Step::Judge(1), missing),
        };
        let citer_view = within.as_ref().map(|(ancestors, _)| ancestors);
        let root = self.arena.names.get_did(record.root);

        if let Some(by) = self.withdrawing_revoke(record, root, citer_view) {
            return self.withdrawn(2, Some(by));
        }

        let seen = match checked_view {
            Some(seen) => seen,
            None => {
                let seen = self.seen_view(&heads);
                let view = seen.seen_as(&self.arena, &self.validity);
                if !record.is_allowed(root, view, true, &mut self.work) {
                    return VerdictDetails::new(Verdict::Refused, Step::Judge(3));
                }
                seen
            }
        };

        if let Some(by) = self.withdrawing_reduction(record, root, &seen.events, citer_view) {
            return self.withdrawn(4, Some(by));
        }

        let is_allowed = match within {
            None if seen.views_agree() => true,
            None => {
                let at = seen.at(&self.arena, &self.validity);
                record.is_allowed(root, at, true, &mut self.work)
            }
            Some((_, within)) => self.at_within(heads, within, |view, work| {
                record.is_allowed(root, view, true, work)
            }),
        };
        if !is_allowed {
            return self.withdrawn(5, None);
        }
        VerdictDetails::new(Verdict::Stands, Step::Judge(6))
    }

    /// Step 2: finds an applied revoke of the record's key by the same root that does not cover the
    /// record, or an applied fork proof at or before its log position.
    fn withdrawing_revoke(
        &self,
        record: &Record<'_>,
        root: Option<Name>,
        within: Option<&BitSet>,
    ) -> Option<EventIndex> {
        if self.strike_index.revokes.is_empty() && self.strike_index.forks.is_empty() {
            return None;
        }
        let names = &self.arena.names;
        let author = names.get_did(record.author)?;
        let counts = |index: &EventIndex| {
            self.validity.valid.contains(*index)
                && within.is_none_or(|ancestors| ancestors.contains(*index))
        };

        let revokes = root.and_then(|root| self.strike_index.revokes.get(&(author, root)));
        let mut revokes = revokes.into_iter().flatten().copied();
        let revoke = revokes.find(|revoke| counts(revoke) && !self.covers(*revoke, record));
        if revoke.is_some() {
            return revoke;
        }

        let collection = names.get(&Text::from(record.collection))?;
        let forks = self.strike_index.forks.get(&(author, collection));
        let reaches = |fork: &EventIndex| match self.arena.event(*fork).change {
            Change::Fork { from, .. } => from <= record.log_position,
            _ => false,
        };
        let mut forks = forks.into_iter().flatten().copied();
        forks.find(|fork| counts(fork) && reaches(fork))
    }

    /// Step 4: finds an applied reduction of the root that the writer had not seen and that does
    /// not cover the record. Disarmed stepdowns are not reductions.
    fn withdrawing_reduction(
        &mut self,
        record: &Record<'_>,
        root: Option<Name>,
        ancestors: &BitSet,
        within: Option<&BitSet>,
    ) -> Option<EventIndex> {
        let reductions = self.strike_index.account_reductions.get(&root?)?;
        self.work.spent += reductions.len() as u64;
        let withdraws = |index: &EventIndex| {
            self.validity.valid.contains(*index)
                && !self.strike_index.disarmed.contains(*index)
                && !ancestors.contains(*index)
                && within.is_none_or(|within| within.contains(*index))
                && !self.covers(*index, record)
        };
        reductions.iter().copied().find(withdraws)
    }

    fn covers(&self, reduction: EventIndex, record: &Record<'_>) -> bool {
        let cutoff = &self.arena.event(reduction).event.cutoff;
        if cutoff.is_empty() {
            return false;
        }
        let author = Text::from(record.author.to_string());
        let collection = Text::from(record.collection);
        cutoff.covers(&author, &collection, record.log_position)
    }

    fn withdrawn(&self, step: u8, by: Option<EventIndex>) -> VerdictDetails {
        let mut details = VerdictDetails::new(Verdict::Withdrawn, Step::Judge(step));
        if let Some(by) = by {
            details.withdrawn_by = Some(*self.arena.id(by));
            if matches!(self.arena.event(by).change, Change::Fork { .. }) {
                details.reason = Some("line-forked");
            }
        }
        details
    }
}

impl Record<'_> {
    /// Whether the record's root may make its invocation. `root` is `None` if the history never
    /// mentions the account.
    fn is_allowed(
        &self,
        root: Option<Name>,
        view: View<'_>,
        trust_body: bool,
        work: &mut Work,
    ) -> bool {
        root.is_some_and(|root| {
            let invocation = self.invocation;
            invocation.is_allowed(view, root, trust_body, work)
        })
    }
}
