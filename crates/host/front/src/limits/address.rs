//! The pseudonymous id of a client address.

use hkdf::Hkdf;
use limits::AddressKey;
use minca_record::signing::SigningKey;
use sha2::Sha256;
use std::net::IpAddr;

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
        let address = match address.address() {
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
}
