//! Notices faults of the set-up from the requests, such as a proxy that hides clients' addresses.

use std::net::IpAddr;

use http::HeaderMap;
use instrumentation::{Evidence, Symptom, Symptoms};
use parking_lot::Mutex;

use crate::config::FrontConfig;
use crate::http::proxy::TrustedProxy;

const PROXY_HEADERS: [&str; 3] = ["x-forwarded-for", "x-real-ip", "forwarded"];

pub(crate) struct SetUpWatch {
    symptoms: Symptoms,
    proxy: Option<TrustedProxy>,
    last_public_client: Mutex<Option<IpAddr>>,
}

impl SetUpWatch {
    pub(crate) fn new(config: &FrontConfig) -> Self {
        Self {
            symptoms: config.symptoms.clone(),
            proxy: config.trusted_proxy.clone(),
            last_public_client: Mutex::new(None),
        }
    }

    pub(crate) fn observe(&self, evidence: Evidence) {
        self.symptoms.observe(evidence);
    }

    pub(crate) fn observe_unserved_version(&self, number: u64) {
        self.symptoms.observe_unserved_version(number);
    }

    /// Examines a request that `peer` sent or forwarded.
    pub(crate) fn observe_request(&self, peer: IpAddr, headers: &HeaderMap) {
        let mut client = peer;
        if let Some(proxy) = self.proxy.as_ref().filter(|proxy| proxy.trusts(peer)) {
            let is_missing = !headers.contains_key(&proxy.header);
            self.observe(Evidence(Symptom::MissingProxyHeader, is_missing));
            self.observe(Evidence(Symptom::UndeclaredProxy, false));
            client = proxy.client_address(peer, headers);
        } else if is_private(peer) && is_forwarded(headers) {
            // Public addresses are ignored, because any client can send these headers.
            self.observe(Evidence(Symptom::UndeclaredProxy, true));
        }

        // Several private addresses prove nothing: they may be the nodes of a cluster.
        if !is_private(client) {
            let previous = self.last_public_client.lock().replace(client);
            if previous.is_some_and(|previous| previous != client) {
                self.observe(Evidence(Symptom::SharedAddress, false));
            }
        }
    }
}

/// Whether a request says that a proxy has forwarded it. Any client can say so.
pub(super) fn is_forwarded(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The symptoms after requests from `peer`, each with one header and a refused sign-up.
    fn symptoms(peer: &str, requests: &[(&'static str, &str)]) -> Vec<Symptom> {
        let proxy = TrustedProxy {
            addresses: vec!["10.0.0.1".parse().unwrap()],
            header: http::HeaderName::from_static("x-forwarded-for"),
        };
        let config = FrontConfig {
            trusted_proxy: Some(proxy),
            ..FrontConfig::default()
        };
        let watch = SetUpWatch::new(&config);
        for (name, value) in requests {
            let mut headers = HeaderMap::new();
            headers.insert(*name, value.parse().unwrap());
            watch.observe_request(peer.parse().unwrap(), &headers);
            watch.observe(Evidence(Symptom::SharedAddress, true));
        }
        config.symptoms.current()
    }

    #[test]
    fn only_a_proxy_that_hides_its_clients_is_reported() {
        use Symptom::{MissingProxyHeader, SharedAddress, UndeclaredProxy};
        let forwarded =
            |addresses: [&'static str; 2]| addresses.map(|from| ("x-forwarded-for", from));
        let strangers = forwarded(["192.0.2.1", "192.0.2.2"]);
        assert_eq!(symptoms("10.0.0.1", &strangers), []);
        assert_eq!(
            symptoms("10.0.0.2", &strangers),
            [UndeclaredProxy, SharedAddress]
        );
        assert_eq!(symptoms("192.0.2.9", &strangers), [SharedAddress]);
        let nodes = forwarded(["10.1.0.1", "10.1.0.2"]);
        assert_eq!(symptoms("10.0.0.1", &nodes), [SharedAddress]);
        let other_header = [("x-real-ip", "192.0.2.1")];
        assert_eq!(
            symptoms("10.0.0.1", &other_header),
            [MissingProxyHeader, SharedAddress]
        );
    }
}
