//! Serialization of the handshake messages, which are sent as text (04 §6.1).

use minca_record::{base64url, did::Did, json::Value, signature::Signature, signing::SigningKey};

use super::{Challenge, ClientView, MAX_EARLIER_READ_KEYS, Nonce, hello_label};

/// Serializes the challenge, which the node sends first on every socket. `read_key` is the current
/// read key of a private space (04 §5.3).
pub fn write_challenge(node: &Did, nonce: &Nonce, read_key: Option<&Did>) -> String {
    let read_key = read_key.map_or(String::new(), |key| format!(r#","readKey":"{key}""#));
    format!(r#"{{"type":"challenge","nonce":"{nonce}","did":"{node}"{read_key}}}"#)
}

/// Serializes the node's welcome. `signature` covers [`welcome_label`](super::welcome_label).
pub fn write_welcome(node: &Did, signature: &Signature) -> String {
    let signature = base64url::encode(signature);
    format!(r#"{{"type":"welcome","did":"{node}","sig":"{signature}"}}"#)
}

/// Signs and serializes the client's hello. `session` must be the key of `client.did`.
///
/// `read_keys` are the client's read keys for a private space, newest first. The first signs
/// `read`, and up to four more go in `earlier`. An older key that the challenge names goes first in
/// `earlier`, regardless of its age (04 §6.3).
///
/// `member` is the client's note, sealed for peers that have the newest key.
pub fn write_hello(
    client: &ClientView<'_>,
    challenge: &Challenge,
    session: &SigningKey,
    read_keys: &[&SigningKey],
    member: Option<&str>,
) -> String {
    let label = hello_label(client.space, client.did, &challenge.node, &challenge.nonce);
    let sign = |key: &SigningKey| base64url::encode(&key.sign(&label));
    let mut hello = format!(
        r#"{{"type":"hello","did":"{}","nonce":"{}","sig":"{}""#,
        client.did,
        client.nonce,
        sign(session),
    );
    let (newest, earlier) = match read_keys {
        [] => (None, read_keys),
        [newest, earlier @ ..] => (Some(newest), earlier),
    };
    if let Some(newest) = newest {
        hello += &format!(r#","read":"{}","readKey":"{}""#, sign(newest), newest.did());
    }
    if let Some(member) = member {
        let member = Value::from(member).canonical();
        hello += &format!(r#","member":{}"#, String::from_utf8_lossy(&member));
    }
    let mut earlier = earlier.to_vec();
    earlier.sort_by_key(|key| Some(key.did()) != challenge.read_key);
    let earlier: Vec<String> = earlier
        .iter()
        .take(MAX_EARLIER_READ_KEYS)
        .map(|key| format!(r#"{{"readKey":"{}","read":"{}"}}"#, key.did(), sign(key)))
        .collect();
    if !earlier.is_empty() {
        hello += &format!(r#","earlier":[{}]"#, earlier.join(","));
    }
    hello.push('}');
    hello
}
