//! The accounts in a data folder: `accounts.json` and each account's directory (01 §14.1).

use std::cmp::Reverse;
use std::collections::HashSet;
use std::path::PathBuf;

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::hex;
use minca_record::json::{Object, Value};

use crate::model::identity::randomness::{RandomnessError, SystemRandomness, random_bytes};
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::registry::parse_object;

const LIST: &str = "accounts.json";
const ACCOUNTS: &str = "accounts";
const STORES: &str = "stores";
pub(super) const VAULT: &str = "account.json";
/// The size limit of the list and of a vault.
pub(super) const MAX_FILE_BYTES: u64 = 1 << 20;

/// The public description of an account in a data folder. It is not authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountSummary {
    id: String,
    name: String,
    did: Did,
}

impl AccountSummary {
    pub(super) fn new(name: &str, did: Did) -> Result<AccountSummary, RandomnessError> {
        let id = hex::encode(&random_bytes::<6>(&mut SystemRandomness)?);
        let name = name.to_owned();
        Ok(AccountSummary { id, name, did })
    }

    /// Returns the account's id, which is the name of its directory.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the display name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the account's DID.
    pub fn did(&self) -> Did {
        self.did
    }

    /// Returns whether `selector` is the account's id, name or DID.
    pub fn matches(&self, selector: &str) -> bool {
        self.id == selector || self.name == selector || self.did.to_string() == selector
    }

    /// Returns the directory with the vault.
    pub(super) fn directory(&self, root: &Directory) -> Directory {
        root.join(ACCOUNTS).join(&self.id)
    }

    /// Returns the path of the directory with the vault.
    pub(super) fn path(&self, root: &Directory) -> PathBuf {
        root.join(ACCOUNTS).path(&self.id)
    }

    /// Returns the directory with the registry and the spaces.
    pub(super) fn stores(&self, root: &Directory) -> Directory {
        self.directory(root).join(STORES)
    }

    fn data_path(&self) -> String {
        format!("{ACCOUNTS}/{}/{STORES}", self.id)
    }

    fn parse(id: &str, name: Option<&str>, object: &Object) -> Option<AccountSummary> {
        let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let summary = AccountSummary {
            id: id.to_owned(),
            name: name.unwrap_or_default().to_owned(),
            did: Did::parse(object.str_member("did")?).ok()?,
        };
        ((1..=12).contains(&id.len()) && id.bytes().all(is_valid)).then_some(summary)
    }

    /// Returns `None` for a row with an invalid id or data path (05 §14.1).
    fn from_row(row: &Object) -> Option<AccountSummary> {
        let summary = AccountSummary::parse(row.str_member("id")?, row.str_member("name"), row)?;
        (row.str_member("dataPath")? == summary.data_path()).then_some(summary)
    }
}

/// Returns the accounts, most recently used first and one per directory.
///
/// A vault without a row counts too: clients that rewrite the list concurrently can lose a row.
pub(super) fn list(root: &Directory) -> Result<Vec<AccountSummary>, StorageError> {
    let (_, rows) = read_list(root)?;
    let mut rows: Vec<&Object> = rows.iter().filter_map(Value::as_object).collect();
    rows.sort_by_key(|&row| Reverse(row.str_member("lastUsedAt").or(row.str_member("createdAt"))));
    let listed = rows.into_iter().filter_map(AccountSummary::from_row);
    let accounts = root.join(ACCOUNTS);
    let unlisted = accounts.subdirectories()?.into_iter().filter_map(|id| {
        let vault = parse_object(&accounts.join(&id).read(VAULT, MAX_FILE_BYTES).ok()??)?;
        AccountSummary::parse(&id, vault.str_member("label"), &vault)
    });
    let mut ids = HashSet::new();
    Ok(listed
        .chain(unlisted)
        .filter(|account| ids.insert(account.id.clone()))
        .collect())
}

/// Adds a row for each DID that has a vault but no row. Other rows and unknown fields are kept.
pub(super) fn add_missing_rows(root: &Directory) -> Result<(), StorageError> {
    let (mut object, mut rows) = read_list(root)?;
    let row_count = rows.len();
    for account in list(root)? {
        let did = account.did.to_string();
        let mut objects = rows.iter().filter_map(Value::as_object);
        if !objects.any(|row| row.str_member("did") == Some(&did)) {
            rows.push(Value::from(Object::from([
                ("dataPath", account.data_path()),
                ("id", account.id),
                ("name", account.name),
                ("did", did),
                ("createdAt", UnixTime::now().to_string()),
            ])));
        }
    }
    if rows.len() == row_count {
        return Ok(());
    }
    object.insert(ACCOUNTS, rows);
    root.write(LIST, &object.canonical())
}

/// Returns the list without its rows, and the rows.
fn read_list(root: &Directory) -> Result<(Object, Vec<Value>), StorageError> {
    let Some(bytes) = root.read(LIST, MAX_FILE_BYTES)? else {
        return Ok((Object::from([("version", 1_u32)]), Vec::new()));
    };
    let mut list = parse_object(&bytes).unwrap_or_default();
    match list.remove(ACCOUNTS) {
        Some(Value::Array(rows)) => Ok((list, rows)),
        _ => Err(StorageError::Damaged {
            path: root.path(LIST),
            remedy: "delete it, and it will be rebuilt from the accounts' directories",
        }),
    }
}
