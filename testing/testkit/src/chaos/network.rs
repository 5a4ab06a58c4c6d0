//! The network between members, of either kind, and their addresses in it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_model::history::Member;

use super::namespaces::Namespaces;
use super::proxy::Proxies;

/// How members reach each other.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NetworkKind {
    /// On loopback, through proxies.
    Proxies,
    /// One network namespace per member; needs root.
    Namespaces,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    pub(super) client: u16,
    /// The port for other members.
    pub(super) dialled: u16,
    /// The port that it listens on, if there is a proxy.
    pub(super) behind: u16,
}

/// Addresses of a member.
pub(super) struct Addresses {
    /// The command that runs the server.
    pub(super) wrapper: Vec<String>,
    pub(super) client_url: String,
    pub(super) listen_peer_url: String,
    pub(super) peer_url: String,
}

pub(super) enum Network {
    Proxies(Arc<Proxies>),
    Namespaces(Namespaces),
}

impl Network {
    pub(super) async fn start(kind: NetworkKind, ports: &[Ports]) -> Result<Self> {
        Ok(match kind {
            NetworkKind::Proxies => {
                let ports: Vec<_> = ports.iter().map(|at| (at.dialled, at.behind)).collect();
                Self::Proxies(Proxies::start(&ports).await?)
            }
            NetworkKind::Namespaces => {
                let ports: Vec<_> = ports.iter().map(|at| at.client).collect();
                Self::Namespaces(Namespaces::start(&ports).await?)
            }
        })
    }

    /// A member's addresses.
    pub(super) fn addresses(&self, member: Member, ports: Ports) -> Addresses {
        let url = |address: &str, port: u16| format!("http://{address}:{port}");
        match self {
            Self::Proxies(_) => Addresses {
                wrapper: Vec::new(),
                client_url: url("127.0.0.1", ports.client),
                listen_peer_url: url("127.0.0.1", ports.behind),
                peer_url: url("127.0.0.1", ports.dialled),
            },
            Self::Namespaces(namespaces) => {
                let address = namespaces.address(member);
                Addresses {
                    wrapper: namespaces.wrapper(member),
                    client_url: url("127.0.0.1", ports.client),
                    listen_peer_url: url(&address, ports.dialled),
                    peer_url: url(&address, ports.dialled),
                }
            }
        }
    }

    /// Sets the current process of a member.
    pub(super) fn is_run_by(&self, member: Member, pid: Option<u32>) {
        match self {
            Self::Proxies(proxies) => proxies.is_run_by(member, pid),
            Self::Namespaces(_) => {}
        }
    }

    /// Blocks traffic from one member to another.
    pub(super) fn shut(&self, from: Member, to: Member) -> Result<()> {
        match self {
            Self::Proxies(proxies) => proxies.shut(from, to),
            Self::Namespaces(namespaces) => namespaces.shut(from, to)?,
        }
        Ok(())
    }

    /// Blocks traffic between two members, in both directions.
    pub(super) fn cut(&self, one: Member, other: Member) -> Result<()> {
        self.shut(one, other)?;
        self.shut(other, one)
    }

    /// Removes blocks and delays between two members.
    pub(super) fn open(&self, one: Member, other: Member) {
        for (from, to) in [(one, other), (other, one)] {
            match self {
                Self::Proxies(proxies) => proxies.open(from, to),
                Self::Namespaces(namespaces) => namespaces.open(from, to),
            }
        }
    }

    /// Delays traffic from one member to another; only with proxies.
    pub(super) fn slow(&self, from: Member, to: Member, delay: Duration) {
        match self {
            Self::Proxies(proxies) => proxies.slow(from, to, delay),
            Self::Namespaces(_) => {}
        }
    }

    /// Closes all connections between two members, and drops data in flight; only with proxies.
    pub(super) fn reset(&self, one: Member, other: Member) {
        match self {
            Self::Proxies(proxies) => proxies.reset(one, other),
            Self::Namespaces(_) => {}
        }
    }

    /// Silences the current connections between two members for good; only with proxies.
    pub(super) fn silence(&self, one: Member, other: Member) {
        match self {
            Self::Proxies(proxies) => proxies.silence(one, other),
            Self::Namespaces(_) => {}
        }
    }

    /// Removes blocks and delays between all members.
    pub(super) fn heal(&self, members: usize) {
        for one in 0..members {
            for other in 0..one {
                self.open(one, other);
            }
        }
    }
}
