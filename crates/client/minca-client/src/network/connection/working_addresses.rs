//! Remembers the IP address at which each host name last answered, so that a dead one costs a
//! timeout only once. This only orders the name server's answer, and never adds to it.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::LazyLock;

use durable_fs::write_atomic;
use hashlink::LruCache;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::net::lookup_host;

const MAX_HOSTS: usize = 256;

/// All clients of a process share one network.
static WORKING: LazyLock<Mutex<LruCache<String, IpAddr>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(MAX_HOSTS)));

/// Records that `host` has answered at `address`.
pub(crate) fn note_working(host: &str, address: SocketAddr) {
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
        WORKING.lock().insert(host.to_owned(), address.ip());
    }
}

/// Moves the address at which `host` last answered to the front.
pub(super) fn in_preferred_order(
    host: &str,
    addresses: impl Iterator<Item = SocketAddr>,
) -> Vec<SocketAddr> {
    let working = WORKING.lock().get(host).copied();
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    addresses.sort_by_key(|address| Some(address.ip()) != working);
    addresses
}

/// Adds what an earlier process has [saved](save), unless this one knows better.
pub(crate) fn load(file: &Path) {
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut working = WORKING.lock();
    for (host, address) in text.lines().filter_map(|line| line.split_once(' ')) {
        if let Ok(address) = address.parse()
            && !working.contains_key(host)
        {
            working.insert(host.to_owned(), address);
        }
    }
}

/// Writes the addresses if they have changed. A failure costs only time, and is ignored.
pub(crate) fn save(file: &Path) {
    let line = |(host, address): (&String, &IpAddr)| format!("{host} {address}\n");
    let mut lines: Vec<String> = WORKING.lock().iter().map(line).collect();
    lines.sort();
    let text = lines.concat();
    if fs::read_to_string(file).unwrap_or_default() != text {
        let _ = write_atomic(file, text.as_bytes(), 0o600);
    }
}

/// Gives HTTP calls the same order of addresses as the sockets.
pub(crate) struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses = lookup_host((name.as_str(), 0)).await?;
            let addresses = in_preferred_order(name.as_str(), addresses);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_last_answered_comes_first_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("addresses");
        let [dead, working] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 443)));
        let order = || in_preferred_order("host.example", [dead, working].into_iter());
        note_working("host.example", working);
        assert_eq!(order(), [working, dead]);

        save(&file);
        WORKING.lock().remove("host.example");
        assert_eq!(order(), [dead, working]);
        load(&file);
        assert_eq!(order(), [working, dead]);
    }
}
