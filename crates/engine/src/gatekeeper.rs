//! Judges and places validated versions (02 §9 steps 7 and 8, 05 §10.1).
//!
//! A version is judged against the rows read for it, with the overlay on top. An accepted version
//! goes on the overlay immediately, so the next version of the same batch sees it.

use minca_record::content_id::ContentId;
use minca_record::files::file_refs;
use minca_record::placement::{PlacedVersion, RecordRow as PlacedRecord, VersionForm, place};
use minca_record::rules::FirstVersion;
use minca_record::version::{Version, VersionParts, check_chain_links};

use crate::Engine;
use crate::event::{Effect, Metric, PeerId, Verdict};
use crate::judge::{JudgeInput, Standing};
use crate::overlay::{BatchBuilder, View};
use crate::pipeline::Candidate;
use crate::round::{Round, RoundState};
use crate::rows::{RecordRow, RowSet, VersionMeta, VersionRow};

/// What to do with a candidate.
enum Decision {
    /// Already stored in this form; only acknowledge it.
    Duplicate,
    /// Place it. The verdict of an access change is not known until the replay has run.
    Store(Option<Verdict>),
    /// Place it as withdrawn, for this reason.
    Withdrawn(&'static str),
    /// Add it to the waiting set, for this reason. The ids are its absent `prev` and `genesis`.
    Later(Vec<ContentId>, &'static str),
    Refused(&'static str),
    /// Judge it again once the replay has caught up.
    AwaitReplay,
    /// Judge it again with the body of its record's first version.
    NeedsFirstBody,
    /// Fetch its previously withheld files.
    Released,
    /// Keep withholding its files.
    Withheld,
}

impl Engine {
    /// Judges and places candidates in order. Returns false if the step budget ran out first.
    pub(crate) fn judge_batch(&mut self, mut round: Round) -> bool {
        let step_limit = self.judge.spent().saturating_add(self.config.replay_steps);
        while let Some(candidate) = round.candidates.pop_front() {
            round.parse_first_body(&candidate);
            let (requester, is_change) = (candidate.requester, candidate.validated.event.is_some());
            let spent = self.judge.spent();
            let verdict = self.decide(&candidate, &round);
            self.charge_judging(requester, is_change, spent);
            match verdict {
                Decision::AwaitReplay => {
                    round.candidates.push_front(candidate);
                    self.pipeline.judging = Some(RoundState::Ready(round));
                    return true;
                }
                Decision::NeedsFirstBody => {
                    round.candidates.push_front(candidate);
                    self.pipeline.requeue(round.candidates.into());
                    return true;
                }
                verdict => self.apply_decision(verdict, candidate, &round.rows),
            }
            if self.judge.spent() >= step_limit && !round.candidates.is_empty() {
                self.pipeline.judging = Some(RoundState::Ready(round));
                return false;
            }
        }
        true
    }

    fn apply_decision(&mut self, decision: Decision, candidate: Candidate, rows: &RowSet) {
        let id = candidate.id();
        let is_committed =
            self.pipeline.overlay.version(&id).is_none() && rows.versions.contains_key(&id);
        self.pipeline.settle_doubt(id, is_committed);
        match decision {
            Decision::Duplicate => {
                self.record(Metric::Judged(Verdict::Duplicate));
                // The judge is unaware of it if its commit was wrongly reported as failed.
                self.judge.observe(&candidate.validated);
                self.pipeline.group.stored.push(candidate);
            }
            Decision::Store(answer) => {
                if let Some(answer) = answer {
                    self.record(Metric::Judged(answer));
                }
                self.store(candidate, rows, true);
            }
            Decision::Withdrawn(reason) => {
                self.record(Metric::Judged(Verdict::Withdrawn));
                self.record(Metric::Withdrawn(reason));
                // A version that does not stand must not use anyone's file quota (05 §16.6).
                self.store(candidate, rows, false);
            }
            Decision::Later(missing, reason) => self.defer(candidate, missing, reason),
            Decision::Refused(reason) if self.judge.has_uncommitted() => {
                self.pipeline.group.refused.push((candidate, reason));
            }
            Decision::Refused(reason) => self.refuse(&candidate, reason),
            Decision::Released => {
                let files = file_refs(candidate.version());
                self.pipeline.group.batch.release(id, files);
                self.pipeline.group.stored.push(candidate);
                self.withheld.judged();
            }
            Decision::Withheld => self.withheld.judged(),
            Decision::AwaitReplay | Decision::NeedsFirstBody => {}
        }
    }

    fn store(&mut self, candidate: Candidate, rows: &RowSet, may_have_files: bool) {
        self.place(&candidate, rows, may_have_files);
        self.pipeline.group.stored.push(candidate);
    }

    fn decide(&mut self, candidate: &Candidate, round: &Round) -> Decision {
        let verdict = self.decide_as_new(candidate, round);
        if !candidate.is_withheld {
            return verdict;
        }
        match verdict {
            Decision::AwaitReplay | Decision::NeedsFirstBody => verdict,
            Decision::Store(Some(Verdict::Stands | Verdict::Unsettled)) => Decision::Released,
            _ => Decision::Withheld,
        }
    }

    /// Decides as for a new arrival. A withheld version is treated as new while it is stored whole.
    fn decide_as_new(&mut self, candidate: &Candidate, round: &Round) -> Decision {
        let view = View {
            overlay: &self.pipeline.overlay,
            rows: &round.rows,
        };
        let version = &candidate.validated.checked.version;
        let is_settled = |stored: &VersionMeta| match candidate.is_withheld {
            true => !stored.whole,
            false => !would_complete(version, stored, &view),
        };
        if view.version(&version.id()).is_some_and(is_settled) {
            return Decision::Duplicate;
        }
        let root = candidate.validated.checked.root;
        let position = |id| view.version(&id).map(VersionMeta::chain_position);
        let prev = version.prev().and_then(position);
        let genesis = version.genesis().and_then(position);
        let chain = match check_chain_links(version, prev.as_ref(), genesis.as_ref()) {
            Ok(chain) => chain,
            Err(refusal) => return Decision::Refused(refusal.reason()),
        };
        if let Some(reason) = chain.reason() {
            if candidate.validated.event.is_none()
                && self.judge.was_not_a_member(&candidate.validated.checked)
            {
                return Decision::Refused("not-allowed");
            }
            let missing = [version.prev(), version.genesis()].into_iter().flatten();
            let missing = missing.filter(|id| view.version(id).is_none()).collect();
            return Decision::Later(missing, reason);
        }
        let first = version.genesis().and_then(|id| view.version(&id));
        let creator = first.map_or(root, |first| first.root);
        let first = first.map(|first| FirstVersion {
            retain: first.retain,
            body: match view.overlay.first(&first.id) {
                Some(placed) => placed.body(),
                None => round.first_body(&first.id),
            },
        });
        let standing = self.judge.judge(&JudgeInput {
            validated: &candidate.validated,
            creator: &creator,
            first: candidate.has_first.then(|| first.unwrap_or_default()),
        });
        match standing {
            Standing::Stands => Decision::Store(Some(Verdict::Stands)),
            Standing::Withdrawn(reason) => Decision::Withdrawn(reason),
            Standing::Unsettled => Decision::Store(Some(Verdict::Unsettled)),
            Standing::Change => Decision::Store(None),
            Standing::SeenMissing => Decision::Later(Vec::new(), "seen-missing"),
            Standing::RootNotNamed => Decision::Later(Vec::new(), "root-not-named"),
            Standing::Refused(reason) => Decision::Refused(reason),
            Standing::Replaying => Decision::AwaitReplay,
            Standing::NeedsFirstBody => Decision::NeedsFirstBody,
        }
    }

    /// Places a version (05 §10.1), on the overlay and in the group's batch.
    fn place(&mut self, candidate: &Candidate, rows: &RowSet, may_have_files: bool) {
        let version = &candidate.validated.checked.version;
        let group = self.pipeline.group_number;
        let arriving = PlacedVersion::from(version);
        let view = View {
            overlay: &self.pipeline.overlay,
            rows,
        };
        let row = view.record(version.key()).cloned();
        let current = row
            .as_ref()
            .and_then(|row| view.version(&row.current))
            .cloned();
        let stored = view.version(&version.id()).cloned();
        let placed_row = row
            .as_ref()
            .zip(current.as_ref())
            .map(|(row, current)| PlacedRecord {
                current: current.placed(),
                first: row.first,
            });
        let stored_form = stored.as_ref().map(|stored| stored.placed().form);
        let placement = place(placed_row.as_ref(), &arriving, stored_form);

        let batch = &mut self.pipeline.group.batch;
        let overlay = &mut self.pipeline.overlay;
        match (placement.store_as, stored) {
            (Some(form), None) => {
                let row = version_row(candidate, form);
                overlay.put_version(group, row.meta());
                overlay.put_first(group, &candidate.validated);
                batch.insert(row);
                if self.is_restoring && candidate.peer == PeerId::BUCKET {
                    batch.mark_in_bucket(version.id());
                }
                if form == VersionForm::Whole {
                    name_files(batch, version, may_have_files);
                }
            }
            (Some(VersionForm::Whole), Some(stored)) => {
                if let Some(body) = version.body_canonical() {
                    batch.add_body(stored.id, body.to_vec());
                    name_files(batch, version, may_have_files);
                    overlay.put_version(
                        group,
                        VersionMeta {
                            whole: true,
                            ..stored
                        },
                    );
                }
            }
            (Some(VersionForm::Stub), Some(stored)) => {
                batch.drop_body(stored.id);
                overlay.put_version(
                    group,
                    VersionMeta {
                        whole: false,
                        ..stored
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
                VersionMeta {
                    whole: false,
                    ..current
                },
            );
        }
        if placement.set_current || placement.set_first.is_some() {
            let old_current = row.as_ref().map(|row| row.current);
            let old_first = row.as_ref().and_then(|row| row.first);
            let row = RecordRow {
                key: version.key().to_owned(),
                current: old_current
                    .filter(|_| !placement.set_current)
                    .unwrap_or(arriving.id),
                first: placement.set_first.or(old_first),
            };
            overlay.put_record(group, row.clone());
            batch.put_record(row);
        }
    }

    /// Drops a version and caches the refusal for its sender (02 §9.5).
    pub(crate) fn refuse(&mut self, candidate: &Candidate, reason: &'static str) {
        self.record(Metric::Judged(Verdict::Refused));
        self.record(Metric::Refused(reason));
        self.waiting.settle(&candidate.id(), candidate.bytes);
        self.cache_refusal(candidate.did, candidate.id(), reason);
        self.complete_version(candidate.batch);
    }

    pub(crate) fn record(&mut self, record: Metric) {
        self.effects.push(Effect::Metric(record));
    }
}

/// Schedules or withholds the files named by a version that is stored whole.
fn name_files(batch: &mut BatchBuilder, version: &Version, may_have_files: bool) {
    let files = file_refs(version);
    match may_have_files {
        true => batch.add_files(version.id(), files),
        false if !files.is_empty() => batch.withhold(version.id()),
        false => {}
    }
}

/// Whether this copy supplies a body to keep: a stub is stored, and it is current or retained (05
/// §10.1).
fn would_complete(version: &Version, stored: &VersionMeta, view: &View<'_>) -> bool {
    let is_current = || {
        view.record(version.key())
            .is_some_and(|row| row.current == stored.id)
    };
    !stored.whole && !version.is_stub() && (stored.retain || is_current())
}

/// The row for a version, without the body if it is stored as a stub.
fn version_row(candidate: &Candidate, form: VersionForm) -> VersionRow {
    let version = &candidate.validated.checked.version;
    let parts = VersionParts::split(version);
    VersionRow {
        id: version.id(),
        collection: version.collection().to_owned(),
        timestamp: version.item().0,
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: candidate.validated.checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body.filter(|_| form == VersionForm::Whole),
    }
}
