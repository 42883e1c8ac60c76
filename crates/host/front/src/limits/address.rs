//! The key of per-address limits (04 §3), and its pseudonymous id.

use hkdf::Hkdf;
use minca_record::signing::SigningKey;
use sha2::Sha256;
use std::net::{IpAddr, Ipv6Addr};

/// An IPv4 address or an IPv6 /64. Plain HTTP requests carry the client's key as an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AddressKey(IpAddr);

impl AddressKey {
    /// The key that `address` is counted under.
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self(IpAddr::V4(address)),
            IpAddr::V6(address) => {
                let [a, b, c, d, ..] = address.segments();
                Self(IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0)))
            }
        }
    }

    /// The key of the enclosing IPv6 /48, because one customer often has many /64s.
    pub(crate) fn site(self) -> Self {
        match self.0 {
            IpAddr::V4(_) => self,
            IpAddr::V6(address) => {
                let [a, b, c, ..] = address.segments();
                Self(IpAddr::V6(Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0)))
            }
        }
    }

    /// The IPv4 address, or the first address of the /64.
    pub fn address(self) -> IpAddr {
        self.0
    }
}

/// A keyed hash of client addresses, so that workers can apply per-address limits without seeing
/// addresses. Front-ends with the same host key compute the same ids.
pub(crate) struct AddressHasher(Hkdf<Sha256>);

impl AddressHasher {
    pub(crate) fn new(host_key: &SigningKey) -> Self {
        Self(Hkdf::new(
            Some(b"holdfast/address-id/v1"),
            &host_key.scalar(),
        ))
    }

    pub(crate) fn id(&self, address: AddressKey) -> u64 {
        let address = match address.0 {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let mut id = [0; 8];
        // Fails only for outputs of more than 255 blocks.
        let _ = self.0.expand(&address.octets(), &mut id);
        u64::from_be_bytes(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(address: &str) -> AddressKey {
        AddressKey::of(address.parse().unwrap())
    }

    #[test]
    fn an_id_depends_only_on_the_host_key_and_the_address() {
        let id = |host, address| {
            AddressHasher::new(&SigningKey::from_scalar(&[host; 32]).unwrap()).id(key(address))
        };
        assert_eq!(id(1, "192.0.2.1"), id(1, "192.0.2.1"));
        assert_ne!(id(1, "192.0.2.1"), id(1, "192.0.2.2"));
        assert_ne!(id(1, "192.0.2.1"), id(2, "192.0.2.1"));
    }

    #[test]
    fn mapped_ipv4_is_canonical_and_ipv6_is_keyed_by_prefix() {
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
        assert_ne!(key("192.0.2.1"), key("192.0.2.2"));
        assert_eq!(key("2001:db8:1:2:3::4"), key("2001:db8:1:2:ffff::"));
        assert_ne!(key("2001:db8:1:2::"), key("2001:db8:1:3::"));
    }
}
