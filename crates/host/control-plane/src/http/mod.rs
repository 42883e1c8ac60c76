//! What the pages and the API share: error responses, and the check for remote requests.

mod local_only;
mod response;

pub(crate) use local_only::detect_remote_request;
pub use local_only::local_only;
pub(crate) use response::{ApiError, json, public_json, reject_if_throttled, with_route};
