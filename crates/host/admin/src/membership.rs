//! Determines whether a subscriber is a member of a space. A pass does not prove membership,
//! because anyone who knows a space's constitution can write a pass for the space.

use backup::{HistoryError, load_stored_history};
use minca_record::did::Did;
use store::HostedSpace;

use super::Admin;
use super::error::AdminError;

/// Whether an account is a member of a space, according to the space's access history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// The account is a member, and the history names no other account.
    OnlyMember,
    /// The account is a member of a shared space.
    Member,
    /// The account is not a current member.
    NotAMember,
    /// Membership cannot be determined, because the space's access history or constitution is
    /// damaged.
    Unknown,
}

impl Admin {
    /// Returns the membership of `account`, by replaying the access history of `space`. `account`
    /// is `None` if the subscriber has not proven an account.
    pub(super) async fn membership(
        &self,
        account: Option<&Did>,
        space: &HostedSpace,
    ) -> Result<Membership, AdminError> {
        let Some(account) = account else {
            return Ok(Membership::NotAMember);
        };
        let mut judge = match load_stored_history(&self.store, space).await {
            Ok(judge) => judge,
            Err(HistoryError::Corrupt) => return Ok(Membership::Unknown),
            Err(HistoryError::Store(error)) => return Err(error.into()),
            Err(error @ HistoryError::Interrupted) => return Err(AdminError::unavailable(error)),
        };
        Ok(if !judge.is_member(account) {
            Membership::NotAMember
        } else if judge.roster().accounts.len() == 1 {
            Membership::OnlyMember
        } else {
            Membership::Member
        })
    }
}
