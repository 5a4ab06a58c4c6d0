//! Member and cluster ids. They are equal to etcd's, so that tools which identify members by id
//! keep working.
//!
//! Source: docs/spec/v2-api.md §3.1. The ids in the tests are from etcd 3.4.23.

use quorate_planted::planted;
use quorate_store::ClusterTime;
use sha1::{Digest, Sha1};

/// The id of a member of the initial cluster: the first 8 bytes of a SHA-1 over its peer URLs,
/// sorted as text, and the cluster token.
#[must_use]
pub fn member_id(peer_urls: &[impl ToString], cluster_token: &str) -> u64 {
    let mut texts: Vec<_> = peer_urls.iter().map(ToString::to_string).collect();
    texts.sort();
    first_8_bytes(Sha1::new_with_prefix(texts.concat()).chain_update(cluster_token))
}

/// The id of a cluster: the first 8 bytes of a SHA-1 over its initial members' ids, sorted.
#[must_use]
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut ids = member_ids.to_vec();
    ids.sort_unstable();
    first_8_bytes(ids.iter().fold(Sha1::new(), |hash, id| hash.chain_update(id.to_be_bytes())))
}

/// The id of a cluster that starts from restored or imported data, with this
/// [`quorate_store::ReplicatedState::digest_with_history`] and cluster time. Without data, its id
/// would be `empty_id`.
///
/// Raft assumes that members with the same log have the same state, and all restored logs are
/// equal. So members with different states must refuse each other, and so must the members of the
/// original cluster (HANDSHAKE-1). The digest includes the revision, and thereby `--bump-revision`.
#[must_use]
pub fn restored_cluster_id(empty_id: u64, digest: u64, time: ClusterTime) -> u64 {
    if planted!(RestoreKeepsClusterId) {
        return empty_id;
    }
    cluster_id(&[empty_id, digest, time.0])
}

fn first_8_bytes(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    let (head, _) = digest.split_first_chunk().expect("a SHA-1 has 20 bytes");
    u64::from_be_bytes(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_those_of_etcd() {
        for (url, token, member, cluster) in [
            ("http://127.0.0.1:21380", "tok", 0x95dc_b2c5_cb14_27d6, 0x8104_a127_102d_37fc),
            ("http://localhost:2380", "etcd-cluster", 0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32),
        ] {
            assert_eq!(member_id(&[url], token), member);
            assert_eq!(cluster_id(&[member]), cluster);
        }
    }
}
