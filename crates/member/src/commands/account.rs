//! `holdfast member init`: creates an account.

use std::path::Path;

use anyhow::Result;
use clap::Args;
use minca_record::json::{Object, Value};

use super::output::{Output, print_json};
use crate::folder::MemberFolder;
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;

/// `holdfast member init`
#[derive(Clone, Debug, Args)]
pub(super) struct InitArgs {
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn init(path: &Path, args: &InitArgs, out: Output<'_>) -> Result<()> {
    let account = Account::new(&mut SystemRandomness)?;
    let folder = MemberFolder::init(path, account, &mut SystemRandomness)?;
    let (account, device) = (folder.account().did(), folder.device().did());
    if args.json {
        let summary = Object::from([
            ("account", Value::from(account.to_string())),
            ("device", Value::from(device.to_string())),
        ]);
        return print_json(out, &summary);
    }
    writeln!(out, "Created an account and a device in {}", path.display())?;
    writeln!(out, "  account  {account}")?;
    writeln!(out, "  device   {device}")?;
    writeln!(
        out,
        "Keep this folder private: it contains the account's keys. Next: `holdfast member found <name>`"
    )?;
    Ok(())
}
