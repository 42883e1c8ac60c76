//! Accepts the pass of a self-funded space, which is hosted under its own subscription instead of
//! an account's (08 §19).

use minca_hosting::pass::{Pass, PassError, pass_body};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Value};
use thiserror::Error;

use crate::policy::Policy;
use crate::subscription::{JsonText, Subscription};

/// The host state that a submitted pass is checked against.
#[derive(Clone, Copy, Debug)]
pub struct SubmitPassContext<'a> {
    /// The space in the request path.
    pub space: ContentId,
    /// The space's existing subscription, if any.
    pub subscription: Option<&'a Subscription>,
    /// The host's policy.
    pub policy: &'a Policy,
    /// The current time, in Unix seconds.
    pub now: u64,
}

/// The changes to commit for an accepted pass.
#[derive(Debug)]
pub struct AcceptedPass {
    /// The updated subscription.
    pub subscription: Subscription,
    /// The pass, which names the space to host.
    pub pass: Pass,
}

/// Why a submitted pass was rejected. Reports the first check that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SubmitPassError {
    /// The host has an account allowlist, so it does not accept self-funded spaces.
    #[error("this host only carries spaces for accounts on its allowlist")]
    AllowlistOnly,
    /// The subscription does not exist or has lapsed.
    #[error("the space's own subscription is not paid")]
    NotPaid,
    /// The pass is invalid.
    #[error("invalid pass: {0}")]
    Pass(#[from] PassError),
    /// The pass is for a different space.
    #[error("the pass is for a different space than the request")]
    WrongSpace,
}

impl SubmitPassError {
    /// The HTTP status code for this error.
    pub fn http_status(&self) -> u16 {
        match self {
            SubmitPassError::Pass(_) | SubmitPassError::WrongSpace => 400,
            SubmitPassError::NotPaid => 402,
            SubmitPassError::AllowlistOnly => 403,
        }
    }
}

/// Validates the pass in a request body. Returns `None` if the subscription already has one.
///
/// # Errors
/// [`SubmitPassError`] if the body has no valid pass for this space.
pub fn accept_pass(
    body: &[u8],
    context: &SubmitPassContext<'_>,
) -> Result<Option<AcceptedPass>, SubmitPassError> {
    let policy = context.policy;
    if !policy.allows_space(context.subscription) {
        return Err(SubmitPassError::AllowlistOnly);
    }
    let id = SubscriptionId::Space(context.space);
    let mut subscription =
        Subscription::paid_or_free(id, context.subscription, policy, context.now)
            .ok_or(SubmitPassError::NotPaid)?;
    let body = json::from_slice(body, MAX_MESSAGE_DEPTH).unwrap_or(Value::Null);
    let body = body.as_object().and_then(|body| body.get("pass"));
    let body = body.unwrap_or(&Value::Null);
    let pass = Pass::from_json(body)?;
    if pass.space().id() != context.space {
        return Err(SubmitPassError::WrongSpace);
    }
    if subscription.self_funded_pass().is_some() {
        return Ok(None);
    }
    // Stored without the read seed, which the host does not need.
    let stored = Value::from(pass_body(pass.space(), None));
    subscription.pass = Some(JsonText::from(&stored));
    subscription.revision += 1;
    Ok(Some(AcceptedPass { subscription, pass }))
}
