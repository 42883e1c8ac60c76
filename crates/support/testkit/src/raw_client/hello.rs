//! A builder for handshake hellos that starts from a valid message and lets tests corrupt it.

use minca_record::base64url;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::signing::SigningKey;
use minca_sync::handshake::{Nonce, hello_label};

/// A handshake hello whose fields can be replaced or removed.
#[derive(Clone, Debug)]
pub struct RawHello {
    object: Object,
    label: Vec<u8>,
}

impl RawHello {
    /// Creates a valid hello for the key `session`, without read proofs.
    pub fn new(
        space: &str,
        node: &Did,
        node_nonce: &Nonce,
        session: &SigningKey,
        nonce: &Nonce,
    ) -> RawHello {
        let did = session.did();
        let label = hello_label(space, &did, node, node_nonce);
        let object = Object::from([
            ("type", "hello".to_owned()),
            ("did", did.to_string()),
            ("nonce", nonce.to_string()),
            ("sig", base64url::encode(&session.sign(&label))),
        ]);
        RawHello { object, label }
    }

    /// Adds a proof for the newest read key.
    pub fn with_read_key(mut self, key: &SigningKey) -> RawHello {
        self.object.insert("read", self.signature_by(key));
        self.object.insert("readKey", key.did().to_string());
        self
    }

    /// Appends a proof for an earlier read key.
    pub fn with_earlier_read_key(mut self, key: &SigningKey) -> RawHello {
        let proof = Object::from([
            ("readKey", key.did().to_string()),
            ("read", self.signature_by(key)),
        ]);
        let mut earlier = match self.object.remove("earlier") {
            Some(Value::Array(earlier)) => earlier,
            _ => Vec::new(),
        };
        earlier.push(proof.into());
        self.object.insert("earlier", earlier);
        self
    }

    /// Signs the hello's label with `key` and returns the signature in base64url.
    pub fn signature_by(&self, key: &SigningKey) -> String {
        base64url::encode(&key.sign(&self.label))
    }

    /// Sets a field to an arbitrary value.
    pub fn set(mut self, name: &str, value: impl Into<Value>) -> RawHello {
        self.object.insert(name, value);
        self
    }

    /// Removes a field.
    pub fn without(mut self, name: &str) -> RawHello {
        self.object.remove(name);
        self
    }

    /// Serializes the message.
    pub fn to_json(&self) -> String {
        // A canonical form is always UTF-8.
        String::from_utf8_lossy(&self.object.canonical()).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signer::key;
    use minca_sync::frame::Frame;
    use minca_sync::handshake::{HostView, SpaceAccess, parse_hello, prepare_proof};

    #[test]
    fn hello_is_admitted_only_with_valid_proofs() {
        let node = key(1).did();
        let session = key(2);
        let old = key(3);
        let current = key(4);
        let client_nonce = Nonce([5; 16]);
        let node_nonce = Nonce([6; 16]);
        let space = "blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq";
        let admits = |hello: &RawHello| {
            let text = hello.to_json();
            let hello = parse_hello(Frame::Text(text.as_bytes())).unwrap();
            let host = HostView {
                node: &node,
                nonce: &node_nonce,
                space,
                access: SpaceAccess::Private {
                    current_read_key: current.did(),
                },
            };
            prepare_proof(&hello, &host).verify().is_ok()
        };
        let hello = RawHello::new(space, &node, &node_nonce, &session, &client_nonce);
        assert!(!admits(&hello));
        assert!(admits(&hello.clone().with_read_key(&current)));
        assert!(!admits(&hello.clone().with_read_key(&old)));
        let with_earlier = hello.with_read_key(&old).with_earlier_read_key(&current);
        assert!(admits(&with_earlier));
        assert!(!admits(&with_earlier.clone().without("earlier")));
        assert!(!admits(
            &with_earlier
                .clone()
                .set("sig", with_earlier.signature_by(&old))
        ));
    }
}
