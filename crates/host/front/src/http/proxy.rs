//! Finds the client's address behind trusted reverse proxies.

use http::HeaderMap;
use http::header::{FORWARDED, HeaderName};
use ipnet::IpNet;
use serde::Serialize;
use std::net::IpAddr;
use std::str::FromStr;

/// An IP address or CIDR range that proxies connect from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
pub struct ProxyRange(IpNet);

/// Why a [`ProxyRange`] was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ProxyRangeError {
    /// Not an address or range.
    #[error("expected an IP address or a CIDR range, such as 10.0.0.1 or 10.0.0.0/8")]
    Syntax,
    /// The range includes every client.
    #[error("a /0 range lets every client forge its address: list only the proxies' networks")]
    Unrestricted,
}

impl FromStr for ProxyRange {
    type Err = ProxyRangeError;

    fn from_str(text: &str) -> Result<Self, ProxyRangeError> {
        let text = text.trim();
        let range = text
            .parse()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        let mut range = range.map_err(|_| ProxyRangeError::Syntax)?;
        // IPv4-mapped addresses are matched in their IPv4 form.
        if let address @ IpAddr::V4(_) = range.addr().to_canonical()
            && let Some(length) = range.prefix_len().checked_sub(96)
        {
            range = IpNet::new(address, length).map_err(|_| ProxyRangeError::Syntax)?;
        }
        match range.prefix_len() {
            0 => Err(ProxyRangeError::Unrestricted),
            _ => Ok(Self(range)),
        }
    }
}

impl From<ProxyRange> for String {
    fn from(range: ProxyRange) -> String {
        range.0.to_string()
    }
}

/// The reverse proxies in front of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedProxy {
    /// The addresses of every proxy in the chain.
    pub addresses: Vec<ProxyRange>,
    /// The header each proxy appends its peer's address to. `forwarded` is parsed as in RFC 7239,
    /// any other as a comma-separated list.
    pub header: HeaderName,
}

impl TrustedProxy {
    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.addresses
            .iter()
            .any(|range| range.0.contains(&address))
    }

    /// The rightmost untrusted hop. A missing or malformed hop yields the proxy that reported it.
    ///
    /// Everything left of that hop is the client's own input. Parsing bytes from the right keeps
    /// invalid UTF-8 or an unbalanced quote there from hiding the entries that proxies appended.
    pub(crate) fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let lines = headers.get_all(&self.header).iter().rev();
        let mut hops = lines
            .flat_map(|line| rsplit_unquoted(line.as_bytes(), b','))
            .map_while(|entry| {
                if self.header == FORWARDED {
                    parse_address(forwarded_for(entry)?)
                } else {
                    parse_address(entry)
                }
            });
        let mut client = peer;
        while self.trusts(client)
            && let Some(hop) = hops.next()
        {
            client = hop;
        }
        client
    }
}

/// Splits from the right at separators outside quoted strings.
fn rsplit_unquoted(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let mut is_quoted = false;
        let found = (0..text.len()).rfind(|&at| {
            let is_escaped = is_quoted && text[..at].ends_with(b"\\");
            is_quoted ^= text[at] == b'"' && !is_escaped;
            text[at] == separator && !is_quoted
        });
        rest = found.map(|at| &text[..at]);
        Some(text[found.map_or(0, |at| at + 1)..].trim_ascii())
    })
}

/// The value of a `Forwarded` element's only `for` parameter.
fn forwarded_for(element: &[u8]) -> Option<&[u8]> {
    let mut values = rsplit_unquoted(element, b';').filter_map(|pair| {
        let (name, value) = pair.split_at_checked("for=".len())?;
        name.eq_ignore_ascii_case(b"for=").then_some(value)
    });
    values.next().filter(|_| values.next().is_none())
}

/// Parses an address with optional quotes, brackets, zone and port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let entry = str::from_utf8(entry).ok()?.trim_matches('"');
    let host = entry.trim_start_matches('[').split([']', '%']).next()?;
    let without_port = || host.rsplit_once(':')?.0.parse().ok();
    host.parse().ok().or_else(without_port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use proptest::prelude::*;

    const XFF: &str = "x-forwarded-for";

    /// `lines` holds one header line per text line.
    fn client(peer: &str, header: &'static str, lines: &str) -> String {
        let ranges = [
            "10.0.0.0/8",
            " fd00::/8",
            "::ffff:172.16.0.0/108",
            "198.51.100.1",
        ];
        let proxy = TrustedProxy {
            addresses: ranges.map(|range| range.parse().unwrap()).into(),
            header: HeaderName::from_static(header),
        };
        let mut headers = HeaderMap::new();
        for line in lines.lines() {
            headers.append(header, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        let address = proxy.client_address(peer.parse().unwrap(), &headers);
        address.to_canonical().to_string()
    }

    #[test]
    fn only_peers_in_a_trusted_range_can_name_a_client() {
        for peer in [
            "10.9.9.9",
            "::ffff:10.0.0.1",
            "fd12::1",
            "172.31.0.1",
            "198.51.100.1",
        ] {
            assert_eq!(client(peer, XFF, "192.0.2.7"), "192.0.2.7", "{peer}");
        }
        for peer in ["11.0.0.1", "fe00::1", "172.32.0.1", "198.51.100.2"] {
            assert_eq!(client(peer, XFF, "192.0.2.7"), peer);
        }
        for range in ["proxy", "10.0.0.0/33", "0.0.0.0/0", "::/0", "::ffff:0:0/96"] {
            assert!(range.parse::<ProxyRange>().is_err(), "{range}");
        }
    }

    #[test]
    fn the_client_is_the_rightmost_untrusted_hop() {
        for (lines, expected) in [
            ("6.6.6.6, 192.0.2.7, 198.51.100.1,10.1.1.1", "192.0.2.7"),
            ("6.6.6.6\n192.0.2.7\n[::ffff:10.1.1.1]:80", "192.0.2.7"),
            ("192.0.2.7:4711", "192.0.2.7"),
            ("2001:db8::1, fd00::1%eth0", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("[2001:db8::1]:4711", "2001:db8::1"),
            ("10.2.2.2, 10.1.1.1", "10.2.2.2"),
            ("6.6.6.6, unknown, 10.1.1.1", "10.1.1.1"),
            ("6.6.6.6,", "10.0.0.1"),
            ("", "10.0.0.1"),
        ] {
            assert_eq!(client("10.0.0.1", XFF, lines), expected, "{lines}");
        }
    }

    #[test]
    fn forwarded_follows_rfc_7239() {
        for (lines, expected) in [
            (
                "for=6.6.6.6, by=10.1.1.1;For=192.0.2.7\nfor=10.1.1.1",
                "192.0.2.7",
            ),
            (r#"for="[2001:db8::1]:_port";proto=https"#, "2001:db8::1"),
            (r#"for=192.0.2.7;host="a,for=6.6.6.6;b\"c\\""#, "192.0.2.7"),
            ("for=192.0.2.7;for=6.6.6.6", "10.0.0.1"),
            ("for=6.6.6.6, for=_hidden", "10.0.0.1"),
            ("for=6.6.6.6, proto=https", "10.0.0.1"),
        ] {
            assert_eq!(client("10.0.0.1", "forwarded", lines), expected, "{lines}");
        }
    }

    proptest! {
        #[test]
        fn client_input_never_changes_the_result(forged in r#"(for=|6\.6\.6\.6|[é",;\\ \n]){0,12}"#) {
            for (header, hop) in [(XFF, "192.0.2.7"), ("forwarded", r#"for="192.0.2.7:1""#)] {
                prop_assert_eq!(client("10.0.0.1", header, &format!("{forged}, {hop}")), "192.0.2.7");
            }
        }
    }
}
