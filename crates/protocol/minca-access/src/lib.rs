//! Access control for spaces (part 03 of the protocol).
//!
#![doc = include_str!("../README.md")]
//!
//! # Contents
//!
//! [`parse_event`] turns a version in an access collection into an [`Event`] (03 §3.3). [`history`]
//! replays the events to decide which of them take effect (03 §4), and judges records against the
//! result (03 §5). Key changes, key boxes and member keys (03 §9), as well as invitations and short
//! links (03 §7), are used only by members. With the feature of that name, `case` runs
//! histories that are written as JSON.

#![warn(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc
)]

#[cfg(feature = "case")]
pub mod case;
mod event;
pub mod history;
mod invites;
mod keys;

pub use event::cutoff::{Cutoff, MAX_CUTOFF_POSITIONS};
pub use event::error::EventError;
pub use event::join::join_body;
pub use event::keepers::{MAX_COPIES, MAX_KEEPER_DID_LEN, MAX_KEEPER_NAME_LEN, MAX_KEEPERS};
pub use event::parse::{MAX_KEY_ID_LEN, parse_event, parse_stored_event};
pub use event::relays::{MAX_RELAYS, RelayListError, check_relays, parse_relays};
pub use event::{Event, Grant, Keeper, Kind, RoleDefinition, record_keys};
pub use invites::MAX_INVITE_ROLE_LEN;
pub use invites::draft::InvitationDraft;
pub use invites::encoding::{Invite, encode_invite, extract_invite};
pub use invites::error::InviteError;
pub use invites::invitation::{Invitation, check_invitation};
pub use invites::sealed::{
    MAX_BLOB_CHARACTERS, MAX_INFLATED_BYTES, SealInviteError, SealedInvite, UnsealInviteError,
    seal_invite,
};
pub use invites::short_link::{
    AnyInvite, MAX_LINK_PLACES, OpenLinkError, ParseShortLinkError, ShortLink, parse_any_invite,
};
pub use keys::boxes::{BOXES, KeyBox, KeyBoxError, readers_without_box, seal_box};
pub use keys::change::{ChangeKeyError, EarlierKeysError, KeyChange, MAX_EARLIER_KEYS, change_key};
pub use keys::member_key::{MEMBER_KEYS, current_member_key, member_key_body};
