//! Tests for parsing, validating and creating invites (03 §7).

use crate::support::{account, parse_kind, test_space, text, to_value, vectors};
use data_encoding::BASE32_NOPAD;
use minca_access::{
    Invitation, InvitationDraft, Invite, InviteError, Kind, MAX_INVITE_ROLE_LEN, check_invitation,
    encode_invite, extract_invite, join_body, record_keys,
};
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, invite_key};
use minca_record::did::Did;
use minca_record::hex;
use minca_record::json::{Object, Value};
use minca_record::signing::SigningKey;
use minca_record::url::MAX_URLS;
use proptest::prelude::*;

fn secret(vectors: &serde_json::Value) -> [u8; 32] {
    base64url::decode_exact(text(&vectors["invite"]["secret"])).unwrap()
}

fn constitution(vectors: &serde_json::Value, name: &str) -> Constitution {
    let space = &vectors["spaces"][name];
    let mut object = to_value(&space["constitution"]).into_object().unwrap();
    object.insert("id", text(&space["id"]));
    Constitution::check(object.into()).unwrap()
}

fn first_key(vectors: &serde_json::Value) -> SpaceKey {
    let key = text(&vectors["spaceKeys"]["K0"]["key"]);
    SpaceKey::new(base64url::decode_exact(key).unwrap())
}

fn check(invite: &str) -> Result<Invitation, InviteError> {
    Invite::parse(invite).and_then(|invite| check_invitation(invite, u64::MAX))
}

#[test]
fn invitation_validation_matches_the_vectors() {
    let vectors = vectors();
    let cases = vectors["invitations"]["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 57);
    let now = vectors["invitations"]["nowSeconds"].as_u64().unwrap();

    let mut accepted = 0;
    for case in cases {
        let name = text(&case["name"]);
        let checked =
            Invite::parse(text(&case["invite"])).and_then(|invite| check_invitation(invite, now));
        if case["is"] == "refuse" {
            // A loose version with a log is `not-loose` in records.json.
            let expected_reason = match text(&case["why"]) {
                "bad-log" => "not-loose",
                reason => reason,
            };
            assert_eq!(checked.unwrap_err().reason(), expected_reason, "{name}");
            continue;
        }

        let invitation = checked.unwrap_or_else(|error| panic!("{name}: {error}"));
        let kind = if invitation.is_role_invite() {
            "role"
        } else {
            "view-only"
        };
        let nodes: Vec<String> = invitation
            .nodes
            .iter()
            .map(|node| format!("{}#{}", node.address(), node.pin().unwrap()))
            .collect();
        let relays: Vec<&str> = invitation
            .relays
            .iter()
            .map(|relay| relay.address())
            .collect();

        assert_eq!(kind, text(&case["kind"]), "{name}");
        assert_eq!(invitation.inviter.to_string(), text(&case["by"]), "{name}");
        assert_eq!(serde_json::json!(nodes), case["nodes"], "{name}");
        assert_eq!(serde_json::json!(relays), case["relays"], "{name}");
        accepted += 1;
    }

    assert_eq!(accepted, 19);
}

#[test]
fn extracting_invites_matches_the_vectors() {
    let vectors = vectors();
    let cases = vectors["invitations"]["inLinks"].as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        assert_eq!(extract_invite(text(&case["text"])), text(&case["invite"]));
    }
    // The first marker wins, and a similar substring is not a marker.
    assert_eq!(extract_invite("https://a/?invite=A#invite=B"), "A#invite=B");
    assert_eq!(extract_invite("https://a/?x=1&invite=\u{3000}"), "");
    assert_eq!(extract_invite("xinvite=A"), "xinvite=A");
}

#[test]
fn signed_invitation_matches_the_vectors() {
    let vectors = vectors();
    let secret = secret(&vectors);
    let encoded = text(&vectors["invitations"]["cases"][0]["invite"]);
    let (invitation, _) = encoded.split_once('.').unwrap();
    let invitation: serde_json::Value =
        serde_json::from_slice(&base64url::decode(invitation).unwrap()).unwrap();
    let scalar = text(&vectors["people"]["aliceLaptop"]["private"]);
    let scalar: [u8; 32] = hex::decode(scalar).unwrap().try_into().unwrap();
    let name = text(&invitation["key"]).to_uppercase();
    let name = BASE32_NOPAD.decode(name.as_bytes()).unwrap();
    let draft = InvitationDraft {
        space: &constitution(&vectors, "private"),
        key: Some(&first_key(&vectors)),
        role: Some("editor"),
        relays: &["wss://relay.example"],
        nodes: &[],
    };
    let signed = draft.sign(
        &SigningKey::from_scalar(&scalar).unwrap(),
        Some(to_value(&invitation["proof"])),
        text(&invitation["createdAt"]),
        name.try_into().unwrap(),
    );
    assert_eq!(encode_invite(&signed, Some(&secret)), encoded);
}

#[test]
fn invite_secret_derives_the_expected_key_and_a_valid_join() {
    let vectors = vectors();
    let secret = secret(&vectors);
    let did = invite_key(&secret).did();
    assert_eq!(did.to_string(), text(&vectors["invite"]["did"]));
    assert_eq!(did.to_string(), text(&vectors["invitations"]["inviteDid"]));
    let body = join_body(test_space(), &account(), "editor", &secret);
    let joiner = account().to_string().into();
    let key = record_keys::assign(&joiner, &"editor".into());
    let joined = Kind::Assign {
        did: joiner,
        role: "editor".into(),
        assigned: true,
        via_invite: Some(did),
    };
    assert_eq!(parse_kind("sys.assign", &key, body), Ok(joined));
}

#[test]
fn join_bodies_match_the_vectors() {
    let vectors = vectors();
    let cases = vectors["events"]["assign"].as_array().unwrap();
    let joins = cases
        .iter()
        .filter(|case| case["yields"]["viaInvite"].is_string())
        // This signature verifies, but the signer never produces it.
        .filter(|case| !text(&case["name"]).starts_with("the other s"));
    let mut count = 0;
    for case in joins {
        let body = to_value(&case["version"]["body"]);
        let field = |name: &str| {
            body.as_object()
                .unwrap()
                .get(name)
                .unwrap()
                .as_str()
                .unwrap()
        };
        let space = ContentId::parse(text(&case["version"]["space"])).unwrap();
        let account = Did::parse(field("did")).unwrap();
        let actual = join_body(space, &account, field("role"), &secret(&vectors));
        assert_eq!(Value::from(actual), body, "{}", case["name"]);
        count += 1;
    }
    assert!(count > 0);
}

/// Encodes an invitation to the public space, signed without a note after applying `change` to its
/// body.
fn invite_with(change: impl FnOnce(&mut Object), secret: Option<&[u8; 32]>) -> String {
    let space = constitution(&vectors(), "public");
    let mut body = Object::from([("space", space.to_object_with_id())]);
    change(&mut body);
    let draft = minca_record::loose::LooseDraft {
        collection: minca_record::loose::INVITATIONS,
        key: "lsshlqgq7ahwsxlpivjrqatywa",
        created_at: "2026-10-25T18:15:44.884Z",
        note: None,
        body: body.into(),
    };
    let author = SigningKey::from_scalar(&[7; 32]).unwrap();
    encode_invite(&draft.sign(&author), secret)
}

#[test]
fn invalid_node_list_is_ignored_entirely() {
    let pinned = |n: usize| format!("wss://n{n}.example#{}", account());
    let nodes = |urls: Vec<String>| {
        let urls: Vec<Value> = urls.into_iter().map(Value::from).collect();
        let invite = invite_with(|body| drop(body.insert("nodes", urls)), None);
        check(&invite).unwrap().nodes.len()
    };
    assert_eq!(nodes((0..MAX_URLS).map(pinned).collect()), MAX_URLS);
    assert_eq!(nodes((0..=MAX_URLS).map(pinned).collect()), 0);
    assert_eq!(nodes(vec![pinned(0), pinned(1), pinned(0)]), 0);
    assert_eq!(nodes(vec![pinned(0), "wss://n1.example".to_owned()]), 0);
    assert_eq!(nodes(vec![pinned(0), "no URL".to_owned()]), 0);
}

#[test]
fn role_or_secret_makes_a_role_invite() {
    let role = |length: usize| {
        let role = "é".repeat(length);
        check(&invite_with(|body| drop(body.insert("role", role)), None))
    };
    assert!(role(MAX_INVITE_ROLE_LEN).unwrap().is_role_invite());
    assert_eq!(
        role(MAX_INVITE_ROLE_LEN + 1).unwrap_err(),
        InviteError::InvalidRole
    );
    assert!(!check(&invite_with(|_| (), None)).unwrap().is_role_invite());
    let with_secret = check(&invite_with(|_| (), Some(&[5; 32]))).unwrap();
    assert!(with_secret.is_role_invite());
    assert_eq!(with_secret.secret, Some([5; 32]));
}

#[test]
fn errors_are_reported_in_check_order() {
    let refusal = |change: &dyn Fn(&mut Object)| check(&invite_with(change, None)).unwrap_err();
    let both = |body: &mut Object| {
        body.insert("secret", "x");
        body.insert("key", 7u32);
    };
    assert_eq!(refusal(&both), InviteError::UnknownMember);
    let both = |body: &mut Object| {
        body.insert("key", 7u32);
        body.insert("role", 7u32);
    };
    assert_eq!(refusal(&both), InviteError::InvalidKey);
    // The space is checked after the other members, and the key's visibility rule last.
    let both = |body: &mut Object| {
        let space = body.get("space").unwrap().as_object().unwrap();
        let mut space = space.clone();
        space.insert("name", "another");
        body.insert("space", space);
        body.insert("key", base64url::encode(&[7; 32]));
    };
    assert_eq!(refusal(&both).reason(), "space:id");
    let key = |body: &mut Object| drop(body.insert("key", base64url::encode(&[7; 32])));
    assert_eq!(refusal(&key), InviteError::KeyForPublicSpace);
}

#[test]
fn debug_output_hides_keys_and_secrets() {
    let vectors = vectors();
    let encoded = text(&vectors["invitations"]["cases"][0]["invite"]);
    let invite = Invite::parse(encoded).unwrap();
    assert_eq!(format!("{invite:?}"), "Invite(..)");
    let debug_output = format!("{:?}", check_invitation(invite, u64::MAX).unwrap());
    let key = text(&vectors["spaceKeys"]["K0"]["key"]);
    assert!(
        !debug_output.contains(key)
            && !debug_output.contains("255")
            && !debug_output.contains("secret")
    );
}

proptest! {
    #[test]
    fn parsing_arbitrary_text_never_panics(text in "\\PC{0,80}|[A-Za-z0-9_-]{0,80}(\\.[A-Za-z0-9_-]{43})?") {
        let _ = check(extract_invite(&text));
    }

    #[test]
    fn invite_encoding_round_trips(
        secret in any::<Option<[u8; 32]>>(),
        name in "\\PC{0,10}",
        member in "[a-z]{1,5}",
    ) {
        let space = Object::from([("id", "an id"), ("name", &*name)]);
        let invitation = Object::from([
            (&*member, Value::from("x")),
            ("collection", "sys.invitation".into()),
            ("body", Object::from([("space", space)]).into()),
        ]);
        let text = encode_invite(&invitation, secret.as_ref());
        let link = format!("https://app.example/#invite={text}&more");
        let invite = Invite::parse(extract_invite(&link)).unwrap();
        prop_assert_eq!(invite.space_id(), "an id");
        prop_assert_eq!(invite.encode(), text);
    }
}
