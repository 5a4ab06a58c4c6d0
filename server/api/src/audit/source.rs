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

impl Source {
    /// The value of the field `api` in logs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Gateway => "gateway",
            Self::ConsoleRead | Self::ConsoleChange => "console",
            Self::V2 => "v2",
            Self::Peer => "peer",
        }
    }
}
