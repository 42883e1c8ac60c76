//! Checks the parsers for node URLs, relay URLs and upgrade request targets.

use minca_access::{check_relays, parse_relays};
use minca_record::json::Text;
use minca_record::url::{MAX_URL_CHARACTERS, NodeUrl, RelayUrl, parse_nodes};
use minca_sync::request::Target;

const SPACE: &str = "blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq";

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    if let Ok(url) = NodeUrl::parse_user_input(text) {
        check_node_url(text, &url);
    } else {
        assert!(NodeUrl::parse(text).is_err());
    }
    if let Ok(url) = text.parse::<RelayUrl>() {
        assert_eq!(url.to_string(), text);
    }
    let _ = Target::parse(text);
    check_url_lists(text);
}

fn check_node_url(text: &str, url: &NodeUrl) {
    assert_eq!(NodeUrl::parse(text).is_ok(), url.pin().is_some());
    assert!(url.address().len() <= MAX_URL_CHARACTERS);
    let pin = url.pin().map_or(String::new(), |pin| format!("#{pin}"));
    assert_eq!(format!("{}{pin}", url.address()), text);
    // The query of a dialled URL must request exactly this space.
    for space in [SPACE, "a b&space=c%#?"] {
        let dialled = url.url_for_space(space);
        let (_, query) = dialled.split_once('?').expect("a dialled URL has a query");
        let target = Target::parse(&format!("/peer?{query}"));
        let space = space.to_owned();
        assert_eq!(target, Target::Peer { space });
    }
}

fn check_url_lists(text: &str) {
    if let Some(nodes) = parse_nodes(text.lines()) {
        assert_eq!(nodes.len(), text.lines().count());
        assert!(nodes.iter().all(|node| node.pin().is_some()));
    }
    let relays: Vec<Text> = text.lines().map(Text::from).collect();
    assert_eq!(check_relays(&relays).is_ok(), parse_relays(&relays).is_ok());
}
