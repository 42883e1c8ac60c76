//! The folder's name. It is stored in an encrypted record, because the host can read the name of
//! the space itself.

use clock::UnixTime;
use minca_client::advanced::replica::Replica;
use minca_client::{OpenedBody, Write};

use super::SpaceError;
use super::receive::is_standing;

const COLLECTION: &str = "hub.name";

/// Returns the name that a member last gave the folder. It is untrusted text.
pub fn folder_name(replica: &Replica) -> Option<String> {
    let versions = replica.store().versions_in(COLLECTION);
    let standing = versions.filter(|version| is_standing(replica, version.id().into()));
    match replica
        .space()
        .open(&*standing.max_by_key(|version| version.item())?)
    {
        OpenedBody::Body(body) => body.as_str().map(str::to_owned),
        _ => None,
    }
}

/// Names the folder for all members.
///
/// # Errors
/// [`SpaceError::ReadOnly`] or [`SpaceError::Write`].
pub fn set_folder_name(replica: &mut Replica, name: &str) -> Result<(), SpaceError> {
    let write = Write::new(COLLECTION, None, Some(name.into()));
    Ok(replica.write(write, UnixTime::now()).map(drop)?)
}
