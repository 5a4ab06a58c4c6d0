//! Decides which pods of a `StatefulSet` a rollout may stop. No I/O.
//!
//! The chart does not let Kubernetes replace pods (`OnDelete`), because its controller ignores the
//! quorum. Up to 1.36, it stops a ready pod although a lower one is down. From 1.37, it deletes all
//! unready pods at once, and without a quorum that includes the pods with the last copy.
//!
//! [`next_step`] replaces one pod at a time while there is a quorum. It keeps no state, so its
//! process may restart at any time. [`Repair`] replaces the pods that were broken from the start.
//!
//! ROLLOUT-1: a ready pod is replaced only while all voters are ready, and an unready one only
//!     while a majority is. No pod is replaced before the previous replacement is ready.
//! ROLLOUT-2: a repair deletes only a pod that has a persistent volume, an outdated template, and
//!     was not ready in any observation, and none while a quorum may depend on unready pods.
//! ROLLOUT-3: a pod without a persistent volume is replaced only if a ready majority remains.

/// Observations in which a pod must be unready, so that an election does not get it deleted.
const MIN_OBSERVATIONS: u32 = 10;

/// A pod, as Kubernetes reports it. One that does not exist has only a name.
#[derive(Clone, Debug, Default)]
pub(super) struct Pod {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// Whether new pods get another template.
    pub is_outdated: bool,
    /// Implies that the cluster has a quorum. False while the pod terminates.
    pub is_ready: bool,
    pub is_terminating: bool,
    pub has_persistent_volume: bool,
}

/// What the pods of a `StatefulSet` are in their cluster.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Role {
    Voter,
    /// Their turn comes after the voters are done, which then have a quorum and the data.
    Replica,
}

#[derive(Debug)]
pub(super) enum Step<'a> {
    /// All pods are ready and have the new template.
    Done,
    Replace(&'a Pod),
    /// This pod must be ready first.
    WaitFor(&'a Pod),
    /// The ready pods are no majority.
    WaitForQuorum,
    /// The cluster would not survive the loss of this pod's data (ROLLOUT-3).
    Keep(&'a Pod),
}

/// Decides how a rollout continues (ROLLOUT-1). `pods` are in the order of their ordinals.
pub(super) fn next_step(pods: &[Pod], role: Role) -> Step<'_> {
    // If the new template is broken, this keeps it from spreading.
    let replacement =
        pods.iter().find(|pod| !pod.is_ready && (pod.is_terminating || !pod.is_outdated));
    if let Some(pod) = replacement {
        return Step::WaitFor(pod);
    }
    let unready = pods.iter().rfind(|pod| !pod.is_ready);
    let Some(pod) = unready.or_else(|| pods.iter().rfind(|pod| pod.is_outdated)) else {
        return Step::Done;
    };
    let ready_others = pods.iter().filter(|other| other.is_ready && other.name != pod.name).count();
    if role == Role::Replica || ready_others > pods.len() / 2 {
        Step::Replace(pod)
    } else if !pod.is_ready {
        Step::WaitForQuorum
    } else if pod.has_persistent_volume {
        // One or two voters cannot restart without a pause.
        Step::Replace(pod)
    } else {
        Step::Keep(pod)
    }
}

/// Finds the pods that were already broken when a rollout began (ROLLOUT-2).
///
/// A pod that was ready meanwhile is left to [`next_step`]: its template works, and the new one
/// may not.
#[derive(Default)]
pub(super) struct Repair {
    observations: u32,
    candidates: Vec<Pod>,
}

impl Repair {
    /// Returns the pods to delete now, or `None` once no candidate is left.
    pub(super) fn observe(&mut self, mut pods: Vec<Pod>) -> Option<&[Pod]> {
        // A ready pod has a quorum. If the ready ones are no majority, an unready one votes for it:
        // that pod is catching up, or its probe is late.
        let ready = pods.iter().filter(|pod| pod.is_ready).count();
        let quorum_needs_unready = ready > 0 && ready <= pods.len() / 2;
        pods.retain(|pod| !pod.is_ready && pod.has_persistent_volume && pod.is_outdated);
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
    /// no persistent volume. Capitals are ready. `t` is an old pod that terminates.
    fn pods(letters: &str) -> Vec<Pod> {
        let pods = letters.char_indices().map(|(ordinal, letter)| Pod {
            name: ordinal.to_string(),
            uid: ordinal.to_string(),
            is_outdated: !"nN".contains(letter),
            is_ready: letter.is_uppercase(),
            is_terminating: letter == 't',
            has_persistent_volume: !"eE".contains(letter),
            ..Pod::default()
        });
        pods.collect()
    }

    fn step(letters: &str, role: Role) -> String {
        match next_step(&pods(letters), role) {
            Step::Done => "done".to_owned(),
            Step::Replace(pod) => format!("replace {}", pod.name),
            Step::WaitFor(pod) => format!("wait for {}", pod.name),
            Step::WaitForQuorum => "wait for quorum".to_owned(),
            Step::Keep(pod) => format!("keep {}", pod.name),
        }
    }

    #[test]
    fn rollout_1_replaces_one_pod_at_a_time_and_unready_ones_first() {
        for (letters, expected) in [
            ("OOO", "replace 2"),
            ("OOt", "wait for 2"),
            ("OOn", "wait for 2"),
            ("OON", "replace 1"),
            ("NNN", "done"),
            ("NnN", "wait for 1"),
            ("oOO", "replace 0"),
            ("nOO", "wait for 0"),
            ("OoOoO", "replace 3"),
            // A second pod fails while the first replacement is down.
            ("oon", "wait for 2"),
            ("OoOOn", "wait for 4"),
            ("ooo", "wait for quorum"),
            ("Ooo", "wait for quorum"),
            ("Oo", "wait for quorum"),
            ("OO", "replace 1"),
            ("O", "replace 0"),
        ] {
            assert_eq!(step(letters, Role::Voter), expected, "{letters}");
        }
    }

    #[test]
    fn rollout_3_keeps_a_pod_without_a_volume_unless_a_majority_remains() {
        for (letters, expected) in [
            ("EEE", "replace 2"),
            ("NNe", "replace 2"),
            ("eee", "wait for quorum"),
            ("Eee", "wait for quorum"),
            ("nne", "wait for 0"),
            ("EE", "keep 1"),
            ("E", "keep 0"),
            ("e", "wait for quorum"),
        ] {
            assert_eq!(step(letters, Role::Voter), expected, "{letters}");
        }
    }

    #[test]
    fn replicas_need_no_majority_of_their_own() {
        for (letters, expected) in
            [("", "done"), ("E", "replace 0"), ("ee", "replace 1"), ("On", "wait for 1")]
        {
            assert_eq!(step(letters, Role::Replica), expected, "{letters}");
        }
    }

    #[test]
    fn rollout_2_deletes_only_outdated_pods_with_a_volume_that_were_never_ready() {
        let mut repair = Repair::default();
        for _ in 1..MIN_OBSERVATIONS {
            assert!(repair.observe(pods("ooOOenNNN")).unwrap().is_empty());
        }
        let deleted = repair.observe(pods("oOoOenNNN")).unwrap();
        assert!(matches!(deleted, [pod] if pod.uid == "0"), "{deleted:?}");
        assert!(repair.observe(pods("noooenNNN")).is_none());
    }

    #[test]
    fn rollout_2_deletes_nothing_while_the_quorum_needs_an_unready_pod() {
        for (before, after) in [("Ooo", "OOo"), ("oO", "oo"), ("OOooo", "OOOOo")] {
            let mut repair = Repair::default();
            for _ in 0..10 * MIN_OBSERVATIONS {
                assert!(repair.observe(pods(before)).unwrap().is_empty());
            }
            assert_eq!(repair.observe(pods(after)).unwrap().len(), 1);
        }
    }
}
