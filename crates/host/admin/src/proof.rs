//! The exchange by which a command learns that a server already knows its token, before it sends
//! the token.
//!
//! Another program can bind the admin port while the host is stopped. Both messages are therefore
//! authenticated with the token's hash, which only the host has. The command authenticates first,
//! so a caller without a token obtains nothing against which to test guesses.
//!
//! The proof does not cover the client's address, because it must pass through an SSH tunnel and
//! `kubectl port-forward`. A program that holds the port while the host restarts can therefore
//! relay it.

use std::net::SocketAddr;

use aws_lc_rs::hmac;
use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::Extensions;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::DecisionContent;

use super::access::{Authenticator, are_equal};
use super::error::AdminError;

/// The path to which a command posts a [`Challenge`].
pub const PROOF_PATH: &str = "/admin/proof";

/// The server's end of a connection to the admin port.
#[derive(Clone, Copy, Debug)]
pub struct LocalAddress(pub Option<SocketAddr>);

/// A command's request for a [`Proof`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Challenge {
    nonce: String,
    pub mac: String,
}

/// The host's answer to a [`Challenge`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proof {
    /// The address at which the host accepted the connection. It exposes a program that forwards
    /// the challenge from another port.
    pub address: Option<SocketAddr>,
    pub mac: String,
}

impl Challenge {
    /// Creates a challenge for the host that accepts `token`. `nonce` must be random.
    pub fn new(token: &str, nonce: [u8; 32]) -> Challenge {
        let nonce = base64url::encode(&nonce);
        let mac = challenge_mac(&ContentId::of(token.as_bytes()), &nonce);
        Challenge { nonce, mac }
    }

    /// Whether `proof` comes from a server that knows `token`. If `address` is given, that server
    /// must also have accepted the connection at that address.
    pub fn is_met_by(&self, proof: &Proof, token: &str, address: Option<SocketAddr>) -> bool {
        let expected = self.answer(&ContentId::of(token.as_bytes()), proof.address);
        are_equal(expected.mac.as_bytes(), proof.mac.as_bytes())
            && (address.is_none() || address == proof.address)
    }

    fn is_for(&self, token_hash: &ContentId) -> bool {
        let expected = challenge_mac(token_hash, &self.nonce);
        are_equal(expected.as_bytes(), self.mac.as_bytes())
    }

    pub fn answer(&self, token_hash: &ContentId, address: Option<SocketAddr>) -> Proof {
        let text = address.map(|address| address.to_string());
        let message = format!("proof|{}|{}", text.unwrap_or_default(), self.nonce);
        let mac = mac(token_hash, &message);
        Proof { address, mac }
    }
}

fn challenge_mac(token_hash: &ContentId, nonce: &str) -> String {
    mac(token_hash, &format!("challenge|{nonce}"))
}

fn mac(token_hash: &ContentId, message: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, token_hash.digest());
    let message = format!("holdfast/admin-proof/v1|{message}");
    base64url::encode(hmac::sign(&key, message.as_bytes()).as_ref())
}

/// Answers a challenge. One for an unknown token counts as a failed login. An expired token gets
/// its proof, and is refused in the request that follows.
pub(super) async fn prove(
    State(authenticator): State<Authenticator>,
    extensions: Extensions,
    Json(challenge): Json<Challenge>,
) -> Result<Json<Proof>, AdminError> {
    let local = extensions.get::<ConnectInfo<LocalAddress>>();
    let address = local.and_then(|ConnectInfo(LocalAddress(address))| *address);
    // The bootstrap token must work without the database.
    let bootstrap = authenticator.bootstrap_operator().token_hash;
    if challenge.is_for(&bootstrap) {
        return Ok(Json(challenge.answer(&bootstrap, address)));
    }
    for decision in authenticator.context.store.operators().await? {
        if let DecisionContent::Operator(operator) = decision.content
            && challenge.is_for(&operator.token_hash)
        {
            return Ok(Json(challenge.answer(&operator.token_hash, address)));
        }
    }
    authenticator.refuse_login(None).await
}
