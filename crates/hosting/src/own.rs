//! A space's own subscription: taking the pass by which it is carried (08 §19).

use minca_record::content_id::ContentId;
use minca_record::json::{self, MESSAGE_DEPTH, Value};
use thiserror::Error;

use crate::pass::{Pass, PassRefusal, pass_body};
use crate::policy::Policy;
use crate::subscription::{JsonText, State, Subscription, SubscriptionId};

/// What is known when somebody hands over the pass of a space.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// The space that the request is about.
    pub space: ContentId,
    /// Its own subscription, if there is one.
    pub subscription: Option<&'a Subscription>,
    /// Whom the host carries spaces for.
    pub policy: &'a Policy,
    /// In seconds since 1970.
    pub now: u64,
}

/// What is to be written.
#[derive(Debug)]
pub struct Handed {
    /// The subscription as it is from now on.
    pub subscription: Subscription,
    /// Its pass, whose space is to be held.
    pub pass: Pass,
}

/// Why a pass isn't taken: the first check that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PassNotTaken {
    /// The host carries spaces for accounts alone.
    #[error("this host only carries spaces for accounts on its allowlist")]
    NamedAccounts,
    /// There is no subscription, or it lapsed.
    #[error("the space's own subscription is not paid")]
    NotPaid,
    /// The pass doesn't open.
    #[error("invalid pass: {0}")]
    Pass(#[from] PassRefusal),
    /// It is for another space.
    #[error("the pass is for a different space than the request")]
    AnotherSpace,
}

impl PassNotTaken {
    /// The HTTP status that says so.
    pub fn http_status(&self) -> u16 {
        match self {
            PassNotTaken::Pass(_) | PassNotTaken::AnotherSpace => 400,
            PassNotTaken::NotPaid => 402,
            PassNotTaken::NamedAccounts => 403,
        }
    }
}

/// Takes the pass in a request's body. `None` if the subscription already has one.
///
/// # Errors
/// The first check that fails.
pub fn take_pass(body: &[u8], known: &Known<'_>) -> Result<Option<Handed>, PassNotTaken> {
    let policy = known.policy;
    if !policy.takes_spaces() {
        return Err(PassNotTaken::NamedAccounts);
    }
    let mut subscription = match known.subscription {
        Some(had) if had.state(policy, known.now) != State::Lapsed => had.clone(),
        None if policy.is_free => Subscription::new(SubscriptionId::Space(known.space), known.now),
        _ => return Err(PassNotTaken::NotPaid),
    };
    let body = json::read(body, MESSAGE_DEPTH).unwrap_or(Value::Null);
    let body = body.as_object().and_then(|body| body.get("pass"));
    let body = body.unwrap_or(&Value::Null);
    let pass = Pass::read(body)?;
    if pass.space().id() != known.space {
        return Err(PassNotTaken::AnotherSpace);
    }
    if subscription.own_pass().is_some() {
        return Ok(None);
    }
    // Stored without the read seed, which a host has no use for.
    let kept = Value::from(pass_body(pass.space(), None));
    subscription.pass = Some(JsonText::from(&kept));
    subscription.revision += 1;
    Ok(Some(Handed { subscription, pass }))
}
