//! Why a space is held, or isn't.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use hosting::reasons::Reason;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{WhyHeld, subscription_of};
use utoipa::ToSchema;

use super::Admin;
use super::carried::parse_space;
use super::error::AdminError;

/// Why a space is held, or isn't.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceView {
    /// The space's id.
    pub space: String,
    /// Whether it is held.
    pub is_held: bool,
    /// Whether the operator says that it is.
    pub by_operator: bool,
    /// The subscriptions that ask for it.
    pub asked: Vec<AskingView>,
    /// Whether the operator suspended it.
    pub is_suspended: bool,
    /// Whether it takes in nothing but its own records.
    pub is_frozen: bool,
    /// Whether its files wait, since nobody who asks for it has room.
    pub do_files_wait: bool,
    /// From when on what is stored of it is deleted, in seconds since 1970, if nobody asks for it
    /// until then. Null where it stays.
    pub delete_at: Option<u64>,
}

/// A subscription that asks for a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AskingView {
    /// The subscription: a DID, or `space:` and the space's own id where it pays for itself.
    pub subscription: String,
    /// Whether it is the subscription's carry space, and not one that a pass names.
    pub is_carry_space: bool,
    /// Whether it waits for room.
    pub waits: bool,
}

impl SpaceView {
    fn of(space: &ContentId, why: WhyHeld) -> SpaceView {
        let asked = why.asked.iter().filter_map(|(reason, waits)| {
            Some(AskingView {
                subscription: subscription_of(reason, space)?.to_string(),
                is_carry_space: matches!(reason, Reason::CarrySpace(_)),
                waits: *waits,
            })
        });
        SpaceView {
            space: space.to_string(),
            is_held: why.is_held,
            by_operator: why.by_operator,
            asked: asked.collect(),
            is_suspended: why.is_suspended,
            is_frozen: why.is_frozen,
            do_files_wait: why.do_files_wait,
            delete_at: why.delete_at,
        }
    }
}

/// Why a space is held, or isn't.
#[utoipa::path(
    get,
    path = "/admin/spaces/{space}",
    responses((status = OK, body = SpaceView), AdminError)
)]
pub(super) async fn space(
    State(admin): State<Arc<Admin>>,
    Path(space): Path<String>,
) -> Result<Json<SpaceView>, AdminError> {
    let id = parse_space(&space)?;
    let why = admin.hosting.why_held(&id).await?;
    let why = why.ok_or_else(|| AdminError::not_found("the host knows nothing of the space"))?;
    Ok(Json(SpaceView::of(&id, why)))
}
