//! The routes that list the payers with the highest usage, and that limit or close sign-ups.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Query;
use axum::{Extension, Json};
use control_plane::wording::FormatNumber;
use serde::{Deserialize, Deserializer, Serialize};
use store::{DecisionKey, Resource, SignUps};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE_SIZE};

/// How many payers are listed for each resource by default.
const LISTED_PAYERS: usize = 10;

/// The tenants that use the most of each resource across the cluster, largest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopView {
    /// Bytes stored. Under a ceiling, this includes retained and waiting data.
    pub storage: Vec<PayerView>,
    /// Bytes of the spaces that are open now.
    pub memory: Vec<PayerView>,
    /// Sockets that are open now.
    pub sockets: Vec<PayerView>,
    /// Estimated microseconds of CPU time in about 30 days.
    pub cpu: Vec<PayerView>,
    /// Writes to the bucket in about 30 days.
    pub bucket_writes: Vec<PayerView>,
    /// Bytes sent in about 30 days.
    pub egress: Vec<PayerView>,
}

/// What one tenant uses of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PayerView {
    /// A subscription's DID, or the id of a space that pays for itself or that the operator added.
    pub payer: String,
    /// The amount, in the resource's unit.
    pub amount: u64,
}

/// Who may become a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignUpsView {
    /// New free accounts per day, across the cluster. 0 pauses them, and null means no cap.
    #[serde(deserialize_with = "Option::deserialize")]
    pub per_day: Option<u32>,
    /// Whether newcomers can neither sign up nor pay, whatever the cap.
    pub closed: bool,
}

/// A change to who may become a customer. What it omits stays as it is.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SignUpsRequest {
    /// New free accounts per day, across the cluster. 0 pauses them, and null removes the cap.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u32>)]
    pub per_day: Option<Option<u32>>,
    /// Whether newcomers can neither sign up nor pay, whatever the cap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<bool>,
}

/// Tells a null from a missing member.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u32>>, D::Error> {
    Option::deserialize(from).map(Some)
}

impl From<SignUps> for SignUpsView {
    fn from(sign_ups: SignUps) -> SignUpsView {
        SignUpsView {
            per_day: sign_ups.per_day,
            closed: sign_ups.is_closed,
        }
    }
}

/// A resource by which payers are ranked, and how to show it.
#[derive(Clone, Copy)]
pub struct Ranking {
    /// The resource's name in CLI commands and URL queries, such as `bucket-writes`.
    pub name: &'static str,
    /// The heading of the list of payers that use the most of this resource.
    pub title: &'static str,
    /// Formats an amount with its unit.
    pub format: fn(u64) -> String,
    resource: Resource,
}

impl Ranking {
    /// All rankings, in the order of the fields of [`TopView`].
    pub const ALL: [Ranking; 6] = [
        Ranking::new("storage", "Storage", u64::size, Resource::Storage),
        Ranking::new("memory", "Memory", u64::size, Resource::Memory),
        Ranking::new("sockets", "Sockets", u64::grouped, Resource::Sockets),
        Ranking::new("cpu", "CPU time in 30 days", format_micros, Resource::Cpu),
        Ranking::new(
            "bucket-writes",
            "Bucket writes in 30 days",
            u64::grouped,
            Resource::BucketWrites,
        ),
        Ranking::new("egress", "Egress in 30 days", u64::size, Resource::Egress),
    ];

    const fn new(
        name: &'static str,
        title: &'static str,
        format: fn(u64) -> String,
        resource: Resource,
    ) -> Ranking {
        Ranking {
            name,
            title,
            format,
            resource,
        }
    }

    pub(super) fn parse(name: &str) -> Result<Ranking, AdminError> {
        let found = Ranking::ALL
            .into_iter()
            .find(|ranking| ranking.name == name);
        let names = Ranking::ALL.map(|ranking| ranking.name).join(", ");
        found.ok_or_else(|| AdminError::invalid(format!("expected one of {names}")))
    }
}

fn format_micros(micros: u64) -> String {
    format!("{:.1} s", Duration::from_micros(micros).as_secs_f64())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopQuery {
    /// Fill only this list: `storage`, `memory`, `sockets`, `cpu`, `bucket-writes` or `egress`.
    #[serde(default)]
    pub(super) by: Option<String>,
    /// The length of each list: 10 by default, and at most 500.
    #[serde(default)]
    count: Option<usize>,
}

/// Lists the heaviest tenants of each resource. Workers report every few seconds.
#[utoipa::path(get, path = "/admin/top", params(TopQuery), responses((status = OK, body = TopView), AdminError))]
pub(super) async fn get_top(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<TopQuery>,
) -> Result<Json<TopView>, AdminError> {
    let only = query.by.as_deref().map(Ranking::parse).transpose()?;
    let count = query.count.unwrap_or(LISTED_PAYERS).min(PAGE_SIZE);
    let mut lists: [Vec<PayerView>; 6] = Default::default();
    for (ranking, list) in Ranking::ALL.into_iter().zip(&mut lists) {
        if only.is_none_or(|only| only.name == ranking.name) {
            *list = admin.heaviest(ranking, count).await?;
        }
    }
    let [storage, memory, sockets, cpu, bucket_writes, egress] = lists;
    Ok(Json(TopView {
        storage,
        memory,
        sockets,
        cpu,
        bucket_writes,
        egress,
    }))
}

/// Returns the cap on new free accounts, and whether sign-ups are closed.
#[utoipa::path(get, path = "/admin/sign-ups", responses((status = OK, body = SignUpsView), AdminError))]
pub(super) async fn get_sign_ups(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<Json<SignUpsView>, AdminError> {
    admin.service()?;
    Ok(Json(admin.store.sign_ups().await?.into()))
}

/// Caps or pauses new free accounts, or closes or opens all sign-ups. Subscribers are unaffected.
#[utoipa::path(put, path = "/admin/sign-ups", responses((status = OK, body = SignUpsView), AdminError))]
pub(super) async fn set_sign_ups(
    Extension(admin): Extension<Arc<Admin>>,
    Json(request): Json<SignUpsRequest>,
) -> Result<Json<SignUpsView>, AdminError> {
    let service = Arc::clone(admin.service()?);
    let state = request
        .closed
        .map(|is_closed| if is_closed { "closed" } else { "open" }.to_owned());
    let cap = request
        .per_day
        .map(|cap| cap.map_or("unlimited".to_owned(), |count| format!("{count} a day")));
    let details: Vec<_> = state.into_iter().chain(cap).collect();
    if details.is_empty() {
        return Err(AdminError::invalid("expected `per_day` or `closed`"));
    }

    let caller = Arc::clone(&admin);
    let event = AuditEvent::new("sign-ups").detail(details.join(", "));
    let update = admin.audited_decision(event, DecisionKey::sign_ups(), async move {
        let change = |sign_ups: &mut SignUps| {
            sign_ups.per_day = request.per_day.unwrap_or(sign_ups.per_day);
            sign_ups.is_closed = request.closed.unwrap_or(sign_ups.is_closed);
        };
        let by = &caller.operator.name;
        let at = (caller.clock)();
        caller.store.change_sign_ups(change, by, at).await?;
        Ok(service.refresh_policy().await?)
    });
    update.await?;
    get_sign_ups(Extension(admin)).await
}

impl Admin {
    pub(super) async fn heaviest(
        &self,
        by: Ranking,
        count: usize,
    ) -> Result<Vec<PayerView>, AdminError> {
        let payers = self.store.heaviest_payers(by.resource, count).await?;
        let views = payers.into_iter().map(|(payer, amount)| PayerView {
            payer: payer.to_string(),
            amount,
        });
        Ok(views.collect())
    }
}
