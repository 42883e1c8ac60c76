//! Short links: a secret, the pin of a sealed invite and the relays ("places") that store it (03
//! §7.7).

use std::fmt;

use minca_record::base64url;
use minca_record::derive::{invite_link_secret, invite_topic};
use minca_record::url::RelayUrl;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::encoding::{Invite, extract_invite};
use super::error::InviteError;
use super::sealed::{self, UnsealInviteError, compute_pin};

/// The maximum number of places read from a link.
pub const MAX_LINK_PLACES: usize = 2;

/// The characters that are percent-encoded in a place.
const PLACE_ENCODE_SET: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'%')
    .add(b'@')
    .add(b',')
    .add(b'#')
    .add(b'&');

/// The text is not a short link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected 43 base64url characters, optionally followed by `@` and locations")]
pub struct ParseShortLinkError;

/// Why a short link could not be resolved to an invite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenLinkError {
    /// No fetched blob matches the pin.
    #[error("no fetched invite matches the link's pin")]
    NotFound,
    /// Two different blobs match the pin.
    #[error("two different sealed invites match the link's pin")]
    Ambiguous,
    /// The matching blob is invalid.
    #[error(transparent)]
    Unseal(#[from] UnsealInviteError),
}

impl OpenLinkError {
    /// A short machine-readable reason.
    pub fn reason(&self) -> &'static str {
        match self {
            OpenLinkError::NotFound => "none",
            OpenLinkError::Ambiguous => "two",
            OpenLinkError::Unseal(UnsealInviteError::DecryptionFailed) => "decrypt",
            OpenLinkError::Unseal(UnsealInviteError::InvalidCompression) => "inflate",
            OpenLinkError::Unseal(UnsealInviteError::TooLarge) => "too large",
            OpenLinkError::Unseal(
                UnsealInviteError::InvalidBody | UnsealInviteError::InvalidInvite(_),
            ) => "body",
        }
    }
}

/// A link that identifies and decrypts one sealed invite.
#[derive(Clone, PartialEq, Eq)]
pub struct ShortLink {
    secret: [u8; 16],
    pin: [u8; 16],
    places: Vec<RelayUrl>,
}

impl ShortLink {
    /// Creates a link to the invite with this `pin`, sealed under `secret`. The secret must be
    /// random. Only the first [`MAX_LINK_PLACES`] places are kept.
    pub fn new(secret: [u8; 16], pin: [u8; 16], places: &[RelayUrl]) -> ShortLink {
        let places = places.iter().take(MAX_LINK_PLACES).cloned().collect();
        ShortLink {
            secret,
            pin,
            places,
        }
    }

    /// Parses a bare link. Use [`extract_invite`] first if it may be inside a URL. Places that are
    /// not relay URLs are skipped.
    ///
    /// # Errors
    /// [`ParseShortLinkError`] if the code is not 32 bytes in base64url.
    pub fn parse(text: &str) -> Result<ShortLink, ParseShortLinkError> {
        let (code, places) = match text.split_once('@') {
            Some((code, places)) => (code, Some(places)),
            None => (text, None),
        };
        let bytes: [u8; 32] = base64url::decode_exact(code).map_err(|_| ParseShortLinkError)?;
        let secret = &bytes[..16];
        let pin = &bytes[16..];
        let places = places.into_iter().flat_map(|places| places.split(','));
        Ok(ShortLink {
            secret: std::array::from_fn(|index| secret[index]),
            pin: std::array::from_fn(|index| pin[index]),
            places: places
                .take(MAX_LINK_PLACES)
                .filter_map(parse_place)
                .collect(),
        })
    }

    /// The invite secret (03 §7.1), which is used to open, join and close the invite.
    pub fn invite_secret(&self) -> [u8; 32] {
        invite_link_secret(&self.secret)
    }

    /// The mailbox topic under which the sealed invite is stored.
    pub fn topic(&self) -> String {
        base64url::encode(&invite_topic(&self.pin))
    }

    /// The relays that store the sealed invite. The reader's own relays may also have it.
    pub fn places(&self) -> &[RelayUrl] {
        &self.places
    }

    /// Finds and decrypts the pinned invite among the blobs fetched from the link's topic on all
    /// relays. The result still needs to be validated.
    ///
    /// # Errors
    /// [`OpenLinkError`] unless exactly one distinct blob matches the pin and can be opened.
    pub fn open<'a>(
        &self,
        fetched: impl IntoIterator<Item = &'a str>,
    ) -> Result<Invite, OpenLinkError> {
        let pinned = fetched
            .into_iter()
            .filter(|blob| compute_pin(blob) == self.pin);
        let invite = sealed::open(&self.secret, unique_blob(pinned)?)?;
        Ok(invite.with_role_secret(self.invite_secret()))
    }
}

/// Encodes the link for sharing.
impl fmt::Display for ShortLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base64url::encode(&[self.secret, self.pin].concat()))?;
        for (separator, place) in ['@', ','].iter().zip(&self.places) {
            write!(f, "{separator}{}", encode_place(place))?;
        }
        Ok(())
    }
}

/// Redacted, because the link decrypts the invite.
impl fmt::Debug for ShortLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShortLink(..)")
    }
}

/// An invite in its long or short form.
#[derive(Clone, Debug, PartialEq)]
pub enum AnyInvite {
    /// A self-contained invite.
    Long(Invite),
    /// A short link, which must be fetched and opened.
    Short(ShortLink),
}

/// Parses an invite in either form, bare or inside a URL.
///
/// # Errors
/// See [`Invite::parse`].
pub fn parse_any_invite(text: &str) -> Result<AnyInvite, InviteError> {
    let invite = extract_invite(text);
    match ShortLink::parse(invite) {
        Ok(link) => Ok(AnyInvite::Short(link)),
        Err(ParseShortLinkError) => Invite::parse(invite).map(AnyInvite::Long),
    }
}

/// Returns the only distinct blob. Duplicates are allowed.
fn unique_blob<'a>(pinned: impl Iterator<Item = &'a str>) -> Result<&'a str, OpenLinkError> {
    let mut found = None;
    for blob in pinned {
        if found.is_some_and(|found| found != blob) {
            return Err(OpenLinkError::Ambiguous);
        }
        found = Some(blob);
    }
    found.ok_or(OpenLinkError::NotFound)
}

fn parse_place(text: &str) -> Option<RelayUrl> {
    let place = percent_decode_str(text).decode_utf8().ok()?;
    if has_scheme(&place) {
        return place.parse().ok();
    }
    // `ws://` parses only for loopback hosts.
    let plain = format!("ws://{place}").parse();
    plain.or_else(|_| format!("wss://{place}").parse()).ok()
}

/// Encodes a place, omitting the scheme if a reader would infer the same one.
fn encode_place(place: &RelayUrl) -> String {
    let url = place.to_string();
    let bare = url.split_once("://").map(|(_, bare)| bare);
    let bare = bare.filter(|bare| {
        let encoded = utf8_percent_encode(bare, PLACE_ENCODE_SET).to_string();
        parse_place(&encoded).as_ref() == Some(place)
    });
    utf8_percent_encode(bare.unwrap_or(&url), PLACE_ENCODE_SET).to_string()
}

/// Whether a place starts with a scheme. `://` can also occur in a path.
fn has_scheme(place: &str) -> bool {
    place.split_once("://").is_some_and(|(scheme, _)| {
        scheme
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // Tested directly, because finding two blobs with the same pin is infeasible.
    #[test]
    fn duplicate_blobs_are_accepted_and_distinct_blobs_are_ambiguous() {
        let select = |blobs: &[&'static str]| unique_blob(blobs.iter().copied());
        assert_eq!(select(&[]), Err(OpenLinkError::NotFound));
        assert_eq!(select(&["a", "a", "a"]), Ok("a"));
        assert_eq!(select(&["a", "a", "b"]), Err(OpenLinkError::Ambiguous));
        assert_eq!(select(&["b", "a"]), Err(OpenLinkError::Ambiguous));
    }
}
