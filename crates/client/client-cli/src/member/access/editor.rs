//! Writes an access change for a command and prints the result.

use anyhow::{Context, Result};
use clock::UnixTime;
use minca_access::history::State;
use minca_record::json::Object;
use minca_record::version::Version;

use crate::member::args::CommonArgs;
use crate::member::output::{
    NOT_IN_FOLDER, Output, SAVED_LOCALLY, escape_control, print_json, warn_if_key_due, with_hint,
};
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;
use minca_client::error::WriteError;
use minca_client::{MemberFolder, Write};

/// Describes a change in its success and error messages.
pub(super) struct Action {
    /// Such as `Assigned`.
    past_tense: &'static str,
    /// Such as `assigning`.
    participle: &'static str,
    object: String,
}

impl Action {
    pub(super) fn new(
        past_tense: &'static str,
        participle: &'static str,
        object: impl ToString,
    ) -> Action {
        let object = object.to_string();
        Action {
            past_tense,
            participle,
            object,
        }
    }

    /// Returns the success message.
    pub(super) fn describe(&self) -> String {
        format!("{} {}", self.past_tense, self.object)
    }

    /// Adds a hint and a description of this action to a write error.
    pub(super) fn add_context<T>(&self, result: Result<T, WriteError>) -> Result<T> {
        let context = || escape_control(&format!("{} {}", self.participle, self.object));
        with_hint(result).with_context(context)
    }
}

/// A space opened for an access change.
pub(super) struct SpaceEditor {
    pub(super) entry: SpaceEntry,
    pub(super) replica: Replica,
    json: bool,
    warnings: Vec<String>,
}

impl SpaceEditor {
    pub(super) fn open(folder: &MemberFolder, args: &CommonArgs) -> Result<SpaceEditor> {
        let entry = args.selector.find(folder)?;
        Ok(SpaceEditor {
            replica: folder.replica(&entry)?,
            entry,
            json: args.json,
            warnings: Vec::new(),
        })
    }

    /// Returns the space's current access state.
    pub(super) fn state(&self) -> State {
        self.replica.gatekeeper().history().current()
    }

    /// Adds warnings to print after the change, one sentence each.
    pub(super) fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.warnings.extend(warnings);
    }

    /// Writes a change and prints the result. Nothing is written if the change is refused.
    pub(super) fn apply(&mut self, action: &Action, write: Write, out: Output<'_>) -> Result<()> {
        let result = self.replica.write(write, UnixTime::now());
        self.report(action, result.map(|version| vec![version]), out)
    }

    /// Prints the versions that an action wrote, followed by any warnings.
    pub(super) fn report(
        &mut self,
        action: &Action,
        result: Result<Vec<Version>, WriteError>,
        out: Output<'_>,
    ) -> Result<()> {
        let written = action.add_context(result)?;
        self.print_written(&action.describe(), &written, out)?;
        if self.json {
            return Ok(());
        }
        print_key_change(&self.replica, &written, &self.warnings, out)
    }

    /// Saves the written versions in the data folder and prints them.
    pub(super) fn print_written(
        &mut self,
        message: &str,
        versions: &[Version],
        out: Output<'_>,
    ) -> Result<()> {
        self.replica.sync_mirrors().context(NOT_IN_FOLDER)?;
        print_versions(message, versions, self.json, out)?;
        if !self.json {
            writeln!(out, "{SAVED_LOCALLY}")?;
        }
        Ok(())
    }
}

/// Prints `message` and the versions' ids. JSON output has one line per version.
pub(super) fn print_versions(
    message: &str,
    versions: &[Version],
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    if !json {
        writeln!(out, "{}", escape_control(message))?;
    }
    for version in versions {
        if json {
            let summary = Object::from([
                ("collection", version.collection()),
                ("key", version.key()),
                ("id", &version.id().to_string()),
            ]);
            print_json(out, &summary)?;
        } else {
            writeln!(out, "  change   {}", version.id())?;
        }
    }
    Ok(())
}

/// Prints what `written` means for the space's key, with `warnings`.
pub(super) fn print_key_change(
    replica: &Replica,
    written: &[Version],
    warnings: &[String],
    out: Output<'_>,
) -> Result<()> {
    if written
        .iter()
        .any(|version| version.collection() == "sys.key")
    {
        writeln!(out, "New records are encrypted with a new key.")?;
        let missing = replica.keys().readers_without_box().len();
        if missing > 0 {
            writeln!(
                out,
                "Readers without the new key: {missing}. They receive it at a sync after they \
                 publish a member key."
            )?;
        }
    }
    for warning in warnings {
        writeln!(out, "{}.", escape_control(warning))?;
    }
    warn_if_key_due(replica, out)
}
