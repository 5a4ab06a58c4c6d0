//! Decides which pods of a `StatefulSet` a rollout may stop. No I/O.
//!
//! Kubernetes replaces pods from the highest ordinal down. It waits until each new pod is ready,
//! and ignores the lower ones. So it stops a healthy pod although another one is down, and it never
//! gets past a pod that needs the others for its quorum.
//!
//! ROLLOUT-1: no rollout begins that would stop a ready pod while another pod is down.
//! ROLLOUT-2: only a pod that has a persistent volume, an outdated template, and was not ready in
//!     any observation is deleted, and none while a quorum may depend on unready pods.

/// Observations in which a pod must be unready, so that an election does not get it deleted.
const MIN_OBSERVATIONS: u32 = 10;

/// A pod, as Kubernetes reports it. One that does not exist has only a name.
#[derive(Clone, Debug, Default)]
pub(super) struct Pod {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// The chart's checksum of its template, which a hook knows before the upgrade.
    pub checksum: String,
    /// Kubernetes' name of its template.
    pub revision: String,
    /// Implies that the cluster has a quorum. False while the pod terminates.
    pub is_ready: bool,
    pub has_persistent_volume: bool,
}

/// Returns an unready pod, and a ready one that a rollout would stop before it (ROLLOUT-1). `pods`
/// are in the order of their ordinals.
pub(super) fn find_conflict<'a>(pods: &'a [Pod], checksum: &str) -> Option<(&'a Pod, &'a Pod)> {
    let mut pods = pods.iter();
    let unready = pods.find(|pod| !pod.is_ready)?;
    let stopped = pods.rfind(|pod| pod.is_ready && pod.checksum != checksum)?;
    Some((unready, stopped))
}

/// Finds the pods that were already broken when a rollout began (ROLLOUT-2).
///
/// A pod that was ready meanwhile is left to Kubernetes: its template works, and the new one may
/// not.
#[derive(Default)]
pub(super) struct Repair {
    observations: u32,
    candidates: Vec<Pod>,
}

impl Repair {
    /// Takes the pods and the revision that new pods get. Returns the pods to delete now, or `None`
    /// once no candidate is left.
    pub(super) fn observe(&mut self, mut pods: Vec<Pod>, revision: &str) -> Option<&[Pod]> {
        // A ready pod has a quorum. If the ready ones are no majority, an unready one votes for it:
        // that pod is catching up, or its probe is late.
        let ready = pods.iter().filter(|pod| pod.is_ready).count();
        let quorum_needs_unready = ready > 0 && ready <= pods.len() / 2;
        pods.retain(|pod| !pod.is_ready && pod.has_persistent_volume && pod.revision != revision);
        if self.observations > 0 {
            pods.retain(|pod| self.candidates.iter().any(|earlier| earlier.uid == pod.uid));
        }
        self.candidates = pods;
        self.observations += 1;
        if self.candidates.is_empty() {
            return None;
        }
        if self.observations < MIN_OBSERVATIONS || quorum_needs_unready {
            return Some(&[]);
        }
        assert!(
            self.candidates.iter().all(|pod| !pod.is_ready && pod.has_persistent_volume),
            "ROLLOUT-2: only an unready pod with a persistent volume is deleted"
        );
        Some(&self.candidates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each pod: `n` has the new template, `o` the old one, and `e` the old one and
    /// no persistent volume. Capitals are ready.
    fn pods(letters: &str) -> Vec<Pod> {
        let pods = letters.char_indices().map(|(ordinal, letter)| Pod {
            uid: ordinal.to_string(),
            checksum: letter.to_lowercase().to_string(),
            revision: letter.to_lowercase().to_string(),
            is_ready: letter.is_uppercase(),
            has_persistent_volume: letter != 'e',
            ..Pod::default()
        });
        pods.collect()
    }

    #[test]
    fn rollout_1_waits_only_if_a_ready_pod_would_stop_before_an_unready_one() {
        for letters in ["oOO", "OoO", "nOO", "oON", "OoOOo"] {
            assert!(find_conflict(&pods(letters), "n").is_some(), "{letters}");
        }
        for letters in ["", "OOO", "ooo", "OOo", "oNN", "OoN"] {
            assert!(find_conflict(&pods(letters), "n").is_none(), "{letters}");
        }
    }

    #[test]
    fn rollout_2_deletes_only_outdated_pods_with_a_volume_that_were_never_ready() {
        let mut repair = Repair::default();
        for _ in 1..MIN_OBSERVATIONS {
            assert!(repair.observe(pods("ooOOenNNN"), "n").unwrap().is_empty());
        }
        let deleted = repair.observe(pods("oOoOenNNN"), "n").unwrap();
        assert!(matches!(deleted, [pod] if pod.uid == "0"), "{deleted:?}");
        assert!(repair.observe(pods("noooenNNN"), "n").is_none());
    }

    #[test]
    fn rollout_2_deletes_nothing_while_the_quorum_needs_an_unready_pod() {
        for (before, after) in [("Ooo", "OOo"), ("oO", "oo"), ("OOooo", "OOOOo")] {
            let mut repair = Repair::default();
            for _ in 0..10 * MIN_OBSERVATIONS {
                assert!(repair.observe(pods(before), "n").unwrap().is_empty());
            }
            assert_eq!(repair.observe(pods(after), "n").unwrap().len(), 1);
        }
    }
}
