//! Host side of the handshake: decides whether to admit a client (04 §5.3 steps 5 and 6, §6.3).

use minca_record::{
    did::Did,
    signature::{PublicKey, Signature, parse_signature},
};

use super::{Hello, Nonce, hello::ReadKey, hello_label};
use crate::close::Close;

/// The host's inputs to the admission decision.
#[derive(Debug, Clone, Copy)]
pub struct HostView<'a> {
    /// The node's own DID.
    pub node: &'a Did,
    /// The nonce of this socket's challenge.
    pub nonce: &'a Nonce,
    /// The request's `space` parameter. It may not be a valid space id.
    pub space: &'a str,
    /// The access rule of that space.
    pub access: SpaceAccess,
}

/// Determines which clients a host admits to a space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceAccess {
    /// The space is not hosted. Rejecting the client takes the same work as for a private space.
    NotHosted,
    /// A public space. Any client that proves its session key is admitted.
    Public,
    /// A private space. The client must also prove the read key.
    Private {
        /// The space's current read key (03 §4.1), or the earlier one on which the host admits the
        /// client.
        current_read_key: Did,
    },
}

/// A signature to verify.
#[derive(Debug, Clone)]
pub struct SignatureCheck {
    /// The parsed public key.
    pub key: PublicKey,
    /// The signature over [`Proof::label`].
    pub signature: Signature,
}

/// An admitted client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admitted {
    /// The client's session DID.
    pub client: Did,
    /// The read key that the client proved, or `None` in a public space.
    pub read_key: Option<Did>,
}

/// The signatures to verify for a hello, and the rule that turns the results into a decision.
///
/// The number of checks does not reveal whether the space is hosted. If it is not hosted, or the
/// hello has no usable read proof, a decoy signature is verified instead.
#[derive(Debug)]
pub struct Proof {
    label: Vec<u8>,
    checks: Vec<SignatureCheck>,
    client: Option<Did>,
    requirement: Requirement,
}

/// The condition for admission, in addition to a valid session signature (the first check).
#[derive(Debug)]
enum Requirement {
    /// The client is rejected regardless of the results.
    Unsatisfiable,
    SessionOnly,
    /// At least one of the remaining checks, which use this read key, must pass.
    ReadProof(Did),
}

/// Collects the checks required to admit the client, without verifying any signature.
pub fn prepare_proof(hello: &Hello, host: &HostView<'_>) -> Proof {
    try_prepare_proof(hello, host).unwrap_or_else(|| Proof {
        label: Vec::new(),
        checks: Vec::new(),
        client: None,
        requirement: Requirement::Unsatisfiable,
    })
}

impl Proof {
    /// The message that all the signatures cover.
    pub fn label(&self) -> &[u8] {
        &self.label
    }

    /// The signatures to verify, at most three. Verify all of them, even after one fails.
    pub fn checks(&self) -> &[SignatureCheck] {
        &self.checks
    }

    /// Decides admission. `verified` has the result of each of the [`checks`](Self::checks), in
    /// order.
    ///
    /// # Errors
    /// Returns [`Close::NotAReader`] for every kind of failure.
    pub fn decide(&self, verified: &[bool]) -> Result<Admitted, Close> {
        let (Some(client), [true, others @ ..]) = (self.client, verified) else {
            return Err(Close::NotAReader);
        };
        match self.requirement {
            Requirement::SessionOnly => Ok(Admitted {
                client,
                read_key: None,
            }),
            Requirement::ReadProof(read_key) if others.contains(&true) => Ok(Admitted {
                client,
                read_key: Some(read_key),
            }),
            Requirement::ReadProof(_) | Requirement::Unsatisfiable => Err(Close::NotAReader),
        }
    }

    /// Verifies all signatures on the calling thread and decides admission.
    ///
    /// # Errors
    /// Returns [`Close::NotAReader`] for every kind of failure.
    pub fn verify(&self) -> Result<Admitted, Close> {
        let verified: Vec<bool> = self
            .checks
            .iter()
            .map(|check| check.key.verify(&self.label, &check.signature))
            .collect();
        self.decide(&verified)
    }
}

/// Returns `None` if the hello would be rejected for any space. That reveals nothing about the
/// space, so it needs no decoy check.
fn try_prepare_proof(hello: &Hello, host: &HostView<'_>) -> Option<Proof> {
    let key = PublicKey::parse(&hello.did).ok()?;
    let client = key.did();
    if client == *host.node {
        return None;
    }

    let signature = optional_signature(hello.sig.as_deref())?;
    let mut checks = vec![SignatureCheck { key, signature }];
    // Parse the key again so that the decoy costs as much as a read key check.
    let decoy = || SignatureCheck {
        key: client.public_key(),
        signature,
    };

    let requirement = match host.access {
        SpaceAccess::Public => Requirement::SessionOnly,
        SpaceAccess::NotHosted => {
            checks.push(decoy());
            Requirement::Unsatisfiable
        }
        SpaceAccess::Private { current_read_key } => {
            let proofs = read_proofs(hello, &current_read_key);
            if proofs.is_empty() {
                checks.push(decoy());
                Requirement::Unsatisfiable
            } else {
                let key = current_read_key.public_key();
                checks.extend(proofs.into_iter().map(|signature| SignatureCheck {
                    key: key.clone(),
                    signature,
                }));
                Requirement::ReadProof(current_read_key)
            }
        }
    };

    Some(Proof {
        label: hello_label(host.space, &client, host.node, host.nonce),
        checks,
        client: Some(client),
        requirement,
    })
}

/// The hello's signatures for the current read key, at most two: `read` if it claims that key, and
/// the first entry of `earlier` that names it (04 §6.3).
fn read_proofs(hello: &Hello, current: &Did) -> Vec<Signature> {
    let current = current.to_string();
    let claimed = match &hello.read_key {
        ReadKey::Current => true,
        ReadKey::Named(named) => **named == *current,
        ReadKey::Invalid => false,
    };
    let newest = hello.read.as_deref().filter(|_| claimed);
    let earlier = hello.earlier.iter().find(|(named, _)| **named == *current);
    let earlier = earlier.and_then(|(_, read)| read.as_deref());
    [newest, earlier]
        .into_iter()
        .filter_map(optional_signature)
        .collect()
}

fn optional_signature(text: Option<&str>) -> Option<Signature> {
    parse_signature(text?).ok()
}
