//! Checks that invites round-trip and that accepted invitations satisfy the protocol's limits.

use minca_access::{
    AnyInvite, Invite, MAX_INVITE_ROLE_LEN, MAX_RELAYS, check_invitation, encode_invite,
    extract_invite, parse_any_invite,
};
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use minca_record::loose::{INVITATIONS, LooseDraft};
use minca_record::signing::SigningKey;
use minca_record::url::MAX_URLS;

/// Checks one input, both as invite text and as an invitation body that is signed first.
pub fn run(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        check_text(text);
    }
    if let Ok(body) = from_slice(data, MAX_MESSAGE_DEPTH) {
        check_signed(body);
    }
}

fn check_text(text: &str) {
    let found = extract_invite(text);
    assert!(text.ends_with(found) || !found.contains(['&', ' ', '\n']));
    match parse_any_invite(text) {
        Ok(AnyInvite::Long(invite)) => check(invite),
        Ok(AnyInvite::Short(link)) => {
            assert_eq!(
                parse_any_invite(&link.to_string()),
                Ok(AnyInvite::Short(link))
            );
        }
        Err(error) => assert_eq!(Invite::parse(found), Err(error)),
    }
}

fn check_signed(body: Value) {
    let draft = LooseDraft {
        collection: INVITATIONS,
        key: "lsshlqgq7ahwsxlpivjrqatywa",
        created_at: "2026-10-25T18:15:44.884Z",
        note: None,
        body,
    };
    let key = SigningKey::from_scalar(&[7; 32]).expect("a scalar");
    let invitation = draft.sign(&key);
    for secret in [None, Some(&[5; 32])] {
        if let Ok(invite) = Invite::parse(&encode_invite(&invitation, secret)) {
            assert_eq!(invite.secret(), secret);
            check(invite);
        }
    }
}

fn check(invite: Invite) {
    assert_eq!(Invite::parse(&invite.encode()), Ok(invite.clone()));
    let secret = invite.secret().copied();
    let space = invite.space_id().to_owned();
    let Ok(invitation) = check_invitation(invite, 1 << 31) else {
        return;
    };
    assert_eq!(invitation.space.id().to_string(), space);
    assert_eq!(invitation.secret, secret);
    assert!(invitation.key.is_none() || invitation.space.is_private());
    assert!(invitation.nodes.len() <= MAX_URLS && invitation.relays.len() <= MAX_RELAYS);
    assert!(invitation.nodes.iter().all(|node| node.pin().is_some()));
    let role = invitation.role.as_ref();
    assert!(role.is_none_or(|role| role.utf16_len() <= MAX_INVITE_ROLE_LEN));
    assert!(invitation.is_role_invite() || secret.is_none());
}
