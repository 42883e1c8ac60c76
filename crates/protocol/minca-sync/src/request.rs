//! Parsing of the WebSocket upgrade's request target, `/peer?space=…` (04 §5.1, §5.3 step 1).

use minca_record::url::space_parameters;

/// The destination of an upgrade request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A peer connection to one space. An invalid space id still gets a challenge and is rejected
    /// afterwards.
    Peer {
        /// The `space` parameter, decoded.
        space: String,
    },
    /// A peer connection without exactly one non-empty `space`. It is closed with
    /// [`MissingSpace`](crate::close::Close::MissingSpace) before any challenge.
    MissingSpace,
    /// Any other path. It belongs to the relay, if there is one.
    Other,
}

impl Target {
    /// Parses a raw request target. The path must match byte for byte. Parameters other than
    /// `space` are ignored.
    pub fn parse(target: &str) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if path != "/peer" {
            return Self::Other;
        }
        let mut spaces = space_parameters(query);
        match (spaces.next(), spaces.next()) {
            (Some(space), None) if !space.is_empty() => Self::Peer { space },
            _ => Self::MissingSpace,
        }
    }
}
