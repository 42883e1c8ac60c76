//! Space commands: `found`, `spaces`, `space` and `card`.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;
use clock::UnixTime;
use minca_record::base64url;
use minca_record::json::{Object, Value};
use terminal::escape_control;

use super::args::{SpaceSelector, inspect, parse_space_id};
use super::output::{
    Output, app_records, describe_space, display_name, print_json, visibility_label,
};
use crate::member::program::MEMBER;
use minca_client::advanced::folder::entry::{Purpose, SpaceEntry};
use minca_client::advanced::folder::write_secret;
use minca_client::advanced::parse_node_url;
use minca_client::{Client, MemberFolder, Space, SystemRandomness, Visibility};

/// `holdfast member found`
#[derive(Clone, Debug, Args)]
pub(super) struct FoundArgs {
    /// The space's name.
    name: String,
    /// Do not encrypt records. Anyone who knows the space's id can read them.
    #[arg(long)]
    public: bool,
    /// Node URL of a host to sync with.
    #[arg(long)]
    node: Vec<String>,
    /// The id of the space that this one replaces. Run `member succeed` there afterwards.
    #[arg(long)]
    succeeds: Option<String>,
    /// Print only the space's constitution as JSON, for `holdfast carry add`.
    #[arg(long)]
    json: bool,
}

/// `holdfast member spaces`
#[derive(Clone, Debug, Args)]
pub(super) struct SpacesArgs {
    /// Print one line of JSON per space.
    #[arg(long)]
    json: bool,
}

/// `holdfast member card`
#[derive(Clone, Debug, Args)]
pub(super) struct CardArgs {
    /// Output path. The file is readable only by its owner.
    file: PathBuf,
    /// Include the account's seed, so that the other device joins as the same account. Without it,
    /// the card gives read-only access.
    #[arg(long)]
    with_account: bool,
    #[command(flatten)]
    selector: SpaceSelector,
}

pub(super) fn found(client: Client, args: &FoundArgs, out: Output<'_>) -> Result<()> {
    for node in &args.node {
        parse_node_url(node)?;
    }

    let visibility = if args.public {
        Visibility::Public
    } else {
        Visibility::Private
    };
    let founder = client.folder().account().did().to_string();
    let mut constitution = Space::default_constitution(&args.name, &founder);
    if let Some(predecessor) = &args.succeeds {
        constitution.insert("succeeds", parse_space_id(predecessor)?.to_string());
    }

    let now = UnixTime::now();
    let space = Space::found_with(constitution, visibility, now, &mut SystemRandomness)?;
    let entry = SpaceEntry::new(space, args.node.clone());
    client.manual().add_space(entry.clone())?;

    if args.json {
        return print_json(out, &entry.space.constitution().to_object_with_id());
    }
    writeln!(out, "Founded {}", describe_space(&entry))?;
    writeln!(out, "  id       {}", entry.space.id())?;

    if !client.hosts().active()?.is_empty() {
        writeln!(
            out,
            "Run `{MEMBER} sync` to upload it to this account's hosts."
        )?;
        return Ok(());
    }
    let key_note = if entry.space.is_private() {
        "; the space's key stays on this device"
    } else {
        ""
    };
    writeln!(
        out,
        "To host it, run `{MEMBER} host use URL`, or pass the output of `{MEMBER} space` to `holdfast carry add`{key_note}."
    )?;
    Ok(())
}

pub(super) fn list(folder: &MemberFolder, args: &SpacesArgs, out: Output<'_>) -> Result<()> {
    let spaces = folder.spaces()?;
    if spaces.is_empty() && !args.json {
        writeln!(out, "This member has no spaces yet.")?;
    }

    // One damaged space must not hide the others.
    let mut failure = Ok(());
    for entry in spaces {
        let counts = inspect(folder, &entry, |replica| {
            (replica.store().len(), app_records(replica).len())
        });
        let (versions, records) = match counts {
            Ok(counts) => counts,
            Err(error) => {
                failure = Err(error);
                continue;
            }
        };

        if args.json {
            let mut space = Object::from([
                ("id", Value::from(entry.space.id().to_string())),
                (
                    "name",
                    Value::from(entry.space.constitution().name().clone()),
                ),
                ("visibility", visibility_label(&entry).into()),
                ("records", Value::from(records as u64)),
                ("versions", Value::from(versions as u64)),
                ("nodes", Value::array(entry.nodes.clone())),
            ]);
            if let Some(purpose) = entry.purpose.as_str() {
                space.insert("purpose", purpose);
            }
            print_json(out, &space)?;
            continue;
        }

        let marker = match entry.purpose {
            Purpose::Records => "",
            Purpose::Registry | Purpose::Carry => " (internal to the account)",
        };
        let name = display_name(&entry);
        writeln!(out, "{name:?}, {}{marker}", visibility_label(&entry))?;
        writeln!(out, "  id       {}", entry.space.id())?;
        writeln!(out, "  records  {records} (versions: {versions})")?;
        for node in &entry.nodes {
            writeln!(out, "  host     {}", escape_control(node))?;
        }
        for node in entry
            .invited_nodes
            .iter()
            .filter(|node| !entry.nodes.contains(node))
        {
            writeln!(out, "  host     {} (from an invite)", escape_control(node))?;
        }
    }

    failure
}

pub(super) fn show(folder: &MemberFolder, selector: &SpaceSelector, out: Output<'_>) -> Result<()> {
    let entry = selector.find(folder)?;
    print_json(out, &entry.space.constitution().to_object_with_id())
}

pub(super) fn card(folder: &MemberFolder, args: &CardArgs, out: Output<'_>) -> Result<()> {
    let entry = args.selector.find(folder)?;
    if std::fs::exists(&args.file)? {
        bail!("{} already exists", args.file.display());
    }

    // Use the replica's keys, which include those received in key boxes.
    let space = inspect(folder, &entry, |replica| replica.space().clone())?;
    let mut card = SpaceEntry {
        space,
        ..entry.clone()
    }
    .to_exported_card();
    if args.with_account {
        card.insert("account", base64url::encode(folder.account().seed()));
    }
    write_secret(&args.file, &card)?;

    let warning = match (args.with_account, entry.space.read_key().is_some()) {
        (true, _) => "Keep it secret: it gives full control of this account.",
        (false, true) => "Keep it secret: it gives read access to the space.",
        (false, false) => "It contains no secrets because the space is public.",
    };
    writeln!(out, "Wrote {}. {warning}", args.file.display())?;
    if args.with_account {
        hide_from_git(&args.file, out)?;
    }
    writeln!(
        out,
        "On the other device, run `{MEMBER} join {}`",
        args.file.display()
    )?;
    Ok(())
}

/// Makes git ignore `file`, and says so if that has changed a `.gitignore`.
fn hide_from_git(file: &Path, out: Output<'_>) -> Result<()> {
    let rules = file.with_file_name(".gitignore");
    let size = || std::fs::metadata(&rules).map_or(0, |metadata| metadata.len());
    let size_before = size();
    durable_fs::hide_file_from_git(file);
    if size() > size_before {
        writeln!(
            out,
            "Listed it in {}, so that git does not pick it up.",
            rules.display()
        )?;
    }
    Ok(())
}
