//! Renders explanations and overviews as human-readable text.

use std::fmt::Write;

use minca_access::history::{AssignedRole, MemberStatus};
use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

use crate::report::explanation::{
    BodyFacts, ChangeFacts, ChangeRef, DefinitionFacts, Explanation, RecordFacts, RequirementFacts,
    StrikeFacts, VersionFacts,
};
use crate::report::files::FileFacts;
use crate::report::overview::{Overview, UnappliedChange};
use crate::report::verdict::VerdictDetails;
use crate::sanitize::{sanitize, sanitize_text};

impl Explanation {
    /// Renders the explanation as indented lines.
    pub fn to_text(&self) -> String {
        let mut out = Lines::default();
        out.line(0, &self.id.to_string());
        if let Some(version) = &self.version {
            version_lines(version, &mut out);
        }
        out.line(0, "");
        out.details(0, 1, &self.details);
        if let Some(change) = &self.change {
            change_lines(change, &mut out);
        }
        if let Some(record) = &self.record {
            record_lines(record, &mut out);
        }
        out.0
    }
}

impl Overview {
    /// Renders the overview as indented lines.
    pub fn to_text(&self) -> String {
        let mut out = Lines::default();
        let visibility = if self.is_private { "private" } else { "public" };
        out.line(0, &format!("{}  {visibility}", self.space));

        let counts = self.counts.iter();
        let counts = counts.map(|(verdict, count)| format!("{count} {}", verdict.as_str()));
        let counts: Vec<String> = counts.collect();
        let counts = if counts.is_empty() {
            "none".to_owned()
        } else {
            counts.join(", ")
        };
        out.line(0, &format!("Access changes: {counts}"));
        match self.key_due {
            Some(true) => out.line(0, "Key rotation is due"),
            Some(false) => out.line(0, "Key rotation is not due"),
            None => {}
        }

        out.heading("Heads", self.heads.is_empty());
        for head in &self.heads {
            out.line(1, &head.to_string());
        }

        out.heading("Members", self.members.is_empty());
        for member in &self.members {
            let roles = format_membership(&member.status);
            let account = sanitize_text(&member.account);
            out.line(1, &format!("{account}  {roles}"));
        }

        if !self.not_applied.is_empty() {
            out.heading("Not applied", false);
        }
        for unapplied in &self.not_applied {
            unapplied_lines(unapplied, &mut out);
        }

        if let count @ 1.. = self.stall.versions() {
            out.line(0, &format!("Versions stalled on a dependency: {count}"));
        }
        for blocker in self.stall.blockers() {
            out.line(1, &format!("{}  {}", blocker.id, blocker.describe()));
        }

        if let Some(files) = &self.files {
            file_lines(files, &mut out);
        }
        out.0
    }
}

fn file_lines(files: &FileFacts, out: &mut Lines) {
    out.line(0, &format!("Files: {} bytes stored", files.bytes));
    if !files.pending.is_empty() {
        out.heading("Pending files", false);
    }
    for file in &files.pending {
        let FileRef { id, size } = file.file_ref;
        out.line(1, &format!("{id}  {size} bytes"));
        out.line(
            2,
            &format!("pending {}, {}", file.format_age(files.now), file.reason),
        );
    }
    if files.is_pending_truncated {
        out.line(1, "and more");
    }

    if !files.embargoed.is_empty() {
        out.heading(
            "Versions whose files are not fetched because they do not stand",
            false,
        );
    }
    for version in &files.embargoed {
        out.line(1, &version.to_string());
    }
    if files.is_embargoed_truncated {
        out.line(1, "and more");
    }
}

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn line(&mut self, depth: usize, text: &str) {
        for _ in 0..depth {
            self.0.push_str("  ");
        }
        self.0.push_str(text);
        self.0.push('\n');
    }

    fn heading(&mut self, text: &str, is_empty: bool) {
        self.line(0, "");
        let end = if is_empty { ": none" } else { ":" };
        self.line(0, &format!("{text}{end}"));
    }

    /// Adds the verdict and its rule. The reason code is omitted if it only repeats the verdict.
    fn details(&mut self, depth: usize, rule_depth: usize, details: &VerdictDetails) {
        let name = details.verdict.as_str();
        let step = &details.step;
        match details.reason.filter(|reason| *reason != name) {
            Some(reason) => self.line(depth, &format!("{name} ({reason}), by {step}")),
            None => self.line(depth, &format!("{name}, by {step}")),
        }
        self.line(rule_depth, &details.rule);
    }

    /// Adds the author's roles, in its own view and with struck changes ignored.
    fn author(&mut self, as_seen: Option<&MemberStatus>, among_valid: Option<&MemberStatus>) {
        if let Some(roles) = as_seen.map(format_membership) {
            self.line(0, &format!("Author's roles in its own view: {roles}"));
        }
        if let Some(roles) = among_valid.map(format_membership) {
            self.line(0, &format!("Ignoring struck changes: {roles}"));
        }
    }

    fn change_refs(&mut self, heading: &str, change_refs: &[ChangeRef]) {
        if change_refs.is_empty() {
            return;
        }
        self.heading(heading, false);
        for change in change_refs {
            self.line(1, &format_change_ref(change));
        }
    }

    fn strikes(&mut self, heading: &str, strikes: &[StrikeFacts]) {
        if strikes.is_empty() {
            return;
        }
        self.heading(heading, false);
        for strike in strikes {
            let effect = match (strike.takes_effect, strike.is_mutual) {
                (true, _) => "",
                (false, true) => "; mutual strike, no effect",
                (false, false) => "; no effect",
            };
            self.line(1, &format!("{}{effect}", format_change_ref(&strike.other)));
        }
    }
}

fn format_change_ref(change: &ChangeRef) -> String {
    let mut text = change.id.to_string();
    // Writing to a string never fails.
    if let (Some(kind), Some(account)) = (change.kind, &change.account) {
        let _ = write!(text, "  {kind} by {account}");
    }
    let _ = write!(text, ", {}", change.status);
    text
}

fn format_role(assignment: &AssignedRole) -> String {
    format!(
        "{} (by {})",
        sanitize_text(&assignment.role),
        assignment.assigned_by
    )
}

fn format_membership(membership: &MemberStatus) -> String {
    let roles: Vec<String> = membership.roles.iter().map(format_role).collect();
    match (membership.is_founder, roles.is_empty()) {
        (true, true) => "founder".to_owned(),
        (true, false) => format!("founder, {}", roles.join(", ")),
        (false, false) => roles.join(", "),
        (false, true) => "not a member".to_owned(),
    }
}

fn format_ids(ids: &[ContentId]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

fn version_lines(version: &VersionFacts, out: &mut Lines) {
    let suffix = if version.is_delete { ", a delete" } else { "" };
    out.line(
        1,
        &format!(
            "{}, record {}, version {}{suffix}",
            sanitize(&version.collection),
            version.key,
            version.seq
        ),
    );

    let account = version.account.as_deref();
    out.line(
        1,
        &match account {
            Some(account) => format!("by {account}"),
            None => "by an unverified account (invalid signature or note)".to_owned(),
        },
    );
    out.line(
        1,
        &format!(
            "signed with {}, at position {} of that key's line",
            sanitize_text(&version.author),
            version.line_position
        ),
    );

    if version.seen.is_empty() {
        out.line(1, "the writer had seen only the constitution")
    } else {
        out.line(
            1,
            "the writer had seen these access changes and their ancestors:",
        )
    }
    for seen in &version.seen {
        out.line(2, &format_change_ref(seen));
    }
}

fn change_lines(change: &ChangeFacts, out: &mut Lines) {
    out.line(0, "");
    out.line(0, &format!("This change {}", change.description));
    if !change.account_is_named {
        out.line(
            0,
            "The access history does not name this account, so a host would not store the \
             change (02 §9.4 A 4)",
        );
    }

    out.author(change.author.as_ref(), change.author_among_valid.as_ref());
    match &change.requirement {
        None => {}
        Some(RequirementFacts::Membership) => out.line(0, "Requires: membership"),
        Some(RequirementFacts::SelfAction) => {
            out.line(0, "Requires: nothing (an account decides this for itself)")
        }
        Some(RequirementFacts::Command { command, accounts }) => {
            out.line(0, &format!("Requires: {command}"));
            for (account, arguments) in accounts {
                let arguments = sanitize(&String::from_utf8_lossy(&arguments.canonical()));
                let account = sanitize_text(account);
                out.line(
                    1,
                    &format!("needed by {account}, with arguments {arguments}"),
                );
            }
        }
    }

    out.change_refs("Waiting for", &change.waits_for);
    out.strikes("Struck by", &change.struck_by);
    out.change_refs("Seen but struck", &change.seen_but_struck);
    out.strikes("Strikes", &change.strikes);
    out.change_refs(
        "Limited to ending the founder's status by",
        &change.disarmed_by,
    );
}

fn record_lines(record: &RecordFacts, out: &mut Lines) {
    out.line(0, "");
    match record.command {
        None => out.line(0, "Requires: membership"),
        Some(command) => out.line(0, &format!("Requires: {command}")),
    }
    match record.by_creator {
        None => {}
        Some(true) => out.line(1, "the account created the record"),
        Some(false) => out.line(1, "the account did not create the record"),
    }

    out.line(
        1,
        match record.body {
            BodyFacts::Readable => "the body is readable",
            BodyFacts::None => "the version has no body",
            BodyFacts::Sealed => "the body is encrypted, so policies on it are assumed to hold",
            BodyFacts::Missing => "the body is missing: the version is a stub",
        },
    );

    out.author(
        record.author_as_seen.as_ref(),
        record.author_among_valid.as_ref(),
    );
    if let Some(by) = &record.withdrawn_by {
        out.change_refs("Withdrawn by", std::slice::from_ref(by));
    }
    out.change_refs("Missing", &record.missing);
    out.change_refs("Seen but struck", &record.seen_but_struck);

    if let Some(definition) = &record.definition {
        definition_lines(definition, out);
    }
    if !record.unchecked.is_empty() {
        out.line(
            1,
            &format!("not checked here: {}", record.unchecked.join(", ")),
        );
    }
}

fn definition_lines(definition: &DefinitionFacts, out: &mut Lines) {
    out.line(0, "");
    match definition {
        DefinitionFacts::NotApplicable => out.line(0, "No rules apply in sys.*"),
        DefinitionFacts::None => out.line(0, "No definition is in force, so there are no rules"),
        DefinitionFacts::Contested(rivals) => {
            out.line(0, "The definition is contested, so every write is refused:");
            for rival in rivals {
                out.line(1, &format_change_ref(rival));
            }
        }
        DefinitionFacts::InForce { event, rules } => {
            out.line(0, "The definition in force:");
            out.line(1, &format_change_ref(event));
            match rules.as_deref() {
                None => out.line(1, "it is invalid or encrypted, so no rules are checked"),
                Some([]) => out.line(1, "it has no rules"),
                Some(rules) => out.line(1, &format!("rules: {}", rules.join(", "))),
            }
        }
    }
}

fn unapplied_lines(unapplied: &UnappliedChange, out: &mut Lines) {
    out.line(1, &format_change_ref(&unapplied.change));
    out.details(2, 2, &unapplied.details);
    if !unapplied.struck_by.is_empty() {
        out.line(
            2,
            &format!("struck by {}", format_ids(&unapplied.struck_by)),
        );
    }
    for missing in &unapplied.waits_for {
        out.line(2, &format!("waiting for {}", format_change_ref(missing)));
    }
}
