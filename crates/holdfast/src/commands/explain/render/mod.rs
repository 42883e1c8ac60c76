//! Renders reports as text or JSON.

mod json;
pub(super) mod text;
