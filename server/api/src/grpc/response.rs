//! What the handler of a unary call returns.

use bytes::Bytes;

use super::listing::Listing;

/// Response of a unary call.
pub(super) enum UnaryResponse {
    /// A message with its prefix.
    Buffered(Bytes),
    /// A message that is written while it is sent.
    Pieces(Box<Listing>),
}
