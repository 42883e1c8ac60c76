//! Judging and placing: 02 §9 steps 7 and 8, 05 §10.1.
//!
//! What comes here passed steps 1–6 in the pool. It is judged against the rows
//! read for it with the overlay over them, and what is stored goes on the
//! overlay at once, so that the next version of the same batch sees it.

use minca_record::content_id::ContentId;
use minca_record::files::named_files;
use minca_record::placement::{Form, Placed, RecordRow as PlacedRecord, place};
use minca_record::rules::FirstVersion;
use minca_record::version::{Parts, Version, follows};

use crate::Engine;
use crate::event::{Answer, Count, Effect, PeerId};
use crate::intake::Candidate;
use crate::judging::{Judging, ToJudge};
use crate::pending::{BatchBuilder, View};
use crate::rows::{Found, HeldVersion, RecordRow, VersionRow};
use crate::standing::{Question, Standing};

/// What becomes of a candidate.
enum Verdict {
    /// Held already in the form that would be kept: acknowledged, nothing stored.
    Held,
    /// To be placed; whether it counts is for readers. Of an access change it is known
    /// as it lands.
    Store(Option<Answer>),
    /// To be placed, though it counts for nothing, for this reason.
    Withdrawn(&'static str),
    /// To wait, for this reason. The ids are its absent `prev` and `genesis`.
    Later(Vec<ContentId>, &'static str),
    Refused(&'static str),
    /// To be judged again once the replay is done with what came before it.
    NotYet,
    /// To be judged again with the body of its record's first version.
    Unread,
    /// Its files were withheld, and are to be fetched now.
    Released,
    /// They are withheld on.
    Withheld,
}

impl Engine {
    /// Judges candidates in order and places what is to be stored, until that took
    /// enough of the thread. False when some are left that could be judged on.
    pub(crate) fn judge_batch(&mut self, mut to_judge: ToJudge) -> bool {
        let enough = self.judge.spent().saturating_add(self.config.replay_steps);
        while let Some(candidate) = to_judge.candidates.pop_front() {
            to_judge.read_first_body(&candidate);
            let (payer, is_change) = (candidate.payer, candidate.vetted.event.is_some());
            let spent = self.judge.spent();
            let verdict = self.verdict(&candidate, &to_judge);
            self.judged(payer, is_change, spent);
            match verdict {
                Verdict::NotYet => {
                    to_judge.candidates.push_front(candidate);
                    self.intake.judging = Some(Judging::Read(to_judge));
                    return true;
                }
                Verdict::Unread => {
                    to_judge.candidates.push_front(candidate);
                    self.intake.try_again(to_judge.candidates.into());
                    return true;
                }
                verdict => self.carry_out(verdict, candidate, &to_judge.found),
            }
            if self.judge.spent() >= enough && !to_judge.candidates.is_empty() {
                self.intake.judging = Some(Judging::Read(to_judge));
                return false;
            }
        }
        true
    }

    fn carry_out(&mut self, verdict: Verdict, candidate: Candidate, found: &Found) {
        let id = candidate.id();
        let is_committed =
            self.intake.overlay.version(&id).is_none() && found.versions.contains_key(&id);
        self.intake.settle_doubt(id, is_committed);
        match verdict {
            Verdict::Held => {
                self.count(Count::Answer(Answer::Held));
                // After a commit that only seemed to fail the judge doesn't know of it.
                self.judge.take_in(&candidate.vetted);
                self.intake.group.stored.push(candidate);
            }
            Verdict::Store(answer) => {
                if let Some(answer) = answer {
                    self.count(Count::Answer(answer));
                }
                self.store(candidate, found, true);
            }
            Verdict::Withdrawn(reason) => {
                self.count(Count::Answer(Answer::Withdrawn));
                self.count(Count::Withdrawn(reason));
                // What doesn't stand may take nobody's room (05 §16.6).
                self.store(candidate, found, false);
            }
            Verdict::Later(missing, reason) => self.defer(candidate, missing, reason),
            Verdict::Refused(reason) if self.judge.is_ahead() => {
                self.intake.group.refused.push((candidate, reason));
            }
            Verdict::Refused(reason) => self.refuse(&candidate, reason),
            Verdict::Released => {
                let files = named_files(candidate.version());
                self.intake.group.batch.release(id, files);
                self.intake.group.stored.push(candidate);
                self.withheld.judged();
            }
            Verdict::Withheld => self.withheld.judged(),
            Verdict::NotYet | Verdict::Unread => {}
        }
    }

    fn store(&mut self, candidate: Candidate, found: &Found, may_have_files: bool) {
        self.place(&candidate, found, may_have_files);
        self.intake.group.stored.push(candidate);
    }

    fn verdict(&mut self, candidate: &Candidate, to_judge: &ToJudge) -> Verdict {
        let verdict = self.verdict_of_arriving(candidate, to_judge);
        if !candidate.is_withheld {
            return verdict;
        }
        match verdict {
            Verdict::NotYet | Verdict::Unread => verdict,
            Verdict::Store(Some(Answer::Stands | Answer::Unsettled)) => Verdict::Released,
            _ => Verdict::Withheld,
        }
    }

    /// The verdict on a version as it comes. One whose files are withheld is judged as if it came
    /// now, for as long as it is held whole.
    fn verdict_of_arriving(&mut self, candidate: &Candidate, to_judge: &ToJudge) -> Verdict {
        let view = View {
            overlay: &self.intake.overlay,
            found: &to_judge.found,
        };
        let version = &candidate.vetted.checked.version;
        let is_settled = |held: &HeldVersion| match candidate.is_withheld {
            true => !held.whole,
            false => !would_complete(version, held, &view),
        };
        if view.version(&version.id()).is_some_and(is_settled) {
            return Verdict::Held;
        }
        let root = candidate.vetted.checked.root;
        let held_at = |id| view.version(&id).map(HeldVersion::chain_place);
        let prev = version.prev().and_then(held_at);
        let genesis = version.genesis().and_then(held_at);
        let chain = match follows(version, prev.as_ref(), genesis.as_ref()) {
            Ok(chain) => chain,
            Err(refusal) => return Verdict::Refused(refusal.reason()),
        };
        if let Some(reason) = chain.reason() {
            if candidate.vetted.event.is_none()
                && self.judge.was_no_member(&candidate.vetted.checked)
            {
                return Verdict::Refused("not-allowed");
            }
            let missing = [version.prev(), version.genesis()].into_iter().flatten();
            let missing = missing.filter(|id| view.version(id).is_none()).collect();
            return Verdict::Later(missing, reason);
        }
        let first = version.genesis().and_then(|id| view.version(&id));
        let creator = first.map_or(root, |first| first.root);
        let first = first.map(|first| FirstVersion {
            retain: first.retain,
            body: match view.overlay.first(&first.id) {
                Some(placed) => placed.body(),
                None => to_judge.first_body(&first.id),
            },
        });
        let standing = self.judge.judge(&Question {
            vetted: &candidate.vetted,
            creator: &creator,
            first: candidate.first_read.then(|| first.unwrap_or_default()),
        });
        match standing {
            Standing::Stands => Verdict::Store(Some(Answer::Stands)),
            Standing::Withdrawn(reason) => Verdict::Withdrawn(reason),
            Standing::Unsettled => Verdict::Store(Some(Answer::Unsettled)),
            Standing::Change => Verdict::Store(None),
            Standing::SeenMissing => Verdict::Later(Vec::new(), "seen-missing"),
            Standing::RootNotNamed => Verdict::Later(Vec::new(), "root-not-named"),
            Standing::Refused(reason) => Verdict::Refused(reason),
            Standing::Replaying => Verdict::NotYet,
            Standing::FirstWanted => Verdict::Unread,
        }
    }

    /// Places a version (05 §10.1), on the overlay and in the group's batch.
    fn place(&mut self, candidate: &Candidate, found: &Found, may_have_files: bool) {
        let version = &candidate.vetted.checked.version;
        let group = self.intake.group_number;
        let arriving = Placed::from(version);
        let view = View {
            overlay: &self.intake.overlay,
            found,
        };
        let row = view.record(version.key()).cloned();
        let current = row
            .as_ref()
            .and_then(|row| view.version(&row.current))
            .cloned();
        let held = view.version(&version.id()).cloned();
        let placed_row = row
            .as_ref()
            .zip(current.as_ref())
            .map(|(row, current)| PlacedRecord {
                current: current.placed(),
                first: row.first,
            });
        let held_form = held.as_ref().map(|held| held.placed().form);
        let placement = place(placed_row.as_ref(), &arriving, held_form);

        let batch = &mut self.intake.group.batch;
        let overlay = &mut self.intake.overlay;
        match (placement.keep, held) {
            (Some(form), None) => {
                let row = version_row(candidate, form);
                overlay.put_version(group, row.held());
                overlay.put_first(group, &candidate.vetted);
                batch.keep(row);
                if self.is_read_back && candidate.peer == PeerId::BUCKET {
                    batch.is_in_bucket(version.id());
                }
                if form == Form::Whole {
                    name_files(batch, version, may_have_files);
                }
            }
            (Some(Form::Whole), Some(held)) => {
                if let Some(body) = version.body_canonical() {
                    batch.fill(held.id, body.to_vec());
                    name_files(batch, version, may_have_files);
                    overlay.put_version(
                        group,
                        HeldVersion {
                            whole: true,
                            ..held
                        },
                    );
                }
            }
            (Some(Form::Stub), Some(held)) => {
                batch.drop_body(held.id);
                overlay.put_version(
                    group,
                    HeldVersion {
                        whole: false,
                        ..held
                    },
                );
            }
            (None, _) => {}
        }
        if let Some(dropped) = placement.drop_body
            && let Some(current) = current.filter(|current| current.id == dropped)
        {
            batch.drop_body(dropped);
            overlay.put_version(
                group,
                HeldVersion {
                    whole: false,
                    ..current
                },
            );
        }
        if placement.set_current || placement.set_first.is_some() {
            let kept_current = row.as_ref().map(|row| row.current);
            let kept_first = row.as_ref().and_then(|row| row.first);
            let row = RecordRow {
                key: version.key().to_owned(),
                current: kept_current
                    .filter(|_| !placement.set_current)
                    .unwrap_or(arriving.id),
                first: placement.set_first.or(kept_first),
            };
            overlay.put_record(group, row.clone());
            batch.record(row);
        }
    }

    /// Drops a version and remembers it as refused from its sender (02 §9.5).
    pub(crate) fn refuse(&mut self, candidate: &Candidate, reason: &'static str) {
        self.count(Count::Answer(Answer::Refused));
        self.count(Count::Refused(reason));
        self.waiting.settle(&candidate.id(), candidate.bytes);
        self.remember_refused(candidate.did, candidate.id(), reason);
        self.one_of_take_done(candidate.take);
    }

    pub(crate) fn count(&mut self, count: Count) {
        self.effects.push(Effect::Count(count));
    }
}

/// Has the files kept that a version names which is kept whole, or withholds them.
fn name_files(batch: &mut BatchBuilder, version: &Version, may_have_files: bool) {
    let files = named_files(version);
    match may_have_files {
        true => batch.files(version.id(), files),
        false if !files.is_empty() => batch.withhold(version.id()),
        false => {}
    }
}

/// Whether a copy of a held version brings a body that is to be kept: it is
/// whole, a stub is held, and that is current or retained (05 §10.1).
fn would_complete(version: &Version, held: &HeldVersion, view: &View<'_>) -> bool {
    let is_current = || {
        view.record(version.key())
            .is_some_and(|row| row.current == held.id)
    };
    !held.whole && !version.is_stub() && (held.retain || is_current())
}

/// A version as it is written: its pieces, without its body where it is kept as a stub.
fn version_row(candidate: &Candidate, form: Form) -> VersionRow {
    let version = &candidate.vetted.checked.version;
    let parts = Parts::split(version);
    VersionRow {
        id: version.id(),
        collection: version.collection().to_owned(),
        timestamp: version.item().0,
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: candidate.vetted.checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body.filter(|_| form == Form::Whole),
    }
}
