//! What the engine's tests share.

pub mod client;
pub mod files;
pub mod host;
pub mod responder;
pub mod rows;

use engine::EngineConfig;
use host::Host;
use testkit::pen::{Pen, key, space};

/// A host with a space, and its founder as peer 1, whose pen is given too.
pub fn host_and_pen(config: EngineConfig) -> (Host, Pen) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::with(key(900).did(), &space, config);
    host.join(1, founder.did());
    host.take_sent(1);
    (host, Pen::new(founder, &space))
}
