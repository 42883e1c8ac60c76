//! The account's spaces on this device: their entries, their replicas, the registry and the hosts'
//! addresses.

mod addresses;
mod open_spaces;
mod registry;
mod spaces;

pub use addresses::nodes_to_dial;
pub(crate) use addresses::{
    AddressBook, check_address_in, origin_of, origin_of_either, parse_origin,
};
pub(crate) use open_spaces::{Claim, SharedReplica};
pub(crate) use registry::{mirror_registry, record_membership};
pub(crate) use spaces::Spaces;
