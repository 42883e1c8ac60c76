//! Protocol constants of part 08: paths, labels, collections and versions.

/// An hour, in seconds.
pub(crate) const HOUR: u64 = 60 * 60;
/// A day, in seconds.
pub(crate) const DAY: u64 = 24 * HOUR;

/// Path of the host's description (08 §3).
pub const DESCRIPTION_PATH: &str = "/.well-known/minca-host";
/// The format of a host's description.
pub const HOST_FORMAT: &str = "host/1";
/// Path prefix for calls on an account's subscription (08 §6.1).
pub const SUBSCRIPTIONS_PATH: &str = "/host/subscriptions/";
/// Path prefix for calls on a space's own subscription (08 §6.2).
pub const SPACES_PATH: &str = "/host/spaces/";

/// The `Authorization` scheme of a signed request (08 §5.1).
pub(crate) const REQUEST_SCHEME: &str = "Minca";
/// First line of the signed text of a request.
pub const REQUEST_LABEL: &str = "minca-host/v1";
/// First line of the signed text of a status (08 §7).
pub const STATUS_LABEL: &str = "minca-host-status/v1";

/// HKDF label for the key that encrypts the host's bucket documents (08 §14.2).
pub const BUCKET_SECRET_LABEL: &str = "minca/host-bucket/v1";
/// Envelope label for the sealed part of a subscription document.
pub const SEALED_SUBSCRIPTION_LABEL: &str = "minca/host-subscription/v1";

/// The collection of passes (08 §10.2).
pub const PASSES: &str = "sys.pass";
/// Supported pass format versions.
pub const PASS_VERSIONS: [u64; 2] = [1, 2];
/// Record key of the marker with which an account closes its carry space (08 §10.4).
pub const CARRY_CLOSED: &str = "carry:closed";

/// The prefix of a pass's record key.
pub const PASS_KEY_PREFIX: &str = "pass:";
/// The collection of short links that the host serves (06 §4.2).
pub const LINKS: &str = "sys.link";
/// The prefix of a short link's record key.
pub const LINK_KEY_PREFIX: &str = "link:";
