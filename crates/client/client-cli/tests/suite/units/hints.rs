//! Tests of `src/member/hints.rs`.

use std::io::{Error, ErrorKind};

use client_cli::internals::explain;
use minca_client::advanced::connection::ConnectError;
use minca_client::error::DialError;

#[test]
fn only_an_answer_suggests_that_the_host_has_moved() {
    let lookup = |text| Error::other(format!("failed to lookup address information: {text}"));
    for (error, is_moved, is_offline) in [
        (ErrorKind::ConnectionRefused.into(), true, false),
        (lookup("Name or service not known"), true, false),
        (lookup("Temporary failure in name resolution"), false, true),
        (ErrorKind::NetworkUnreachable.into(), false, true),
        (ErrorKind::TimedOut.into(), false, true),
        (ErrorKind::ConnectionReset.into(), false, false),
        (ErrorKind::InvalidData.into(), false, false),
    ] {
        let text = explain(&ConnectError::Dial(DialError::Io(error)).into());
        assert_eq!(text.contains("host move"), is_moved, "{text}");
        assert_eq!(text.contains("network connection"), is_offline, "{text}");
    }
}
