//! The OpenAPI description of the admin API.

use std::sync::Arc;

use axum::{Extension, Json};
use store::Role;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{
    ComponentsBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Paths, SecurityRequirement,
};

use super::error::AdminError;

const SECURITY_SCHEME: &str = "token";

/// Returns an OpenAPI document with only the title, description, version and security scheme.
pub(super) fn base_document() -> OpenApi {
    let info = InfoBuilder::new()
        .title("Holdfast admin API")
        .description(Some(
            "Every process serves this API over plain HTTP on `admin-listen`; keep it on a \
             private network. Every request needs a bearer token: an operator's, or the one that \
             `holdfast admin-token` prints. Each route names the weakest role that may call it. \
             Requests that change or export data are recorded in the audit log.",
        ))
        .version(env!("CARGO_PKG_VERSION"));
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    let components = ComponentsBuilder::new().security_scheme(SECURITY_SCHEME, bearer);
    OpenApiBuilder::new()
        .info(info.build())
        .components(Some(components.build()))
        .security(Some([SecurityRequirement::new(SECURITY_SCHEME, [""; 0])]))
        .build()
}

/// Adds `role` to the security requirement of each operation in `paths`.
pub(super) fn document_role(paths: &mut Paths, role: Role) {
    let requirement = SecurityRequirement::new(SECURITY_SCHEME, [role.name()]);
    for item in paths.paths.values_mut() {
        let operations = [
            &mut item.get,
            &mut item.put,
            &mut item.post,
            &mut item.delete,
        ];
        for operation in operations.into_iter().flatten() {
            operation.security = Some(vec![requirement.clone()]);
        }
    }
}

/// Returns the OpenAPI document of this API.
#[utoipa::path(
    get,
    path = "/admin/openapi.json",
    responses((status = OK, body = Value), AdminError)
)]
pub(super) async fn get_openapi(Extension(document): Extension<Arc<OpenApi>>) -> Json<OpenApi> {
    Json(OpenApi::clone(&document))
}
