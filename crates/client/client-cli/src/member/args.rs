//! Arguments and argument parsers that several commands share.

use std::io::Read;

use anyhow::{Context, Result, bail};
use clap::Args;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_record::version::MAX_VERSION_BYTES;
use terminal::progress;

use super::program::default_space;
use minca_client::advanced::folder::entry::{Purpose, SpaceEntry};
use minca_client::advanced::replica::Replica;
use minca_client::{Client, MemberFolder, SpaceHandle};

/// Selects the space that a command applies to.
#[derive(Clone, Debug, Args)]
pub(super) struct SpaceSelector {
    /// The space's id, or a unique prefix of it. Optional if the member has only one space.
    #[arg(long)]
    space: Option<String>,
}

impl SpaceSelector {
    pub(super) fn with_prefix(prefix: &str) -> SpaceSelector {
        SpaceSelector {
            space: Some(prefix.to_owned()),
        }
    }

    /// Returns whether `--space` was given.
    pub(super) fn is_explicit(&self) -> bool {
        self.space.is_some()
    }

    /// Returns whether the command applies to the space `id`, if that is the default space.
    pub(super) fn selects(&self, id: &str) -> bool {
        self.space
            .as_ref()
            .is_none_or(|prefix| id.starts_with(prefix))
    }

    /// Opens the selected space, which must not be one of the account's own.
    pub(super) fn open(&self, client: &Client) -> Result<SpaceHandle> {
        Ok(client.space(self.find(client.folder())?.space.id())?)
    }

    pub(super) fn find(&self, folder: &MemberFolder) -> Result<SpaceEntry> {
        let mut spaces = folder.spaces()?;
        match self.space.as_ref().or(default_space()) {
            Some(prefix) => {
                spaces.retain(|entry| entry.space.id().to_string().starts_with(prefix.as_str()));
            }
            // Account spaces must be selected explicitly.
            None => spaces.retain(|entry| entry.purpose == Purpose::Records),
        }
        match (spaces.pop(), spaces.is_empty()) {
            (Some(entry), true) => Ok(entry),
            (None, _) if self.space.is_some() => bail!(
                "no space matches that id or prefix: run `holdfast member spaces` to list them, or \
                 select another account's data folder with --folder"
            ),
            (None, _) => bail!(
                "this member has no spaces yet: run `holdfast member found <name>` or `holdfast \
                 member join <invite>`"
            ),
            _ => bail!(
                "this member has several spaces: select one with --space (`holdfast member spaces` lists them)"
            ),
        }
    }
}

/// The arguments that most commands share.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    pub(super) selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// Calls `read` with the replica of any space, including the account's own. Fails if one of its
/// queries has failed.
pub(super) fn inspect<T>(
    folder: &MemberFolder,
    entry: &SpaceEntry,
    read: impl FnOnce(&Replica) -> T,
) -> Result<T> {
    let replica = folder.replica(entry)?;
    Ok(replica.store().checked(read(&replica))?.into_inner())
}

/// Parses an account DID. `me` stands for this member's account.
pub(super) fn parse_account(folder: &MemberFolder, input: &str) -> Result<Did> {
    if input == "me" {
        return Ok(folder.account().did());
    }
    parse_did(input)
}

/// Parses a DID argument.
pub(super) fn parse_did(input: &str) -> Result<Did> {
    Did::parse(input).with_context(|| format!("expected a DID such as did:key:zDn…, got {input:?}"))
}

/// Parses a full space id argument.
pub(super) fn parse_space_id(input: &str) -> Result<ContentId> {
    match ContentId::parse(input) {
        Ok(id) => Ok(id),
        Err(_) => bail!("expected a full space id (`b` followed by 52 characters), got {input:?}"),
    }
}

/// The longest JSON text on standard input. Its whitespace and escapes take no room in a record.
const MAX_INPUT_BYTES: u64 = 4 * MAX_VERSION_BYTES as u64;

/// Parses a JSON argument. `-` stands for standard input.
pub(super) fn parse_body(input: &str) -> Result<Value> {
    let mut text = input.to_owned();
    if input == "-" {
        let mut bytes = Vec::new();
        let mut stdin = std::io::stdin().take(MAX_INPUT_BYTES + 1);
        progress::suspend(|| stdin.read_to_end(&mut bytes)).context("reading standard input")?;
        if bytes.len() as u64 > MAX_INPUT_BYTES {
            bail!(
                "standard input has over {} MiB, and a record holds at most {} MiB: attach large contents as a file",
                MAX_INPUT_BYTES >> 20,
                MAX_VERSION_BYTES >> 20
            );
        }
        text = String::from_utf8(bytes).context("reading standard input")?;
    }
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH)
        .with_context(|| "the content must be JSON, such as '{\"text\":\"hello\"}' or '\"hello\"'")
}

/// Finds a record by its full key or a unique suffix. Deleted records match too, since they can be
/// rewritten.
pub(super) fn find_key(replica: &Replica, input: &str) -> Result<String> {
    if replica.store().current(input).is_some() {
        return Ok(input.to_owned());
    }
    let mut keys = replica
        .store()
        .current_versions()
        .map(|version| version.key().to_owned())
        .filter(|key| key.ends_with(input));
    match (keys.next(), keys.next()) {
        (Some(key), None) => Ok(key),
        (None, _) => bail!("no record has a key that equals or ends with {input:?}"),
        _ => bail!("several record keys end with {input:?}: use a longer suffix"),
    }
}
