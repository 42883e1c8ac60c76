//! Replays a test case and serializes the outcome in the format of `expect`.

use std::collections::BTreeSet;

use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};

use super::{Case, Probe, ProbeBody};
use crate::event::Kind;
use crate::history::{Body, History, Record, RecordInvocation, Status, Step, VerdictDetails};

impl Case {
    /// Replays the case and returns every result that `expect` can describe.
    pub fn outcome(&self) -> Object {
        let mut history = History::new(&self.constitution);
        for event in &self.events {
            history.add(event.clone());
        }
        self.outcome_in(&mut history)
    }

    /// Like [`Case::outcome`], for a history that already contains the case's events.
    pub fn outcome_in(&self, history: &mut History) -> Object {
        let mut status = Object::new();
        for id in history.ids() {
            if let Some(event_status) = history.status(&id) {
                status.insert(id.to_string(), status_to_json(event_status));
            }
        }
        let mut probes = Object::new();
        for probe in &self.probes {
            probes.insert(probe.id.to_string(), self.verdicts(history, probe));
        }
        let revokes = history
            .revokes()
            .into_iter()
            .map(|(key, account, id)| vec![Value::from(key), account.into(), id.into()]);
        let forks = history
            .forks()
            .into_iter()
            .map(|(key, collection, from, id)| {
                vec![Value::from(key), collection.into(), from.into(), id.into()]
            });
        let mutual = history.strike_cycles().into_iter().map(Value::array);
        Object::from([
            ("status", Value::Object(status)),
            ("current", Value::Object(history.current().to_json())),
            ("heads", Value::array(history.heads())),
            ("reductions", Value::array(history.reductions())),
            ("mutual", Value::array(mutual)),
            ("revokes", Value::array(revokes)),
            ("forks", Value::array(forks)),
            ("named", Value::Object(self.named(history))),
            ("knownInvites", Value::Object(self.known_invites(history))),
            ("probes", Value::Object(probes)),
        ])
    }

    fn verdicts(&self, history: &mut History, probe: &Probe) -> Value {
        let body = match &probe.body {
            ProbeBody::Readable(body) => Body::Readable(body.as_ref()),
            ProbeBody::Sealed => Body::Sealed,
            ProbeBody::Stub => Body::Stub,
        };
        let invocation =
            RecordInvocation::new(&probe.collection, probe.deletes, probe.by_creator, body);
        let record = Record {
            root: &probe.root,
            author: &probe.author,
            seen: &probe.seen,
            collection: &probe.collection,
            log_position: probe.log_position,
            invocation: &invocation,
        };
        let within = probe.within.as_deref();
        let judged = history.judge(&record, within);
        let standing = history.standing(&record, within);
        let step = match judged.step {
            Step::Judge(step) | Step::Standing(step) => Value::from(u32::from(step)),
        };
        let verdict = |judgement: &VerdictDetails, step: Value| {
            Value::Object(Object::from([
                ("verdict", Value::from(judgement.verdict.as_str())),
                ("step", step),
            ]))
        };
        Value::Object(Object::from([
            ("judge", verdict(&judged, step)),
            (
                "standing",
                verdict(&standing, standing.step.to_string().into()),
            ),
        ]))
    }

    /// Evaluates [`History::is_named`] for each account. Covers the accounts listed in `expect`, or
    /// by default every account that the case mentions.
    fn named(&self, history: &History) -> Object {
        let queried = self.queried_keys("named").unwrap_or_else(|| {
            let mut accounts: BTreeSet<Text> =
                self.constitution.founders().iter().cloned().collect();
            let assigned = self.constitution.assigned().iter();
            accounts.extend(assigned.map(|assigned| assigned.account.clone()));
            for event in &self.events {
                accounts.insert(event.root.to_string().into());
                if let Kind::Assign { did, .. } = &event.kind {
                    accounts.insert(did.clone());
                }
            }
            accounts.extend(
                self.probes
                    .iter()
                    .map(|probe| probe.root.to_string().into()),
            );
            accounts
        });
        answer_for_each(queried, |account| history.is_named(account))
    }

    fn known_invites(&self, history: &History) -> Object {
        let queried = self.queried_keys("knownInvites").unwrap_or_else(|| {
            let invites = self.events.iter().filter_map(|event| match &event.kind {
                Kind::Invite { invite_key, .. } => Some(invite_key.clone()),
                _ => None,
            });
            invites.collect()
        });
        answer_for_each(queried, |invite| history.is_known_invite(invite))
    }

    fn queried_keys(&self, member: &str) -> Option<BTreeSet<Text>> {
        let members = self.expect.as_ref()?.get(member)?.as_object()?;
        Some(members.iter().map(|(name, _)| name.clone()).collect())
    }
}

/// Maps each DID to the result of `query`. An invalid DID maps to `false`.
fn answer_for_each(dids: BTreeSet<Text>, query: impl Fn(&Did) -> bool) -> Object {
    let answer = |text: Text| {
        let did = text.as_str().and_then(|did| Did::parse(did).ok());
        (text, did.is_some_and(|did| query(&did)))
    };
    dids.into_iter().map(answer).collect()
}

fn status_to_json(status: Status) -> Value {
    let object = |members: Vec<(&str, Value)>| Value::Object(members.into_iter().collect());
    match status {
        Status::Applied => object(vec![("status", "applied".into())]),
        Status::Waiting => object(vec![("status", "waiting".into())]),
        Status::Refused(refusal) => object(vec![
            ("status", "dropped".into()),
            ("class", "refused".into()),
            ("why", refusal.as_str().into()),
        ]),
        Status::Struck { by, refusal } => {
            let mut members = vec![("status", "dropped".into()), ("class", "struck".into())];
            if !by.is_empty() {
                members.push(("by", Value::array(by)));
            }
            if let Some(refusal) = refusal {
                members.push(("rests", refusal.as_str().into()));
            }
            object(members)
        }
    }
}
