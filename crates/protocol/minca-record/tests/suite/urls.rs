//! Parsing and limits of relay and node URLs.

use minca_record::did::Did;
use minca_record::url::{MAX_URL_CHARACTERS, NodeUrl, RelayUrl, UrlError, parse_nodes};

const PIN: &str = "did:key:zDnaefiqTFojC57yy8541Hv8Y9WTNAVkfwZRZ3ECEFtT3rtBk";

#[test]
fn relay_url_syntax_is_validated() {
    let parse = |text: &str| text.parse::<RelayUrl>();
    let relay = parse("wss://relay.example/minca").unwrap();
    assert_eq!(
        (relay.kind(), relay.address()),
        (None, "wss://relay.example/minca")
    );
    let nostr = parse("nostr+wss://relay.example").unwrap();
    assert_eq!(
        (nostr.kind(), nostr.address()),
        (Some("nostr"), "wss://relay.example")
    );
    assert!(parse("nostr+ws://localhost:7000").is_ok());
    assert!(parse("ws://[::1]/x").is_ok());
    assert_eq!(parse("ws://relay.example"), Err(UrlError::Scheme));
    assert_eq!(parse("nostr+ws://127.0.0.2"), Err(UrlError::Scheme));
    assert_eq!(parse("https://relay.example"), Err(UrlError::Scheme));
    assert_eq!(parse("relay.example"), Err(UrlError::Scheme));
    assert_eq!(parse("+wss://relay.example"), Err(UrlError::Kind));
    assert_eq!(parse("Nostr+wss://relay.example"), Err(UrlError::Kind));
    assert_eq!(parse("1a+wss://relay.example"), Err(UrlError::Kind));
    assert!(parse(&format!("{}+wss://relay.example", "k".repeat(20))).is_ok());
    assert_eq!(
        parse(&format!("{}+wss://relay.example", "k".repeat(21))),
        Err(UrlError::Kind)
    );
    assert_eq!(parse("wss://relay.example#x"), Err(UrlError::Fragment));
    assert_eq!(parse("wss://a:b@relay.example"), Err(UrlError::Authority));
    assert_eq!(parse("wss://relay.example:0"), Err(UrlError::Authority));
    assert_eq!(parse("wss://relay.example:65536"), Err(UrlError::Authority));
    assert!(parse("wss://relay.example:65535").is_ok());
    let with_length = |length: usize| format!("wss://r.example/{}", "p".repeat(length - 16));
    assert!(parse(&with_length(MAX_URL_CHARACTERS)).is_ok());
    assert_eq!(parse(&with_length(201)), Err(UrlError::TooLong(201)));
}

#[test]
fn pin_is_optional_only_in_user_input() {
    assert_eq!(NodeUrl::parse("wss://node.example"), Err(UrlError::Pin));
    let unpinned = NodeUrl::parse_user_input("wss://node.example").unwrap();
    assert_eq!(
        (unpinned.pin(), unpinned.address()),
        (None, "wss://node.example")
    );
    assert_eq!(
        NodeUrl::parse_user_input("wss://node.example#"),
        Err(UrlError::Pin)
    );
    let space = "wss://node.example/peer?a=b&%73pace=c";
    assert_eq!(NodeUrl::parse_user_input(space), Err(UrlError::Space));
    let pinned = |length: usize| format!("wss://n.example/{}#{PIN}", "p".repeat(length - 16));
    let url = NodeUrl::parse(&pinned(MAX_URL_CHARACTERS)).unwrap();
    assert_eq!(url.pin(), Some(Did::parse(PIN).unwrap()));
    assert_eq!(NodeUrl::parse(&pinned(201)), Err(UrlError::TooLong(201)));
}

#[test]
fn node_list_allows_at_most_eight_distinct_urls() {
    let nodes: Vec<String> = (0..9)
        .map(|i| format!("wss://n{i}.example#{PIN}"))
        .collect();
    let list = |count: usize| nodes[..count].iter().map(String::as_str);
    assert_eq!(parse_nodes(list(8)).map(|urls| urls.len()), Some(8));
    assert_eq!(parse_nodes(list(9)), None);
    assert_eq!(parse_nodes(list(1).chain(["wss://n.example"])), None);
    assert_eq!(parse_nodes(list(1).chain(list(1))), None);
}
