//! `holdfast member join` and `recover`: adds a space from an invite, a link or a card, or all of
//! an account's spaces from its host.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use minca_record::base64url;
use minca_record::json::{Object, Value};
use terminal::escape_control;

use super::hints::print_notices;
use super::output::{Output, describe_space, display_name, print_json};
use super::program::Advice;
use super::restore;
use super::sync::{print_space_summaries, space_name};
use super::unlock::FolderArgs;
use crate::member::program::MEMBER;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::folder::read_object;
use minca_client::advanced::space::SpaceError;
use minca_client::advanced::{parse_node_url, resolve_invite};
use minca_client::{Account, Client, ClientError, HostInfo};

/// `holdfast member join`
#[derive(Clone, Debug, Args)]
pub(super) struct JoinArgs {
    /// An invite or a short link, or a file that contains one or a card from `member card`.
    #[arg(allow_hyphen_values = true)]
    invite: String,
    /// Node URL of a host to use, in addition to those in the invite or card.
    #[arg(long)]
    node: Vec<String>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// `holdfast member recover`
#[derive(Clone, Debug, Args)]
pub(super) struct RecoverArgs {
    /// The URL of a host that the account subscribes to, such as `https://host.example`, or a
    /// directory: a mirror, a copy of a host's bucket, or a hub drive.
    #[arg(value_name = "URL_OR_DIRECTORY")]
    source: String,
}

pub(super) async fn join(folder: &FolderArgs, args: &JoinArgs, out: Output<'_>) -> Result<()> {
    // Validate the input first, so that a bad invite does not leave a new account behind.
    let (entry, account) = read_input(args).await?;

    let client = Client::new(folder.open_or_create(account, args.json, out)?);
    let is_new = client.manual().add_space(entry.clone())?;
    print_notices(&client, args.json, out)?;

    let entry = client.folder().space(entry.space.id())?;
    let account = client.folder().account().did();
    if args.json {
        let summary = Object::from([
            ("space", Value::from(entry.space.id().to_string())),
            ("account", account.to_string().into()),
            ("pendingJoin", entry.invite_secret.is_some().into()),
        ]);
        return print_json(out, &summary);
    }

    let name = display_name(&entry);
    if is_new {
        writeln!(out, "Added {}", describe_space(&entry))?;
    } else {
        let keys = entry.space.space_keys().count();
        writeln!(
            out,
            "Already have {name:?}; merged any new keys and hosts (keys: {keys})"
        )?;
    }
    writeln!(out, "  id       {}", entry.space.id())?;
    writeln!(out, "  as       {account}")?;

    let mut nodes = [entry.nodes, entry.invited_nodes].concat();
    nodes.dedup();
    for node in &nodes {
        writeln!(out, "  host     {}", escape_control(node))?;
    }

    let option = if nodes.is_empty() && client.hosts().active()?.is_empty() {
        " --node <node URL>"
    } else {
        ""
    };
    let effect = match entry.invite_secret {
        Some(_) => "completes the join",
        None => "downloads the space",
    };
    Ok(writeln!(
        out,
        "Next: `{MEMBER} sync{option}`, which {effect}"
    )?)
}

/// Returns the space to add, and the account if the input is a card that includes one.
async fn read_input(args: &JoinArgs) -> Result<(SpaceEntry, Option<Account>)> {
    let path = Path::new(&args.invite);
    let text = if path.is_file() {
        std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?
    } else {
        args.invite.clone()
    };
    if path.is_file() && text.trim_start().starts_with('{') {
        return read_card(path, &args.node);
    }
    match resolve_invite(&text, &args.node, &[]).await {
        Err(error @ ClientError::InvalidInvite(_)) if path.is_file() => {
            Err(anyhow!("{}: {error}", path.display()))
        }
        Err(error @ ClientError::InvalidInvite(_)) => Err(anyhow!(
            "{error}. Expected an invite or a link, also inside a URL after `invite=`, or the path \
             of an existing file with one or with a space card"
        )),
        entry => Ok((entry?, None)),
    }
}

fn read_card(path: &Path, nodes: &[String]) -> Result<(SpaceEntry, Option<Account>)> {
    let card = read_object(path, "a space card as JSON")?;
    let mut entry = SpaceEntry::from_card(&card)?;
    for node in nodes {
        entry.add_node(node);
    }
    for node in &entry.nodes {
        parse_node_url(node)?;
    }
    let account = card.get("account").map(|seed| {
        let seed = seed
            .as_str()
            .and_then(|seed| base64url::decode_exact(seed).ok());
        seed.map(Account::from_seed).ok_or(SpaceError::InvalidCard)
    });
    Ok((entry, account.transpose()?))
}

pub(super) async fn recover(
    folder: &FolderArgs,
    args: &RecoverArgs,
    out: Output<'_>,
) -> Result<()> {
    if restore::is_directory(&args.source)? {
        return restore::run(folder, Path::new(&args.source), out);
    }

    let info = HostInfo::fetch(&args.source).await?;
    let account = folder.read_recovery_code()?;
    info.check_account(&account).await?;

    let client = Client::new(folder.open_or_create(Some(account), false, out)?);
    let outcomes = Box::pin(client.hosts().recover(&info))
        .await
        .or_else(ClientError::into_outcomes);
    print_notices(&client, false, out)?;
    let outcomes = outcomes?;

    writeln!(
        out,
        "Recovered the account {}",
        client.folder().account().did()
    )?;
    let synced = print_space_summaries(&client, &outcomes, false, out);
    for space in client.spaces()? {
        writeln!(out, "{} ({}):", space_name(&client, space.id()), space.id())?;
        restore::print_members(&client, space.id(), out)?;
    }
    writeln!(out, "{}", restore::CHECK_MEMBERS)?;

    synced?;
    let note = "Files stay at the host until they are read, so it may have their only copy. \
        `holdfast member file get` downloads one.";
    Ok(writeln!(out, "{}", Advice(note))?)
}
