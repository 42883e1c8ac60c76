//! [`AccessChange`], which prints the result of a command that changes a space's access history.

use anyhow::{Context, Result};
use minca_access::BOXES;
use minca_access::history::State;
use minca_client::{Client, ClientError, SpaceHandle, Write};
use minca_record::json::Object;
use minca_record::version::Version;

use crate::member::args::CommonArgs;
use crate::member::hints::print_notices;
use crate::member::output::{
    Output, SAVED_LOCALLY, print_json, print_line, save_to_folder, warn_if_key_due,
};

/// A verb's past tense for the success message, and its participle for errors.
pub(super) type Verb = (&'static str, &'static str);

/// One command's change to the selected space.
pub(super) struct AccessChange<'a> {
    client: &'a Client,
    space: SpaceHandle,
    json: bool,
    verb: Verb,
    object: String,
    warnings: Vec<String>,
}

impl<'a> AccessChange<'a> {
    /// Opens the selected space. `verb` and `object` describe the change, as in "Closed the
    /// invite".
    pub(super) fn open(
        client: &'a Client,
        args: &CommonArgs,
        verb: Verb,
        object: impl ToString,
    ) -> Result<AccessChange<'a>> {
        Ok(AccessChange {
            client,
            space: args.selector.open(client)?,
            json: args.json,
            verb,
            object: object.to_string(),
            warnings: Vec::new(),
        })
    }

    pub(super) fn space(&self) -> &SpaceHandle {
        &self.space
    }

    /// Returns the space's current access state.
    pub(super) fn state(&self) -> Result<State> {
        Ok(self
            .space
            .inspect(|replica| replica.gatekeeper().history().current())?)
    }

    /// Adds warnings to print after the change, one sentence each.
    pub(super) fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.warnings.extend(warnings);
    }

    /// Prints the notices of a library call, and adds the description of the change to a write
    /// error.
    pub(super) fn check<T>(&self, result: Result<T, ClientError>, out: Output<'_>) -> Result<T> {
        print_notices(self.client, self.json, out)?;
        match result {
            Err(ClientError::Write(_)) => {
                result.context(format!("{} {}", self.verb.1, self.object))
            }
            result => Ok(result?),
        }
    }

    /// Writes a change that needs no upload, and prints the result.
    pub(super) fn write(&self, write: Write, out: Output<'_>) -> Result<()> {
        self.save(&[self.check(self.space.write(write), out)?], out)
    }

    /// Saves the versions of a change that needs no upload in the data folder, and prints the
    /// result.
    pub(super) fn save(&self, written: &[Version], out: Output<'_>) -> Result<()> {
        save_to_folder(&self.space)?;
        self.print(written, true, out)
    }

    /// Prints the written versions, what they mean for the space's key, and the warnings. JSON
    /// output has only one line per version. `is_local` adds the advice to sync.
    pub(super) fn print(&self, written: &[Version], is_local: bool, out: Output<'_>) -> Result<()> {
        if self.json {
            for version in written {
                let summary = Object::from([
                    ("collection", version.collection()),
                    ("key", version.key()),
                    ("id", &version.id().to_string()),
                ]);
                print_json(out, &summary)?;
            }
            return Ok(());
        }

        print_line(out, &format!("{} {}", self.verb.0, self.object))?;
        let (boxes, changes): (Vec<_>, Vec<_>) = written
            .iter()
            .partition(|version| version.collection() == BOXES);
        for version in changes {
            writeln!(out, "  change   {}", version.id())?;
        }
        if !boxes.is_empty() {
            writeln!(
                out,
                "  boxes    {} (encrypted copies of the space's key)",
                boxes.len()
            )?;
        }

        if is_local {
            writeln!(out, "{SAVED_LOCALLY}")?;
        }

        if written
            .iter()
            .any(|version| version.collection() == "sys.key")
        {
            writeln!(out, "New records are encrypted with a new key.")?;
            let missing = self
                .space
                .inspect(|replica| replica.keys().readers_without_box().len())?;
            if missing > 0 {
                writeln!(
                    out,
                    "Readers without the new key: {missing}. They receive it at a sync after they publish a member key."
                )?;
            }
        }

        for warning in &self.warnings {
            print_line(out, &format!("{warning}."))?;
        }
        self.space
            .inspect(|replica| warn_if_key_due(replica, out))?
    }
}
