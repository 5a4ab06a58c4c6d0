//! Servers that advertise a peer URL at which they do not respond (JOIN-8).

use super::{HOSTS, JOINING_MS};
use crate::disk::{Crash, SimDisk};
use crate::lifecycle::host::{Fate, NEVER, url};
use crate::lifecycle::site::Site;
use crate::tally::Fault;

impl Site {
    /// Begins and ends with a complete cluster.
    pub(super) fn run_clone_incident(&mut self) {
        self.reboot_beside_clone();
        match self.rng.below(3) {
            0 => self.start_copy_of_stopped_member(),
            1 => self.replace_with_stale_dns(),
            _ => {}
        }
    }

    /// Starts a server on another host, with the unchanged settings of the `original`.
    fn deploy_clone(&mut self, original: usize, disk: SimDisk) -> usize {
        let seat = self.server(original).seat;
        let name = self.server(original).name.clone();
        let clone = self.deploy(seat);
        self.server(clone).name = name;
        let host = &mut self.hosts[clone];
        host.advertised = Some(url(original));
        host.node.disk = disk;
        host.fate = Fate::MayStop;
        self.stats.tally.add(Fault::Clone, 1);
        clone
    }

    /// A clone with a copied or an empty disk waits. The original returns after a long reboot,
    /// with or without its disk.
    fn reboot_beside_clone(&mut self) {
        self.wait("HANDSHAKE-4: all members connect", |site| site.is_connected(site.cluster()));
        let members = self.member_ids();
        let original = self.shuffled_servers()[0];
        let disk = if self.rng.one_in(2) {
            self.hosts[original].node.disk.survivors(Crash::Clean)
        } else {
            SimDisk::new()
        };
        let clone = self.deploy_clone(original, disk);
        self.run_for(JOINING_MS);
        self.kill(original, NEVER);
        self.run_for(2 * JOINING_MS);
        self.wait("a leader", |site| site.leader(site.cluster()).is_some());
        assert!(self.member_ids() == members, "JOIN-8: a clone has replaced a member that is down");

        if self.rng.one_in(2) {
            self.stats.tally.add(Fault::Disk, 1);
            let server = self.hosts[original].server.take();
            self.install(original, SimDisk::new(), 0);
            self.hosts[original].server = server;
        }
        self.hosts[original].node.starts_ms = self.now_ms;
        self.wait("JOIN-8: the original returns", |site| site.hosts[original].is_ready());
        assert!(self.hosts[clone].process.is_none(), "JOIN-8: a clone runs as a member");
        self.delete(clone);
        self.heal();
    }

    /// A current copy cannot be told from a disk that has moved, so it continues as the member. The
    /// original must replace it once it is gone, and no write may be lost.
    fn start_copy_of_stopped_member(&mut self) {
        let original = self.shuffled_servers()[0];
        self.kill(original, NEVER);
        let disk = self.hosts[original].node.disk.survivors(Crash::Clean);
        let clone = self.deploy_clone(original, disk);
        self.wait("the copy runs", |site| site.hosts[clone].is_ready());
        self.run_for(JOINING_MS);
        self.hosts[original].fate = Fate::MayStop;
        self.hosts[original].node.starts_ms = self.now_ms;
        self.run_for(JOINING_MS);
        self.delete(clone);
        self.heal();
    }

    /// The name of a new pod leads to an unused address for a while.
    fn replace_with_stale_dns(&mut self) {
        let members = self.member_ids();
        let lost = self.shuffled_servers()[0];
        let replacement = self.wipe_server(lost);
        let unused = (0..HOSTS).find(|index| self.hosts[*index].server.is_none());
        self.routes = (0..HOSTS).map(|index| (url(index), index)).collect();
        self.routes.insert(url(replacement), unused.expect("there are spare hosts"));
        self.run_for(JOINING_MS);
        self.wait("a leader", |site| site.leader(site.cluster()).is_some());
        assert!(self.member_ids() == members, "JOIN-8: an unreachable server has joined");
        self.routes.clear();
        self.heal();
    }
}
