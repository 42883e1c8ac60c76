//! The table `[mailbox]`: the relay mailbox and its TURN servers.

use minca_sync::relay::Turn;

use super::Config;
use crate::config::secret::{SecretError, SecretString, read_secret};

table! {
    /// The relay mailbox at `/`.
    #[derive(Eq)]
    MailboxConfig in "mailbox." {
        /// Serve the relay mailbox at `/`, which anyone can use for short invite links, inboxes and
        /// peer discovery
        #[arg(value_name = "BOOL", default_value = "true", action = clap::ArgAction::Set)]
        pub enabled: bool,

        /// Maximum size of the mail in the database, at least 1MiB. One address may use 1/64 of it.
        /// The short links of hosted accounts do not count
        #[arg(
            value_name = "SIZE",
            default_value = "256MiB",
            value_parser = units::size(bytesize::MIB..=16 * bytesize::GIB)
        )]
        pub storage: u64,

        /// TURN servers to offer to the mailbox's clients, separated by commas, such as
        /// turn:turn.example.com:3478 [default: none]
        #[arg(value_name = "URLS", value_delimiter = ',', value_parser = parse_turn_url)]
        turn_urls: Vec<String>,

        /// The TURN servers' `static-auth-secret`. Accepted only as HOLDFAST_MAILBOX_TURN_SECRET
        /// [default: none]
        #[arg(value_name = "SECRET")]
        turn_secret: Option<SecretString>,

        /// File with the TURN secret, read at start-up. Replaces `mailbox.turn-secret` [default:
        /// none]
        #[arg(value_name = "FILE")]
        pub(super) turn_secret_file: Option<String>,
    }
}

/// The TURN settings are invalid. Messages never quote the secret.
#[derive(Debug, thiserror::Error)]
pub enum TurnConfigError {
    /// The secret cannot be read.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// Only one of the two settings is given.
    #[error(
        "TURN requires both `mailbox.turn-urls` and `mailbox.turn-secret`: set both or neither"
    )]
    Incomplete,
}

impl Config {
    /// The TURN servers that this process offers, if any.
    ///
    /// # Errors
    /// The settings are incomplete, or the secret cannot be read.
    pub fn turn(&self) -> Result<Option<Turn>, TurnConfigError> {
        let mailbox = &self.mailbox;
        // Workers may share the settings without having the secret.
        if !self.role.has_front() || !mailbox.enabled {
            return Ok(None);
        }
        let value = &mailbox.turn_secret;
        let file = &mailbox.turn_secret_file;
        let secret = read_secret("mailbox.turn-secret", value, file)?;
        match (secret, mailbox.turn_urls.is_empty()) {
            (None, true) => Ok(None),
            (Some(secret), false) => Ok(Some(Turn::new(mailbox.turn_urls.clone(), secret))),
            _ => Err(TurnConfigError::Incomplete),
        }
    }
}

/// Clients discard other URLs (04 §2.1).
fn parse_turn_url(text: &str) -> Result<String, &'static str> {
    match text.trim().split_once(':') {
        Some(("turn" | "turns", server)) if !server.is_empty() && text.len() < 256 => {
            Ok(text.trim().to_owned())
        }
        _ => Err("expected a URL such as turn:turn.example.com:3478"),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::LoadedConfig;

    #[test]
    fn incomplete_or_exposed_turn_settings_are_rejected() {
        let error = |flag| match LoadedConfig::from_flags(&[flag]) {
            Ok(loaded) => loaded.config.turn().unwrap_err().to_string(),
            Err(error) => error.to_string(),
        };
        for (flag, expected) in [
            ("--mailbox-turn-urls=turn:example.com", "set both"),
            ("--mailbox-turn-urls=example.com:3478", "expected a URL"),
            ("--mailbox-turn-secret=s3cret", "other users could read"),
            ("--mailbox-turn-secret-file=/dev/null", "the file is empty"),
        ] {
            let error = error(flag);
            assert!(
                error.contains(expected) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
