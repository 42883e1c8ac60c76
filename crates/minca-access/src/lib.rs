//! Access control for spaces (part 03 of the protocol).
//!
//! [`parse_event`] turns a version in an access collection into an [`Event`] (03 §3.3). [`history`]
//! replays the events to decide which of them take effect (03 §4), and judges records against the
//! result (03 §5). Key changes, key boxes and member keys (03 §9), as well as invitations and short
//! links (03 §7), are used only by members.

mod boxes;
pub mod case;
mod cutoff;
mod error;
mod event;
mod fields;
pub mod history;
mod invitation;
mod join;
mod keepers;
mod key_change;
mod member_keys;
mod parse;
pub mod record_keys;
mod relays;
mod role;
mod sealed_invite;
mod short_link;

pub use boxes::{BOXES, KeyBox, KeyBoxError, readers_without_box, seal_box};
pub use cutoff::{Cutoff, MAX_CUTOFF_POSITIONS};
pub use error::EventError;
pub use event::{Event, Grant, Keeper, Kind, RoleDefinition};
pub use invitation::{
    Invitation, InvitationDraft, Invite, InviteError, MAX_INVITE_ROLE_LEN, check_invitation,
    encode_invite, extract_invite,
};
pub use join::join_body;
pub use keepers::{MAX_COPIES, MAX_KEEPER_DID_LEN, MAX_KEEPER_NAME_LEN, MAX_KEEPERS};
pub use key_change::{ChangeKeyError, EarlierKeysError, KeyChange, MAX_EARLIER_KEYS, change_key};
pub use member_keys::{MEMBER_KEYS, current_member_key, member_key_body};
pub use parse::{MAX_KEY_ID_LEN, parse_event, parse_stored_event};
pub use relays::{MAX_RELAYS, RelayListError, check_relays, parse_relays};
pub use sealed_invite::{
    MAX_BLOB_CHARACTERS, MAX_INFLATED_BYTES, SealInviteError, SealedInvite, UnsealInviteError,
    seal_invite,
};
pub use short_link::{
    AnyInvite, MAX_LINK_PLACES, OpenLinkError, ParseShortLinkError, ShortLink, parse_any_invite,
};
