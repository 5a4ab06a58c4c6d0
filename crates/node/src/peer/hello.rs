//! The hello that members exchange when they connect, and the reasons to refuse it.
//!
//! A connection begins as an HTTP/1.1 upgrade, so that an etcd member, a proxy or a person gets a readable error. Both
//! sides identify themselves in headers, and either may refuse the other (P7).

use http::header::{HeaderMap, HeaderName, HeaderValue};
use quorate_store::StorageId;
use sha2::{Digest as _, Sha256};

use super::lineage::Lineage;

/// The protocol's name and version, in the `Upgrade` header.
pub(super) const PROTOCOL: &str = "quorate-1";
/// Path for frames between members.
pub const LINK: &str = "/quorate/link";
/// Path that responds with 204 once a quorum has confirmed a leader, and with 503 if none does.
pub const LEADER: &str = "/quorate/leader";
/// Path for sending a state.
pub const STATE: &str = "/quorate/state";
/// Part of the text of each refusal between two clusters.
pub(super) const MISMATCH: &str = "mismatch:";

const CLUSTER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
const MEMBER: HeaderName = HeaderName::from_static("x-quorate-member");
const WANTED: HeaderName = HeaderName::from_static("x-quorate-wanted");
const DIRECTORY: HeaderName = HeaderName::from_static("x-quorate-directory");
/// Older versions do not send it.
const PROOF: HeaderName = HeaderName::from_static("x-quorate-proof");
const INCARNATION: HeaderName = HeaderName::from_static("x-quorate-incarnation");
/// The caller's peer URLs, for a member that was offline when the caller was added.
const URLS: HeaderName = HeaderName::from_static("x-quorate-peer-urls");
/// The newest command format that the member reads. The first versions do not send it.
const FORMAT: HeaderName = HeaderName::from_static("x-quorate-format");
const LAST_INDEX: HeaderName = HeaderName::from_static("x-quorate-last-index");
/// Older versions do not send these.
const TERM: HeaderName = HeaderName::from_static("x-quorate-term");
const LINEAGE: HeaderName = HeaderName::from_static("x-quorate-lineage");

/// How a member identifies itself.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Hello {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    /// `storage.directory` is 0 if the receiver may not be a member.
    pub(crate) storage: StorageId,
    /// The [`proof`] for the receiver. Invalid if the sender does not know the receiver's directory.
    pub(crate) proof: u128,
    /// The index of the last entry in its log.
    pub(crate) last_index: u64,
    /// Its Raft term.
    pub(crate) term: u64,
    /// The member that it calls; 0 in an answer.
    pub wanted: u64,
    /// The newest command format that it reads.
    pub format: u8,
    /// The members that have started, according to its state.
    pub(crate) lineage: Lineage,
}

/// Why a member is refused. For some reasons, it must then stop: see [`Self::is_final`].
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PeerRefusal {
    /// It is not a Quorate member, or has an incompatible version.
    #[error(
        "this is a Quorate member with the protocol {PROTOCOL}: it cannot form a cluster \
         with members of etcd or of incompatible versions"
    )]
    InvalidHello,
    #[error(
        "cluster ID {MISMATCH} this member belongs to cluster {ours:x}, the other one to \
         {theirs:x}. Either one of them has data from before a restore or --force-new-cluster: \
         empty its data directory, and add it as a new member. Or they were restored or imported \
         from different files, moments or flags: repeat that in the same way for all members. Or \
         they were created with different settings: correct --initial-cluster, \
         --initial-cluster-token and the peer URLs, and empty the data directory of the member \
         that had wrong ones"
    )]
    Cluster { ours: u64, theirs: u64 },
    #[error(
        "cluster {MISMATCH} the two members know member {member:x} with different data \
         directories, so their cluster was created or restored twice with the same ID. Empty the \
         data directory of the one with the older data, and add it as a new member"
    )]
    Lineage { member: u64 },
    #[error("this is member {ours:x}, not the expected one: check the peer URLs")]
    WrongMember { ours: u64 },
    /// The state does not contain it, perhaps not yet.
    #[error("member {member:x} is unknown here; it may not have been added yet")]
    Unknown { member: u64 },
    #[error("the member {member:x} has been permanently removed from the cluster")]
    Removed { member: u64 },
    #[error(
        "this member has used another data directory before, and cannot continue with a \
         wiped or replaced one: remove the member, and add it again with an empty \
         directory"
    )]
    OtherDirectory,
    #[error(
        "the data directory is older than the last one this member used: it was copied \
         or rolled back; remove the member, and add it again with an empty directory"
    )]
    Outdated,
    /// Its log ends before an entry that it has acknowledged.
    #[error(
        "the data directory has lost acknowledged entries: this member has acknowledged \
         entry {acknowledged}, but its log ends at {last}; remove the member, and add it \
         again with an empty directory"
    )]
    LogTruncated { acknowledged: u64, last: u64 },
}

impl PeerRefusal {
    /// The HTTP status that tells a member that it was removed.
    pub(crate) const REMOVED: u16 = 410;

    /// The HTTP status of the refusal.
    pub fn status(&self) -> u16 {
        match self {
            Self::InvalidHello => 400,
            Self::Cluster { .. } | Self::Lineage { .. } | Self::WrongMember { .. } => 412,
            Self::Unknown { .. } => 404,
            Self::Removed { .. } => Self::REMOVED,
            Self::OtherDirectory | Self::Outdated | Self::LogTruncated { .. } => 409,
        }
    }

    /// Whether a member must stop after an answer with this status.
    pub(crate) fn is_final(status: u16) -> bool {
        matches!(status, 409 | Self::REMOVED)
    }
}

impl Hello {
    /// Checks that the sender still has the entry that it has acknowledged to the leader of `term`.
    /// A later leader may have removed it, so a stale leader refuses nobody.
    pub(super) fn check_log(&self, term: u64, acknowledged: u64) -> Result<(), PeerRefusal> {
        let last = self.last_index;
        match last < acknowledged && self.term <= term {
            true => Err(PeerRefusal::LogTruncated { acknowledged, last }),
            false => Ok(()),
        }
    }

    /// Writes it to the headers of a request or an answer.
    pub(super) fn write(&self, headers: &mut HeaderMap) {
        for (name, number) in [
            (CLUSTER, u128::from(self.cluster)),
            (MEMBER, u128::from(self.member)),
            (WANTED, u128::from(self.wanted)),
            (DIRECTORY, self.storage.directory),
            (PROOF, self.proof),
            (INCARNATION, u128::from(self.storage.incarnation)),
            (LAST_INDEX, u128::from(self.last_index)),
            (TERM, u128::from(self.term)),
            (FORMAT, u128::from(self.format)),
        ] {
            let value = HeaderValue::from_str(&format!("{number:x}"));
            headers.insert(name, value.expect("a number is visible text"));
        }
        let lineage = HeaderValue::from_str(&self.lineage.encode());
        headers.insert(LINEAGE, lineage.expect("numbers are visible text"));
    }

    /// Reads it; `None` if it is incomplete.
    pub(super) fn read(headers: &HeaderMap) -> Option<Self> {
        let number = |name: HeaderName| {
            let text = headers.get(name)?.to_str().ok()?;
            u128::from_str_radix(text, 16).ok()
        };
        let short = |name| u64::try_from(number(name)?).ok();
        Some(Self {
            cluster: short(CLUSTER)?,
            member: short(MEMBER)?,
            wanted: short(WANTED)?,
            storage: StorageId {
                directory: number(DIRECTORY)?,
                incarnation: short(INCARNATION)?,
            },
            proof: number(PROOF).unwrap_or_default(),
            last_index: short(LAST_INDEX)?,
            term: short(TERM).unwrap_or_default(),
            format: number(FORMAT).map_or(1, |format| format.try_into().unwrap_or(u8::MAX)),
            lineage: match headers.get(LINEAGE) {
                Some(value) => Lineage::decode(value.to_str().ok()?)?,
                None => Lineage::default(),
            },
        })
    }
}

/// Proves to the member with the directory `verifier` that the sender has the directory `own`. Only members of the
/// cluster know both secrets, so others cannot create, check or reuse the proof.
pub(crate) fn proof(own: u128, verifier: u128) -> u128 {
    let hash = Sha256::new_with_prefix(own.to_be_bytes()).chain_update(verifier.to_be_bytes());
    let digest = hash.finalize();
    let (half, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
    u128::from_be_bytes(*half)
}

pub(super) fn write_urls(headers: &mut HeaderMap, urls: &[String]) {
    let value = HeaderValue::from_str(&urls.join(","));
    headers.insert(URLS, value.expect("a URL is visible text"));
}

/// The caller's peer URLs.
pub(super) fn read_urls(headers: &HeaderMap) -> Vec<String> {
    let text = headers.get(URLS).and_then(|value| value.to_str().ok());
    let urls = text.unwrap_or_default().split(',');
    urls.filter(|url| !url.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: u64::MAX,
            member: 1,
            storage: StorageId {
                directory: u128::MAX,
                incarnation: 7,
            },
            proof: 5,
            last_index: 10,
            term: 4,
            wanted: 0x8e9e_05c5_2164_694d,
            format: 3,
            lineage: Lineage::decode("1=a,2=b").expect("a valid lineage"),
        }
    }

    #[test]
    fn only_a_current_leader_refuses_a_shorter_log() {
        let is_refused = |term, acknowledged| hello().check_log(term, acknowledged).is_err();
        assert!(is_refused(4, 11) && is_refused(5, 11));
        assert!(!is_refused(4, 10) && !is_refused(3, 11));
    }

    #[test]
    fn a_hello_is_read_as_it_was_written() {
        let hello = hello();
        let mut headers = HeaderMap::new();
        hello.write(&mut headers);
        assert_eq!(Hello::read(&headers), Some(hello.clone()));
        headers.remove("x-quorate-format");
        let older = Hello { format: 1, ..hello };
        assert_eq!(Hello::read(&headers), Some(older));
        headers.remove("x-quorate-directory");
        assert_eq!(Hello::read(&headers), None);
    }
}
