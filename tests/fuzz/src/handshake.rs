//! Feeds handshake messages to both the host and the client, for public, private and unhosted
//! spaces.

use std::sync::LazyLock;

use minca_record::did::Did;
use minca_sync::close::Close;
use minca_sync::frame::Frame;
use minca_sync::handshake::{
    Challenge, ClientView, HostView, MAX_HANDSHAKE_BYTES, Nonce, SpaceAccess, check_welcome,
    parse_challenge, parse_hello, prepare_proof, write_challenge,
};

/// The founder's, node's and client's DIDs from the vectors.
static DIDS: LazyLock<[Did; 3]> = LazyLock::new(|| {
    [
        "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd",
        "did:key:zDnaefiqTFojC57yy8541Hv8Y9WTNAVkfwZRZ3ECEFtT3rtBk",
        "did:key:zDnaezfzzwcZ3ad3pzrynAr2LTgTceueQAKMX1auV6M8ptjzA",
    ]
    .map(|did| Did::parse(did).expect("a DID"))
});

const SPACE: &str = "blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq";

/// Maximum number of signature checks per hello.
const MAX_CHECKS: usize = 3;

/// Checks one input.
pub fn run(data: &[u8]) {
    for message in [Frame::Text(data), Frame::Binary(data)] {
        check_host(message, data.len());
        check_client(message);
    }
    if let Ok(text) = std::str::from_utf8(data)
        && let Some(nonce) = Nonce::parse(text)
    {
        assert_eq!(nonce.to_string(), text);
    }
}

fn check_host(message: Frame<'_>, length: usize) {
    let hello = match parse_hello(message) {
        Ok(hello) => hello,
        Err(close) => {
            let too_big = length > MAX_HANDSHAKE_BYTES;
            let expected = if too_big {
                Close::TooBig
            } else {
                Close::ExpectedHello
            };
            assert_eq!(close, expected);
            return;
        }
    };

    let [founder, node, _] = &*DIDS;
    let variants = [
        SpaceAccess::NotHosted,
        SpaceAccess::Public,
        SpaceAccess::Private {
            current_read_key: *founder,
        },
    ];
    for access in variants {
        let host = HostView {
            node,
            nonce: &Nonce([0xA0; 16]),
            space: SPACE,
            access,
        };

        let proof = prepare_proof(&hello, &host);
        let count = proof.checks().len();
        assert!(count <= MAX_CHECKS);
        let all_failed = proof.decide(&vec![false; count]);
        assert_eq!(all_failed, Err(Close::NotAReader));
        assert_eq!(proof.decide(&[]), Err(Close::NotAReader));

        match proof.decide(&vec![true; count]) {
            Ok(admitted) => {
                assert_eq!(admitted.client.to_string(), *hello.did);
                assert_eq!(admitted.read_key.is_some(), access != SpaceAccess::Public);
                assert_ne!(access, SpaceAccess::NotHosted);
            }
            Err(close) => assert_eq!(close, Close::NotAReader),
        }
        let _ = proof.verify();
    }
}

fn check_client(message: Frame<'_>) {
    let [_, node, client] = &*DIDS;
    for pin in [None, Some(node)] {
        let view = ClientView {
            did: client,
            space: SPACE,
            nonce: &Nonce([0xB0; 16]),
            pin,
        };
        if let Ok(challenge) = parse_challenge(message, &view) {
            let read_key = challenge.read_key.as_ref();
            let written = write_challenge(&challenge.node, &challenge.nonce, read_key);
            let reparsed = parse_challenge(Frame::Text(written.as_bytes()), &view);
            assert_eq!(reparsed, Ok(challenge));
        }
        let challenge = Challenge {
            node: *node,
            nonce: Nonce([0xA0; 16]),
            read_key: None,
        };
        let _ = check_welcome(message, &view, &challenge, 0);
    }
}
