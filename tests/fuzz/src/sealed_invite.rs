//! Checks that opening a sealed invite never panics and that an opened invite can be resealed.

use minca_access::{OpenLinkError, ShortLink, UnsealInviteError, seal_invite};
use minca_record::base64url;
use minca_record::derive::invite_link_seal_key;
use minca_record::envelope::seal_bare;
use minca_record::hash::sha256;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use miniz_oxide::deflate::compress_to_vec_zlib;

const LINK: [u8; 16] = [3; 16];

/// Checks one input. The first byte selects how to treat the rest: as a body to deflate and seal,
/// as deflated data to seal, or as a sealed blob.
pub fn run(data: &[u8]) {
    let Some((kind, rest)) = data.split_first() else {
        return;
    };
    match kind % 3 {
        0 => check_body(rest),
        1 => {
            let _ = open(&seal(rest));
        }
        _ => {
            if let Ok(blob) = std::str::from_utf8(rest) {
                let _ = open(blob);
            }
        }
    }
}

fn check_body(plaintext: &[u8]) {
    let opened = open(&seal(&compress_to_vec_zlib(plaintext, 1)));
    let body = from_slice(plaintext, MAX_MESSAGE_DEPTH).ok();
    let body = body.as_ref().and_then(Value::as_object);
    let is_invite_body = body.is_some_and(|body| {
        let version = body.get("v").and_then(Value::as_u64);
        version == Some(2)
            && body
                .get("invite")
                .is_some_and(|invite| invite.as_object().is_some())
    });
    match opened {
        Ok(()) => assert!(is_invite_body),
        Err(OpenLinkError::Unseal(UnsealInviteError::InvalidInvite(_))) => assert!(is_invite_body),
        Err(OpenLinkError::Unseal(UnsealInviteError::InvalidBody)) => {}
        Err(error) => panic!("{error}"),
    }
}

fn seal(deflated: &[u8]) -> String {
    let sealed = seal_bare(&invite_link_seal_key(&LINK), deflated, [0; 12]);
    base64url::encode(&sealed.expect("short enough"))
}

/// Opens a blob with a link that pins it.
fn open(blob: &str) -> Result<(), OpenLinkError> {
    let pin = sha256(blob.as_bytes());
    let link = ShortLink::new(LINK, std::array::from_fn(|index| pin[index]), &[]);
    assert_eq!(link.open(["another"]), Err(OpenLinkError::NotFound));
    let invite = link.open([blob, blob])?;
    assert!(
        invite
            .secret()
            .is_none_or(|secret| *secret == link.invite_secret())
    );
    // Resealing gives a different blob that contains the same invite.
    let long = invite.encode();
    let (invitation, _) = long.split_once('.').unwrap_or((&long, ""));
    let invitation = base64url::decode(invitation).expect("valid base64url");
    let invitation = from_slice(&invitation, MAX_MESSAGE_DEPTH).expect("valid JSON");
    let invitation = invitation.into_object().expect("an object");
    if let Ok(resealed) = seal_invite(&LINK, &invitation, None, [1; 12]) {
        let link = ShortLink::new(LINK, resealed.pin, &[]);
        assert_eq!(link.open([&*resealed.blob]), Ok(invite));
    }
    Ok(())
}
