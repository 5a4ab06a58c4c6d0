//! The numbers of the data format, and what each one has changed.
//!
//! A command begins with a format, which selects the rules by which it is applied. So it has the
//! same effect in every build that reads it, and in every tool that replays a log.
//!
//! Up to [`FIRST_FORMAT`], a command has the oldest format that can encode it. In a cluster with a
//! later format, the leader writes that one into every command.
//!
//! Source: docs/decisions/033-consent.md.

/// The newest format that this build reads. A new cluster uses it. Format 5 is retired (020).
pub const FORMAT: u8 = 9;

/// The format of a cluster that has never had a later one. Every peer reads it.
pub const FIRST_FORMAT: u8 = 6;

/// The format of a command that was converted from the log of an earlier data format. No member
/// proposes one.
///
/// Each member converts its own state, at its own position in the log. So such a command adds
/// nothing that a converted state lacks: it leaves the ancestry alone, marks v2's versions only as
/// [`crate::V2Event::converted`] does, and gives a mirror's live writes their time of arrival.
pub const CONVERTED_FORMAT: u8 = 0;

/// From this format on, the store keeps v2's guests from the keys of v3, and v3's `auth enable`
/// ends guest access.
pub const GUEST_FORMAT: u8 = 7;

/// From this format on, the NOSPACE alarm does not refuse the renewal of a v2 TTL.
pub const RENEWAL_FORMAT: u8 = 7;

/// From this format on, a login is logged with only the hash of its token.
pub const TOKEN_HASH_FORMAT: u8 = 7;

/// From this format on, the log can end a single login.
pub const LOGOUT_FORMAT: u8 = 8;

/// From this format on, an undo mark may have an operation ID, and the state then keeps the mark.
pub const UNDO_ID_FORMAT: u8 = 8;

/// From this format on, a backup in an object store names its last upload in end markers, and its
/// record may be minutes old. An earlier build would not notice a missing end there.
pub const END_MARKER_FORMAT: u8 = 9;
