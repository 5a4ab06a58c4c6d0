//! Why a new member cannot find or join its cluster.

use quorate_member::handshake::OtherProtocol;
use quorate_member::startup::Conflict;
use quorate_node::peer::EtcdMember;

use super::discovery::DiscoveryError;

/// Why a member without data must not start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The settings contradict each other.
    #[error("{0}")]
    Settings(String),
    /// A cluster at the URLs of the other members does not accept this one.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The server ran before it was configured, and created a cluster of its own.
    #[error(
        "the data in {directory} was created for another cluster, whose only member is {member}, \
         but --initial-cluster is {setting}. The server was probably started before it was \
         configured, and holds no keys. To create the new cluster, run `quorate util move-aside \
         --new-cluster --data-dir={directory}`, restart the server, and run that command again. To \
         keep the old cluster, fix --initial-cluster"
    )]
    OtherData {
        /// The data directory.
        directory: String,
        /// The only member of its cluster.
        member: String,
        /// The value of `--initial-cluster`.
        setting: String,
    },
    /// As [`Self::OtherData`], with `--join`.
    #[error(
        "the data in {0} was created for a single-member cluster, without --join. The server was \
         probably started before it was configured, and holds no keys. Run `quorate util \
         move-aside --new-cluster --data-dir={0}`, restart the server, and run that command again"
    )]
    Unconfigured(String),
    /// The other members run etcd.
    #[error(transparent)]
    Etcd(#[from] EtcdMember),
    /// Another member runs an incompatible build.
    #[error(transparent)]
    OtherProtocol(#[from] OtherProtocol),
    /// No other member answered.
    #[error("cannot fetch cluster info from peer urls: {0}")]
    Unreachable(String),
    /// The cluster to join is not the one of `--initial-cluster`.
    #[error("error validating peerURLs: {0}")]
    Mismatch(String),
    /// The cluster of the discovery token is full and refuses another learner.
    #[error(
        "the discovered cluster is full, and {url} rejected this member as a learner: {reason}. \
         Add the member to the cluster and start it with --initial-cluster-state=existing"
    )]
    NoLearner {
        /// The peer URL of the member that refused.
        url: String,
        /// Its reason.
        reason: String,
    },
    /// The discovery service does not provide a cluster.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] DiscoveryError),
    /// The DNS does not provide a cluster.
    #[error("error setting up initial cluster: {0}")]
    Srv(String),
}
