//! The names of part 08: paths, labels, collections, versions.

/// Where a host describes itself (08 §3).
pub const DESCRIPTION_PATH: &str = "/.well-known/minca-host";
/// The format of a host's description.
pub const HOST_FORMAT: &str = "host/1";
/// What the paths about an account's subscription begin with (08 §6.1).
pub const SUBSCRIPTIONS_PATH: &str = "/host/subscriptions/";
/// What the paths about a space's own subscription begin with (08 §6.2).
pub const SPACES_PATH: &str = "/host/spaces/";

/// The scheme of a signed request's `Authorization` (08 §5.1).
pub const REQUEST_SCHEME: &str = "Minca";
/// The first line of what a subscription key signs.
pub const REQUEST_LABEL: &str = "minca-host/v1";
/// The first line of what a host signs as a status (08 §7).
pub const STATUS_LABEL: &str = "minca-host-status/v1";

/// Derives the secret of a host's documents in its bucket (08 §14.2).
pub const BUCKET_SECRET: &str = "minca/host-bucket/v1";
/// The label of what is sealed in a subscription's document.
pub const SEALED_SUBSCRIPTION: &str = "minca/host-subscription/v1";

/// The collection of passes (08 §10.2).
pub const PASSES: &str = "sys.pass";
/// The versions of a pass that are read.
pub const PASS_VERSIONS: [u64; 2] = [1, 2];
/// Where an account says that it is done with a carrier (08 §10.4).
pub const CARRY_CLOSED: &str = "carry:closed";
