//! Tests of `src/proof.rs`.

use admin::{Challenge, Proof};
use minca_record::content_id::ContentId;

#[test]
fn a_proof_holds_only_for_its_token_challenge_and_address() {
    let address = "127.0.0.1:4442".parse().ok();
    let other_address = "127.0.0.1:4443".parse().ok();
    let challenge = Challenge::new("token", [1; 32]);
    let proof = challenge.answer(&ContentId::of(b"token"), address);
    assert!(challenge.is_met_by(&proof, "token", address));
    assert!(challenge.is_met_by(&proof, "token", None));
    assert!(!challenge.is_met_by(&proof, "other", address));
    assert!(!challenge.is_met_by(&proof, "token", other_address));
    assert!(!Challenge::new("token", [2; 32]).is_met_by(&proof, "token", address));
    let moved = Proof {
        address: other_address,
        ..proof
    };
    assert!(!challenge.is_met_by(&moved, "token", other_address));
    let reflected = Proof {
        address: None,
        mac: challenge.mac.clone(),
    };
    assert!(!challenge.is_met_by(&reflected, "token", None));
}
