//! The APIs through which a security event can arrive.

/// How a request reached this member.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Source {
    Grpc,
    Gateway,
    /// A call of the console that changes nothing.
    ConsoleRead,
    /// Any other call of the console. All of them are logged.
    ConsoleChange,
    V2,
    Peer,
}
