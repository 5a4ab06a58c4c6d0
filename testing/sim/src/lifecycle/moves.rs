//! Two clusters without `--join`, whose hosts come back at other addresses.

use super::clients::REQUEST_TIMEOUT_MS;
use super::host::{Host, url};
use super::site::{LifecycleStats, Site, peers_of};
use crate::plan::Plan;
use crate::trace::Trace;

/// The hosts of the two clusters, which have the histories 0 and 1.
const HOSTS: [usize; 6] = [0, 1, 2, 4, 5, 6];

/// Gives hosts new addresses, second addresses, or those of each other.
///
/// # Panics
/// If a cluster does not recover, mixes with the other one, or records a wrong address
/// (ADDRESS-1).
pub(crate) fn moved_hosts(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let mut site = Site::new(plan, 3, [2, 20, 100][(seed % 3) as usize], trace);
    let cluster = site.initial_cluster_id() + site.rng.below(2);
    site.add_second_cluster(cluster, &HOSTS[3..]);
    site.routes = HOSTS.map(|index| (url(index), index)).into();
    site.settle_both();
    for round in 0..1 + site.rng.below(3) {
        let before = HOSTS.map(|index| site.recorded_url(index));
        let mut urls = HOSTS.map(|index| site.hosts[index].advertised_url(index));
        let (kind, moves_all) = (site.rng.below(3), site.rng.one_in(2));
        site.note(format_args!("round {round}, kind {kind}"));
        if kind == 0 {
            urls.sort_by_cached_key(|_| site.rng.next());
        }
        for url in urls.iter_mut().filter(|_| kind > 0) {
            if moves_all || site.rng.one_in(2) {
                *url = format!("http://new{}:2380", site.next_number());
            }
        }
        let keeps_old = kind == 2;
        site.move_hosts(&urls, keeps_old, round == 0 && kind == 1 && moves_all);
        if !keeps_old {
            site.run_with_faults();
        } else if site.rng.one_in(2) {
            site.start_on_slow_disks();
        }
        site.settle_both();
        for ((index, old), new) in HOSTS.into_iter().zip(before).zip(urls) {
            let recorded = site.recorded_url(index);
            if site.routes.get(&old) == Some(&index) {
                assert_eq!(recorded, old, "ADDRESS-1: that still reaches host {index}");
            } else {
                // Another member may still have it on record.
                let may_conflict = kind == 0 || round > 0;
                assert!(
                    recorded == new || may_conflict && recorded == old,
                    "ADDRESS-1: {recorded}"
                );
            }
        }
    }
    let leaders = |site: &Site| [0, 1].map(|history| site.leader(history));
    let before = leaders(&site);
    site.run_for(10_000);
    assert_eq!(leaders(&site), before, "P10: the leaders do not stay");
    site.end()
}

/// A cluster moves, while one with the same ids is founded on its old addresses.
///
/// # Panics
/// If one of them stops a member of the other one (HANDSHAKE-2), or they mix.
pub(crate) fn reused_addresses(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let mut site = Site::new(plan, 3, [2, 20, 100][(seed % 3) as usize], trace);
    site.settle(0);
    site.add_second_cluster(site.initial_cluster_id(), &HOSTS[..3]);
    let new_url = |index| format!("http://new{index}:2380");
    site.move_hosts(&[new_url(0), new_url(1), new_url(2), url(0), url(1), url(2)], false, false);
    site.settle_both();
    site.end()
}

impl Site {
    /// It has the same member ids as the first one, and the first URLs of these hosts.
    fn add_second_cluster(&mut self, cluster: u64, addresses: &[usize]) {
        let mut members = self.initial_members();
        for (member, index) in members.iter_mut().zip(addresses) {
            member.peer_urls = vec![url(*index)];
        }
        for member in &members {
            let (index, disk) = (self.hosts.len(), self.create_directory(cluster, member.id));
            self.hosts.push(Host::default());
            self.install(index, disk, 1);
            self.hosts[index].initial_peers = peers_of(member.id, &members);
            self.hosts[index].node.bootstrap.members.clone_from(&members);
        }
    }

    /// Each sync takes longer than a request waits, until all members are ready.
    fn start_on_slow_disks(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.node.sync_ms = REQUEST_TIMEOUT_MS + 500);
        // The start and the election alone take about ten syncs.
        self.run_for(10 * REQUEST_TIMEOUT_MS);
        let is_ready = |site: &Self| HOSTS.iter().all(|index| site.hosts[*index].is_ready());
        self.wait("a start on slow disks", is_ready);
        self.hosts.iter_mut().for_each(|host| host.node.sync_ms = 0);
    }

    fn settle_both(&mut self) {
        self.settle(0);
        self.settle(1);
    }

    fn recorded_url(&self, index: usize) -> String {
        let host = &self.hosts[index];
        host.state().members()[&host.member().id].peer_urls.join(",")
    }

    /// Restarts all hosts with these URLs and corrected flags. As with kubeadm, these may list
    /// only the earlier members.
    fn move_hosts(&mut self, urls: &[String; 6], keeps_old: bool, lists_earlier: bool) {
        for (position, (index, new)) in HOSTS.into_iter().zip(urls).enumerate() {
            let first = position - position % 3;
            let listed = first..if lists_earlier { position } else { first + 3 };
            let flag = |other: usize| (format!("m{}", HOSTS[other]), vec![urls[other].clone()]);
            self.hosts[index].initial_cluster = listed.map(flag).collect();
            self.hosts[index].advertised = Some(new.clone());
            let starts_ms = self.now_ms + self.rng.below(3_000);
            self.kill(index, starts_ms);
        }
        self.routes.retain(|_, _| keeps_old);
        self.routes.extend(urls.iter().cloned().zip(HOSTS));
    }
}
