//! Renders explanations and overviews as JSON.
//!
//! Uses the protocol's JSON type rather than serde, because role names and arguments may contain
//! lone surrogates.

use minca_access::history::{AssignedRole, MemberStatus};
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use crate::report::explanation::{
    ChangeFacts, ChangeRef, DefinitionFacts, Explanation, RecordFacts, RequirementFacts,
    StrikeFacts, VersionFacts,
};
use crate::report::files::{FileFacts, PendingFile};
use crate::report::overview::{Member, Overview, UnappliedChange};
use crate::report::stall::Blocker;

impl Explanation {
    /// Renders the explanation as JSON. Unknown or inapplicable fields are `null` or an empty list.
    pub fn to_json(&self) -> Value {
        object([
            ("id", id(&self.id)),
            (
                "version",
                self.version.as_ref().map_or(Value::Null, version),
            ),
            ("verdict", self.details.verdict.as_str().into()),
            ("step", self.details.step.to_string().into()),
            ("reason", or_null(self.details.reason)),
            ("rule", (&*self.details.rule).into()),
            ("change", self.change.as_ref().map_or(Value::Null, change)),
            ("record", self.record.as_ref().map_or(Value::Null, record)),
        ])
    }
}

impl Overview {
    /// Renders the overview as JSON.
    pub fn to_json(&self) -> Value {
        let counts = self.counts.iter();
        let counts = counts.map(|(verdict, count)| (verdict.as_str(), *count as u64));
        object([
            ("space", id(&self.space)),
            ("private", self.is_private.into()),
            ("counts", counts.collect::<Object>().into()),
            ("heads", list(&self.heads, id)),
            ("members", list(&self.members, member)),
            ("keyDue", or_null(self.key_due)),
            ("notApplied", list(&self.not_applied, unapplied_change)),
            ("waitingVersions", (self.stall.versions() as u64).into()),
            ("stalledOn", list(self.stall.blockers(), blocker)),
            ("files", self.files.as_ref().map_or(Value::Null, files)),
        ])
    }
}

fn blocker(blocker: &Blocker) -> Value {
    object([
        ("id", id(&blocker.id)),
        ("dependents", (blocker.dependents as u64).into()),
        ("refused", or_null(blocker.refused.as_deref())),
    ])
}

fn files(facts: &FileFacts) -> Value {
    object([
        ("bytes", facts.bytes.into()),
        ("pending", list(&facts.pending, pending_file)),
        ("pendingTruncated", facts.is_pending_truncated.into()),
        ("withheld", list(&facts.embargoed, id)),
        ("withheldTruncated", facts.is_embargoed_truncated.into()),
    ])
}

fn pending_file(file: &PendingFile) -> Value {
    object([
        ("hash", file.file_ref.id.to_string().into()),
        ("size", file.file_ref.size.into()),
        ("since", file.since.into()),
        ("parts", file.parts.into()),
        ("reason", file.reason.as_str().into()),
    ])
}

fn object<const COUNT: usize>(members: [(&str, Value); COUNT]) -> Value {
    Object::from(members).into()
}

fn id(id: &ContentId) -> Value {
    id.to_string().into()
}

fn or_null(value: Option<impl Into<Value>>) -> Value {
    value.map_or(Value::Null, Into::into)
}

fn list<T>(items: &[T], render: impl Fn(&T) -> Value) -> Value {
    items.iter().map(render).collect::<Vec<Value>>().into()
}

fn strings(strings: &[&'static str]) -> Value {
    list(strings, |value| Value::from(*value))
}

fn change_ref(change_ref: &ChangeRef) -> Value {
    object([
        ("id", id(&change_ref.id)),
        ("kind", or_null(change_ref.kind)),
        ("account", or_null(change_ref.account.as_deref())),
        ("status", change_ref.status.into()),
    ])
}

fn version(version: &VersionFacts) -> Value {
    object([
        ("collection", (&*version.collection).into()),
        ("key", (&*version.key).into()),
        ("seq", version.seq.into()),
        ("linePosition", version.line_position.into()),
        ("author", version.author.clone().into()),
        ("account", or_null(version.account.as_deref())),
        ("deleted", version.is_delete.into()),
        ("seen", list(&version.seen, change_ref)),
    ])
}

fn membership(membership: &MemberStatus) -> Value {
    object([
        ("founder", membership.is_founder.into()),
        ("roles", list(&membership.roles, assigned_role)),
    ])
}

fn assigned_role(assignment: &AssignedRole) -> Value {
    object([
        ("role", assignment.role.clone().into()),
        ("by", id(&assignment.assigned_by)),
    ])
}

fn membership_or_null(facts: Option<&MemberStatus>) -> Value {
    facts.map_or(Value::Null, membership)
}

fn strike(strike: &StrikeFacts) -> Value {
    object([
        ("other", change_ref(&strike.other)),
        ("mutual", strike.is_mutual.into()),
        ("takesEffect", strike.takes_effect.into()),
    ])
}

fn requirement(requirement: &RequirementFacts) -> Value {
    match requirement {
        RequirementFacts::Membership => "membership".into(),
        RequirementFacts::SelfAction => "nothing".into(),
        RequirementFacts::Command { command, accounts } => {
            let accounts = list(accounts, |(account, arguments)| {
                object([
                    ("account", account.clone().into()),
                    ("arguments", arguments.clone().into()),
                ])
            });
            object([("command", (*command).into()), ("accounts", accounts)])
        }
    }
}

fn change(change: &ChangeFacts) -> Value {
    object([
        ("kind", change.kind.into()),
        ("subject", change.subject.clone().into()),
        ("accountNamed", change.account_is_named.into()),
        ("author", membership_or_null(change.author.as_ref())),
        (
            "authorAmongValid",
            membership_or_null(change.author_among_valid.as_ref()),
        ),
        (
            "requires",
            change.requirement.as_ref().map_or(Value::Null, requirement),
        ),
        ("seenButStruck", list(&change.seen_but_struck, change_ref)),
        ("struckBy", list(&change.struck_by, strike)),
        ("strikes", list(&change.strikes, strike)),
        ("disarmedBy", list(&change.disarmed_by, change_ref)),
        ("waitsFor", list(&change.waits_for, change_ref)),
    ])
}

fn record(record: &RecordFacts) -> Value {
    object([
        ("command", or_null(record.command)),
        ("byCreator", or_null(record.by_creator)),
        ("body", record.body.as_str().into()),
        (
            "authorAsSeen",
            membership_or_null(record.author_as_seen.as_ref()),
        ),
        (
            "authorAmongValid",
            membership_or_null(record.author_among_valid.as_ref()),
        ),
        (
            "withdrawnBy",
            record.withdrawn_by.as_ref().map_or(Value::Null, change_ref),
        ),
        ("seenButStruck", list(&record.seen_but_struck, change_ref)),
        ("missing", list(&record.missing, change_ref)),
        (
            "definition",
            record.definition.as_ref().map_or(Value::Null, definition),
        ),
        ("unchecked", strings(&record.unchecked)),
    ])
}

fn definition(definition: &DefinitionFacts) -> Value {
    let build = |status: &str, event: Value, rules: Value, rivals: Value| {
        object([
            ("status", status.into()),
            ("event", event),
            ("rules", rules),
            ("rivals", rivals),
        ])
    };
    let none = || Value::from(Vec::new());
    match definition {
        DefinitionFacts::NotApplicable => build("not-applicable", Value::Null, Value::Null, none()),
        DefinitionFacts::None => build("none", Value::Null, Value::Null, none()),
        DefinitionFacts::Contested(events) => build(
            "contested",
            Value::Null,
            Value::Null,
            list(events, change_ref),
        ),
        DefinitionFacts::InForce { event, rules } => {
            let rules = rules.as_deref().map_or(Value::Null, strings);
            build("in-force", change_ref(event), rules, none())
        }
    }
}

fn member(member: &Member) -> Value {
    object([
        ("account", member.account.clone().into()),
        ("founder", member.status.is_founder.into()),
        ("roles", list(&member.status.roles, assigned_role)),
    ])
}

fn unapplied_change(unapplied: &UnappliedChange) -> Value {
    object([
        ("change", change_ref(&unapplied.change)),
        ("verdict", unapplied.details.verdict.as_str().into()),
        ("step", unapplied.details.step.to_string().into()),
        ("reason", or_null(unapplied.details.reason)),
        ("rule", (&*unapplied.details.rule).into()),
        ("struckBy", list(&unapplied.struck_by, id)),
        ("waitsFor", list(&unapplied.waits_for, change_ref)),
    ])
}
