//! Whom an operator shut out, as both databases have it: sorted by kind and name as [`Suspended`] is.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use minca_record::content_id::ContentId;
use minca_record::hex;

use crate::codec::did;
use crate::failure::corrupt;
use crate::{StoreError, SuspensionTarget};

const ACCOUNT: i16 = 0;
const SPACE: i16 = 1;
const IPV4: i16 = 2;
const IPV6: i16 = 3;

/// A row's kind and name.
pub(crate) fn columns(whom: &SuspensionTarget) -> (i16, String) {
    match whom {
        SuspensionTarget::Account(did) => (ACCOUNT, did.to_string()),
        SuspensionTarget::Space(space) => (SPACE, space.to_string()),
        SuspensionTarget::Address(IpAddr::V4(address)) => (IPV4, hex::encode(&address.octets())),
        SuspensionTarget::Address(IpAddr::V6(address)) => (IPV6, hex::encode(&address.octets())),
    }
}

/// After which kind and name a page begins. No kind is below 0.
pub(crate) fn page_start(after: Option<&SuspensionTarget>) -> (i16, String) {
    after.map_or((-1, String::new()), columns)
}

/// Whom a row names.
pub(crate) fn read((kind, name): (i16, String)) -> Result<SuspensionTarget, StoreError> {
    let none = || corrupt("a suspension entry is malformed");
    Ok(match kind {
        ACCOUNT => SuspensionTarget::Account(did(&name)?),
        SPACE => SuspensionTarget::Space(ContentId::parse(&name).map_err(|_| none())?),
        IPV4 => {
            let octets = hex::decode_exact::<4>(&name).ok_or_else(none)?;
            SuspensionTarget::Address(Ipv4Addr::from(octets).into())
        }
        IPV6 => {
            let octets = hex::decode_exact::<16>(&name).ok_or_else(none)?;
            SuspensionTarget::Address(Ipv6Addr::from(octets).into())
        }
        _ => return Err(none()),
    })
}
