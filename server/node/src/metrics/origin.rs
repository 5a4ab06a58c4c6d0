//! Names a client across its connections: a script may connect anew for each request.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_net::OpenConnection;
use quorate_store::Requester;

/// A user on a host.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Origin {
    /// `None` for a Unix socket.
    pub(super) host: Option<IpAddr>,
    /// The user, else the common name of the certificate.
    pub(super) user: Option<Arc<str>>,
}

impl Origin {
    /// Takes the user from the request, because several users may share a connection.
    pub(super) fn of(connection: &OpenConnection, requester: &Requester) -> Self {
        let user = match requester {
            Requester::User { name, .. } => Some(name),
            Requester::Anonymous | Requester::Member | Requester::Guest => {
                connection.common_name.get()
            }
        };
        let address = connection.address;
        Self {
            host: (address.port() != 0).then(|| address.ip().to_canonical()),
            user: user.cloned(),
        }
    }

    /// Empty for a Unix socket.
    pub(super) fn host_text(&self) -> String {
        self.host.map(|host| host.to_string()).unwrap_or_default()
    }

    /// Empty without a user.
    pub(super) fn user_text(&self) -> String {
        self.user.as_deref().unwrap_or_default().to_owned()
    }
}
