//! Shared fixtures for the engine's tests.

pub mod client;
pub mod files;
pub mod host;
pub mod responder;
pub mod rows;

use engine::EngineConfig;
use host::Host;
use testkit::signer::{VersionSigner, key, space};

/// Returns a host with its space's founder connected as peer 1, and the founder's signer.
pub fn host_and_signer(config: EngineConfig) -> (Host, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::with_config(key(900).did(), &space, config);
    host.join(1, founder.did());
    host.take_sent(1);
    (host, VersionSigner::new(founder, &space))
}
