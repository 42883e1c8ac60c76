//! The close codes that the host sends, each with its reason text (04 §4).

use minca_sync::close::Close;

pub(crate) const CLOSES: [Close; 14] = [
    Close::Normal,
    Close::ShuttingDown,
    Close::Framing,
    Close::NotUtf8,
    Close::Malformed,
    Close::TooBig,
    Close::InternalError,
    Close::CouldNotOpen,
    Close::TryAgainLater,
    Close::MissingSpace,
    Close::ExpectedHello,
    Close::NotAReader,
    Close::NoHello,
    Close::Replaced,
];

pub(crate) fn close_for_code(code: u16) -> Option<Close> {
    CLOSES.into_iter().find(|close| close.code() == code)
}
