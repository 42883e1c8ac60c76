//! Side effects and non-fatal failures of [`Client`](crate::Client) calls.

use std::fmt;

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::error::{ClientError, Obstacle, describe_obstacles};
use super::host_notice::HostNotice;
use super::incomplete_mirror::IncompleteMirror;
use crate::replica::{MaintenanceEvent, Replica, WriteError};
use crate::storage::local_store::Gap;

/// An event for the user, from [`Client::take_notices`](crate::Client::take_notices). Its `Display`
/// form is a sentence that may quote untrusted text. Its [`kind`](Notice::kind) says what an app
/// should do.
#[derive(Debug)]
pub enum Notice {
    /// The device's key was revoked, or had signed versions that the device lacked, so it switched
    /// to a new key.
    DeviceKeyReplaced,
    /// The account joined a space with this role.
    Joined(String),
    /// The invite has not reached this device, so the join is still pending.
    InviteNotSynced,
    /// The space's history does not allow the join, for example because the invite is closed.
    JoinFailed(WriteError),
    /// The result of key maintenance or a fork proof.
    Maintenance(MaintenanceEvent),
    /// A former member has the space's key, and only these accounts can change it.
    KeyExposed(Vec<Did>),
    /// A new invite lists no host, because this device knows only those of another invite.
    InviteWithoutHost,
    /// A short link expired or its key was replaced, so it was closed.
    LinkEnded,
    /// A short link expired or its key was replaced, but its invite stays open, because a closing
    /// could undo a join. Each sync tries again.
    LinkStillOpen(Vec<Obstacle>),
    /// Another device of the account created or joined this space.
    SpaceAdded(ContentId),
    /// Another device of the account left this space.
    SpaceLeft(ContentId),
    /// Leaving that space deleted this many of this device's writes, which no host had confirmed or
    /// which were withdrawn.
    WritesDiscarded(ContentId, usize),
    /// The account is no longer a member of this space, so its subscriptions stop hosting it. The
    /// inviter probably subscribes too, but no host confirms that.
    SubscriberLeft(ContentId),
    /// A space that the account has left still has a monthly payment at the host with this URL.
    SpaceRenews(String),
    /// Devices concurrently left all addresses of the host at this URL, but none left the host
    /// itself. To keep the host, subscribe at the URL. To end the subscription, unsubscribe from
    /// it.
    AllAddressesLeft(String),
    /// Neither a host nor this device has this many of a space's files.
    FilesMissing(ContentId, usize),
    /// A mirror lacks versions or files after a sync.
    MirrorIncomplete(IncompleteMirror),
    /// No reachable host or mirror has these versions of a space. Each gap is reported once.
    Gaps(ContentId, Vec<Gap>),
    /// A host warns of a loss of service or data.
    Host(HostNotice),
    /// A step failed without failing the call. Unless the call was forced, the next sync retries
    /// it.
    Failed(ClientError),
}

impl Notice {
    /// Returns a notice for a member whose device cannot make a key change that is due.
    pub fn for_exposed_key(replica: &Replica) -> Option<Notice> {
        let account = replica.device().account().did();
        let is_member = replica.gatekeeper().history().is_member(&account);
        let is_stuck = is_member
            && replica.key_exposure().is_key_exposed()
            && !replica.key_exposure().can_change_key();
        is_stuck.then(|| {
            Notice::KeyExposed(
                replica
                    .key_exposure()
                    .key_managers()
                    .iter()
                    .copied()
                    .collect(),
            )
        })
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::DeviceKeyReplaced => f.write_str(
                "This device has a new signing key, because it was copied, restored or rejoined a space, or its key was revoked.",
            ),
            Notice::Joined(role) => write!(f, "Joined as {role}"),
            Notice::InviteNotSynced => {
                f.write_str("The invite has not synced yet; a later sync will complete the join.")
            }
            Notice::JoinFailed(error) => write!(f, "Could not join: {error}"),
            Notice::Maintenance(event) => event.fmt(f),
            Notice::KeyExposed(managers) => {
                f.write_str(
                    "A former member still has the space's key, and this device cannot change it. ",
                )?;
                let managers: Vec<String> = managers.iter().map(Did::to_string).collect();
                match &*managers.join(", ") {
                    "" => f.write_str("No member may change it: move to a successor space."),
                    managers => write!(f, "One of these accounts must sync: {managers}."),
                }
            }
            Notice::InviteWithoutHost => {
                f.write_str("The invite lists no host, so also tell its recipient a node URL.")
            }
            Notice::LinkEnded => {
                f.write_str("Closed an invite link that expired or had an earlier key.")
            }
            Notice::LinkStillOpen(obstacles) => write!(
                f,
                "An invite link that expired or has an earlier key is still open. It was not closed, because {}. Seven \
                 days after its expiry, one host suffices, or one mirror if there is no host.",
                describe_obstacles(obstacles)
            ),
            Notice::SpaceAdded(space) => write!(f, "Added the account's space {space}"),
            Notice::SpaceLeft(space) => {
                write!(
                    f,
                    "Left the space {space}, as another device of the account did"
                )
            }
            Notice::WritesDiscarded(space, count) => write!(
                f,
                "Warning: {count} of this device's writes to {space} had not reached a host when the account left, \
                 or were withdrawn."
            ),
            Notice::SubscriberLeft(space) => write!(
                f,
                "Warning: this account's subscription no longer hosts {space}. The space stays online only if \
                 another member subscribes, so tell the member who invited you."
            ),
            Notice::SpaceRenews(origin) => write!(
                f,
                "Leaving does not cancel the space's monthly payment. If you set it up, cancel it on \
                 the host's page, {origin}, or through its operator."
            ),
            Notice::AllAddressesLeft(origin) => write!(
                f,
                "Warning: devices of this account left different addresses of the host at {origin} at \
                 the same time. The account has not left the host, and any monthly payment may continue."
            ),
            Notice::FilesMissing(space, count) => write!(
                f,
                "Warning: neither the host nor this device has {count} of the files in {space}. Sync \
                 the device that added them, which may have the only copy."
            ),
            Notice::MirrorIncomplete(mirror) => mirror.fmt(f),
            Notice::Gaps(space, gaps) => {
                write!(
                    f,
                    "Warning: no reachable host or mirror has some versions of {space} (gaps: {}).",
                    gaps.len()
                )?;
                if let Some(gap) = gaps.first() {
                    write!(f, " The device {} wrote one in {:?}.", gap.author, gap.collection)?;
                }
                f.write_str(" Sync the devices that wrote them. This warning is not repeated.")
            }
            Notice::Host(notice) => write!(f, "Notice from {}: {notice}", notice.origin),
            Notice::Failed(error) => write!(f, "Warning: {error}"),
        }
    }
}
