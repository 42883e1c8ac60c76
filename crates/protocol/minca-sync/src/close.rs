//! WebSocket close codes and their reason strings (04 §4).

/// The reason for closing a socket. Clients act on the code; the reason string is only for logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Close {
    /// Either side is done.
    Normal,
    /// The query's `space` parameter is missing, repeated or empty.
    MissingSpace,
    /// The first message is not a well-formed hello.
    ExpectedHello,
    /// The client rejected the node's challenge or welcome.
    ProtocolError,
    /// The space is not hosted, the proof failed, or the peer lost access.
    NotAReader,
    /// The hello did not arrive before the timeout.
    NoHello,
    /// The same session DID was admitted on another socket.
    Replaced,
    /// The host is shutting down.
    ShuttingDown,
    /// Broken or unmasked framing.
    Framing,
    /// A text message is not valid UTF-8.
    NotUtf8,
    /// Too many malformed data messages.
    Malformed,
    /// A message exceeded a size limit.
    TooBig,
    /// The proof was valid, but the space could not be opened.
    CouldNotOpen,
    /// The proof was valid, but the host failed for another reason.
    InternalError,
    /// The proof was valid, but the host is at capacity or the DID replaces its connection too
    /// often.
    TryAgainLater,
}

impl Close {
    /// The code on the wire.
    pub fn code(self) -> u16 {
        match self {
            Self::Normal => 1000,
            Self::ShuttingDown => 1001,
            Self::Framing => 1002,
            Self::NotUtf8 => 1007,
            Self::Malformed => 1008,
            Self::TooBig => 1009,
            Self::CouldNotOpen | Self::InternalError => 1011,
            Self::TryAgainLater => 1013,
            Self::MissingSpace => 4000,
            Self::ExpectedHello | Self::ProtocolError => 4002,
            Self::NotAReader => 4003,
            Self::NoHello => 4008,
            Self::Replaced => 4009,
        }
    }

    /// The reason string on the wire. Empty if the specification defines none.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Normal | Self::Framing | Self::NotUtf8 => "",
            Self::MissingSpace => "missing ?space=",
            Self::ExpectedHello => "expected a hello frame",
            Self::ProtocolError => "protocol error",
            Self::NotAReader => "not a reader of this space",
            Self::NoHello => "no hello",
            Self::Replaced => "replaced by a newer connection",
            Self::ShuttingDown => "node shutting down",
            Self::Malformed => "malformed",
            Self::TooBig => "message too big",
            Self::CouldNotOpen => "could not open space",
            Self::InternalError => "internal error",
            Self::TryAgainLater => "try again later",
        }
    }
}
