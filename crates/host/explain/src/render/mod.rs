//! Renders reports as text or JSON.

mod json;
mod text;
