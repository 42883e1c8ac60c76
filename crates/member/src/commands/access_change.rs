//! Shared code for commands that change access: writes the change, prints the result, and adds
//! hints to errors.

use std::io::Write;

use anyhow::{Context, bail};
use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use super::{SpaceSelector, escape_control, print_json};
use crate::folder::MemberFolder;
use crate::folder::entry::SpaceEntry;
use crate::replica::{self, Replica, WriteError};
use crate::space::SpaceError;

/// Describes a change for output: past tense (`Assigned`), present participle (`assigning`) and
/// object.
pub(super) struct Action(
    pub(super) &'static str,
    pub(super) &'static str,
    pub(super) String,
);

impl Action {
    /// Returns the message printed on success.
    fn success_message(&self) -> String {
        format!("{} {}", self.0, self.2)
    }

    /// Adds a hint and a description of this action to a write error.
    pub(super) fn add_context<T>(&self, result: Result<T, WriteError>) -> anyhow::Result<T> {
        with_hint(result).with_context(|| escape_control(&format!("{} {}", self.1, self.2)))
    }
}

/// A space opened for an access change.
pub(super) struct SpaceEditor {
    pub(super) entry: SpaceEntry,
    pub(super) replica: Replica,
    /// Warnings to print after the change, one sentence each.
    pub(super) caveats: Vec<String>,
}

impl SpaceEditor {
    pub(super) fn open(
        folder: &MemberFolder,
        selector: &SpaceSelector,
    ) -> anyhow::Result<SpaceEditor> {
        let entry = selector.find(folder)?;
        let replica = folder.replica(&entry)?;
        Ok(SpaceEditor {
            entry,
            replica,
            caveats: Vec::new(),
        })
    }

    /// Writes a change and prints the result. Nothing is written if the change is refused.
    pub(super) fn apply(
        &mut self,
        action: &Action,
        write: replica::Write,
        json: bool,
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<()> {
        let version = self.replica.write(write, UnixTime::now());
        let version = action.add_context(version)?;
        print_written(&action.success_message(), &[version], json, out)?;
        if !json {
            for caveat in &self.caveats {
                writeln!(out, "{}.", escape_control(caveat))?;
            }
            warn_if_key_due(&self.replica, out)?;
        }
        Ok(())
    }
}

/// Adds a hint on how to recover from a write error.
pub(super) fn with_hint<T>(result: Result<T, WriteError>) -> anyhow::Result<T> {
    match result {
        Err(error @ WriteError::DeviceKeyReused) => {
            Err(error).context("run `holdfast member sync` to give this device a new key")
        }
        Err(
            error @ (WriteError::ChangeRefused(_)
            | WriteError::ChangeNotGranted { .. }
            | WriteError::NotMember
            | WriteError::NotGranted { .. }),
        ) => bail!(
            "{error}. Nothing was written. Run `holdfast member access` to see the permissions \
             known to this device"
        ),
        Err(error @ WriteError::Space(SpaceError::CurrentKeyMissing)) => bail!(
            "{error}. Nothing was written. Run `holdfast member sync` to fetch it, or pass \
             another member's invite or card to `holdfast member join`"
        ),
        other => Ok(other?),
    }
}

/// Prints the written versions. With `json`, prints one line per version.
pub(super) fn print_written(
    message: &str,
    versions: &[Version],
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    if json {
        for version in versions {
            let summary = Object::from([
                ("collection", Value::from(version.collection())),
                ("key", Value::from(version.key())),
                ("id", Value::from(version.id().to_string())),
            ]);
            print_json(out, &summary)?;
        }
        return Ok(());
    }
    writeln!(out, "{}", escape_control(message))?;
    for version in versions {
        writeln!(out, "  change   {}", version.id())?;
    }
    writeln!(
        out,
        "Saved locally. Run `holdfast member sync` to upload it."
    )?;
    Ok(())
}

/// Prints a reminder if the space's key is due for rotation. Only members see it, since only they
/// can rotate the key.
pub(super) fn warn_if_key_due(
    replica: &Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let account = replica.device().account().did();
    let should_warn = {
        let mut history = replica.gatekeeper().history();
        history.is_member(&account) && history.is_key_due()
    };
    if should_warn {
        writeln!(
            out,
            "A former member still has the space's key. Rotate it with `holdfast member key change`."
        )?;
    }
    Ok(())
}

/// Parses an account DID. `me` stands for this member's account.
pub(super) fn parse_account(folder: &MemberFolder, input: &str) -> anyhow::Result<Did> {
    if input == "me" {
        return Ok(folder.account().did());
    }
    parse_did(input)
}

/// Parses a DID argument.
pub(super) fn parse_did(input: &str) -> anyhow::Result<Did> {
    Did::parse(input).with_context(|| format!("expected a DID such as did:key:zDn…, got {input:?}"))
}

/// Parses a full space id argument.
pub(super) fn parse_space_id(input: &str) -> anyhow::Result<ContentId> {
    match ContentId::parse(input) {
        Ok(id) => Ok(id),
        Err(_) => bail!("expected a full space id (`b` followed by 52 characters), got {input:?}"),
    }
}
