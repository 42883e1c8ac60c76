//! Verifies a peer's hello, without I/O.

use crate::config::HostIdentity;
use link::ReadPolicy;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use minca_sync::handshake::{
    Hello, HostView, Nonce, SpaceAccess, prepare_proof, welcome_label, write_welcome,
};

/// A hello and the context to verify it in.
pub(crate) struct Claim {
    pub(crate) hello: Hello,
    /// The decoded `space` parameter, which may be an invalid id.
    pub(crate) space: String,
    /// The nonce of the challenge.
    pub(crate) nonce: Nonce,
    pub(crate) policy: ReadPolicy,
}

/// The result of a successful verification.
pub(crate) struct VerifiedPeer {
    /// The session DID.
    pub(crate) peer: Did,
    /// The read key that the peer proved; `None` in a public space.
    pub(crate) read_key: Option<Did>,
    /// The signed welcome, to be sent only after the worker admits the peer.
    pub(crate) welcome: String,
}

/// Generates a challenge nonce. `None` if the system's random source fails.
pub(crate) fn generate_nonce() -> Option<Nonce> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(Nonce(bytes))
}

/// Maps an invalid id to a nonexistent space, so that its lookup takes the usual time.
pub(crate) fn lookup_id(space: &str) -> ContentId {
    ContentId::parse(space).unwrap_or(NO_SPACE)
}

/// A digest with no known preimage.
const NO_SPACE: ContentId = ContentId::from_digest([0; 32]);

impl Claim {
    /// Verifies every signature and signs the welcome. CPU-bound, so run it on a blocking thread.
    ///
    /// # Errors
    ///
    /// The close to send, which is the same for every invalid proof.
    pub(crate) fn verify(self, identity: &HostIdentity) -> Result<VerifiedPeer, Close> {
        let access = match self.policy {
            ReadPolicy::Unavailable => return Err(Close::TryAgainLater),
            _ if ContentId::parse(&self.space).is_err() => SpaceAccess::NotHosted,
            ReadPolicy::NotHosted => SpaceAccess::NotHosted,
            ReadPolicy::Public => SpaceAccess::Public,
            ReadPolicy::Private { read_key } => SpaceAccess::Private {
                current_read_key: read_key,
            },
        };
        let view = HostView {
            node: &identity.did,
            nonce: &self.nonce,
            space: &self.space,
            access,
        };
        let admitted = prepare_proof(&self.hello, &view).verify()?;
        let label = welcome_label(&self.space, &identity.did, &self.hello.nonce);
        let signature = identity.signing_key.sign(&label);
        Ok(VerifiedPeer {
            peer: admitted.client,
            read_key: admitted.read_key,
            welcome: write_welcome(&identity.did, &signature),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::signing::SigningKey;
    use minca_sync::frame::Frame;
    use minca_sync::handshake::{Challenge, ClientView, check_welcome, parse_hello, write_hello};

    fn key(byte: u8) -> SigningKey {
        SigningKey::from_scalar(&[byte; 32]).unwrap()
    }

    fn claim(space: &str, policy: ReadPolicy) -> Result<VerifiedPeer, Close> {
        let identity = HostIdentity::new(key(1));
        let session = key(2);
        let read = key(3);
        let nonce = Nonce([4; 16]);
        let did = session.did();
        let client = ClientView {
            did: &did,
            space,
            nonce: &Nonce([5; 16]),
            pin: None,
        };
        let challenge = Challenge {
            node: identity.did,
            nonce,
            read_key: None,
        };
        let hello = write_hello(&client, &challenge, &session, &[&read], None);
        let claim = Claim {
            hello: parse_hello(Frame::Text(hello.as_bytes())).unwrap(),
            space: space.to_owned(),
            nonce,
            policy,
        };
        let verified = claim.verify(&identity)?;
        let welcome = Frame::Text(verified.welcome.as_bytes());
        assert_eq!(check_welcome(welcome, &client, &challenge, 0), Ok(()));
        assert_eq!(verified.peer, did);
        Ok(verified)
    }

    #[test]
    fn a_valid_hello_yields_a_valid_welcome() {
        let space = ContentId::of(b"space").to_string();
        let read_key = key(3).did();
        let private = claim(&space, ReadPolicy::Private { read_key }).unwrap();
        assert_eq!(private.read_key, Some(read_key));
        let public = claim(&space, ReadPolicy::Public).unwrap();
        assert_eq!(public.read_key, None);
    }

    #[test]
    fn an_invalid_space_id_is_refused_under_any_policy() {
        let refused = claim("nothing", ReadPolicy::Public);
        assert_eq!(refused.err(), Some(Close::NotAReader));
    }
}
