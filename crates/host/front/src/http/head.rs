//! The size limits of a request's line and headers.

/// Maximum request target size in bytes. Longer targets get `414`.
pub(super) const MAX_TARGET: usize = 2048;

/// Maximum total header size in bytes. Larger requests get `431`.
pub(super) const MAX_HEADERS: usize = 16 << 10;

/// hyper's limit on the request line and headers together.
pub(super) const MAX_HEAD: usize = MAX_HEADERS + MAX_TARGET + 64;
