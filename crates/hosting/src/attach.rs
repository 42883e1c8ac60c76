//! Attaching a carry space to a subscription (08 §9).

use minca_access::{Invite, InviteRefusal, check_invitation};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MESSAGE_DEPTH, Object, Value};
use thiserror::Error;

use crate::carry_space::CarrySpace;
use crate::policy::Policy;
use crate::subscription::{Carry, State, Subscription, SubscriptionId};

/// The longest invite to a carry space, in characters.
pub const MAX_INVITE: usize = 16_000;

/// What is known when somebody asks to have a carry space attached.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// The key that signed the request (step 1).
    pub subscriber: Did,
    /// Its subscription, if there is one.
    pub subscription: Option<&'a Subscription>,
    /// Whom the host carries spaces for.
    pub policy: &'a Policy,
    /// In seconds since 1970.
    pub now: u64,
}

/// What is to be written, in one transaction with the request's replay key.
#[derive(Debug)]
pub struct Attached {
    /// The subscription as it is from now on.
    pub subscription: Subscription,
    /// The carry space, to be held.
    pub carry_space: InvitedSpace,
    /// The carry space it had until now, if that was another.
    pub replaces: Option<ContentId>,
}

/// A carry space as an invite gives it.
#[derive(Debug)]
pub struct InvitedSpace {
    /// Its constitution.
    pub constitution: Constitution,
    /// What reads the records in it.
    pub reader: CarrySpace,
}

/// Why a carry space isn't attached: the first check that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AttachRefusal {
    /// The request doesn't say what it must.
    #[error("expected `account` (a P-256 did:key) and `invite` (at most {MAX_INVITE} characters)")]
    Body,
    /// The account isn't one of those the host carries spaces for.
    #[error("the account is not on this host's allowlist")]
    NotNamed,
    /// There is no subscription, or it lapsed.
    #[error("the subscription is not paid")]
    NotPaid,
    /// The invite is none to a carry space of the account.
    #[error(transparent)]
    Invite(#[from] NoCarryInvite),
}

/// Why an invite is none to an account's carry space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoCarryInvite {
    /// Nobody could join with it, or it is a short link.
    #[error("invalid invite: {0}")]
    Invite(#[from] InviteRefusal),
    /// It is to a role.
    #[error("the invite must be view-only")]
    Role,
    /// Another account speaks in it.
    #[error("the invite must be issued by the account itself")]
    AnotherAccount,
    /// The space is public.
    #[error("the invite must be for a private space")]
    Public,
    /// The space has other founders.
    #[error("the invite must be for a space whose only founder is the account")]
    Founders,
    /// It doesn't come with the space's key.
    #[error("the invite must include the space's key")]
    NoKey,
}

impl AttachRefusal {
    /// The HTTP status that says so.
    pub fn http_status(&self) -> u16 {
        match self {
            AttachRefusal::Body | AttachRefusal::Invite(_) => 400,
            AttachRefusal::NotPaid => 402,
            AttachRefusal::NotNamed => 403,
        }
    }
}

/// Steps 2 to 5, for a request whose signature holds, and what step 6 is to write. `body` is the
/// request's.
///
/// # Errors
/// The first check that fails.
pub fn attach(body: &[u8], known: Known<'_>) -> Result<Attached, AttachRefusal> {
    let body = json::read(body, MESSAGE_DEPTH).map_err(|_| AttachRefusal::Body)?;
    let (account, invite) = read_body(&body).ok_or(AttachRefusal::Body)?;
    if !known.policy.takes(&account) {
        return Err(AttachRefusal::NotNamed);
    }
    let is_carried_for =
        |subscription: &Subscription| subscription.state(known.policy, known.now) != State::Lapsed;
    let mut subscription = match known.subscription {
        Some(subscription) if is_carried_for(subscription) => subscription.clone(),
        None if known.policy.is_free => {
            Subscription::new(SubscriptionId::Account(known.subscriber), known.now)
        }
        _ => return Err(AttachRefusal::NotPaid),
    };
    let carry_space = read_invite(invite, &account, known.now)?;
    let carry = Carry {
        account,
        space: carry_space.constitution.id(),
        invite: invite.into(),
    };
    let had = subscription.carry.replace(carry);
    subscription.revision += 1;
    let replaces = had.map(|had| had.space);
    Ok(Attached {
        replaces: replaces.filter(|had| *had != carry_space.constitution.id()),
        subscription,
        carry_space,
    })
}

/// Reads the invite to a carry space that is attached already, as when the host starts.
///
/// # Errors
/// [`NoCarryInvite`], where the host asks for more than when it was attached.
pub fn open_carry(carry: &Carry) -> Result<InvitedSpace, NoCarryInvite> {
    // The date was checked on attach; a clock set back since must not invalidate the invite.
    read_invite(&carry.invite, &carry.account, u64::MAX)
}

/// Step 2.
fn read_body(body: &Value) -> Option<(Did, &str)> {
    let body: &Object = body.as_object()?;
    let account = Did::parse(body.get("account")?.as_str()?).ok()?;
    let invite = body.get("invite")?.as_str()?;
    // An invite that is good is ASCII, so its characters are its bytes.
    (invite.len() <= MAX_INVITE).then_some((account, invite))
}

/// Step 5.
fn read_invite(
    invite: &str,
    account: &Did,
    now_seconds: u64,
) -> Result<InvitedSpace, NoCarryInvite> {
    let invitation = check_invitation(Invite::parse(invite)?, now_seconds)?;
    if invitation.is_to_a_role() {
        return Err(NoCarryInvite::Role);
    }
    if invitation.by != *account {
        return Err(NoCarryInvite::AnotherAccount);
    }
    if !invitation.space.is_private() {
        return Err(NoCarryInvite::Public);
    }
    let founders = invitation.space.founders();
    let name = account.to_string();
    let is_own = founders.iter().any(|founder| *founder == *name);
    if !is_own || founders.len() > 1 {
        return Err(NoCarryInvite::Founders);
    }
    let key = invitation.key.ok_or(NoCarryInvite::NoKey)?;
    Ok(InvitedSpace {
        reader: CarrySpace::new(invitation.space.id(), *account, &key),
        constitution: invitation.space,
    })
}
