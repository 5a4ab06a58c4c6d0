//! Parameters of a cluster run.

use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::Fault;

/// Parameters of a cluster run.
#[derive(Clone, Debug)]
pub struct ClusterPlan {
    /// Determines the whole run.
    pub seed: u64,
    /// Initial number of members.
    pub members: u64,
    /// Maximum number of members added later.
    pub newcomers: u64,
    /// Duration of the fault injection, in milliseconds. Afterwards everything is repaired.
    pub faults_ms: u64,
    /// Maximum delay of a frame, in milliseconds.
    pub longest_delay_ms: u64,
    /// Parameters of each member.
    pub sizes: Plan,
    /// Faults occur with probability 1/`calm` per step; 0 for never.
    pub calm: u64,
    /// When a client may change the membership, it does so with probability 1/`change_every`.
    pub change_every: u64,
    /// When a client may transfer the leadership, it does so with probability 1/`transfer_every`; 0
    /// for never.
    pub transfer_every: u64,
    /// Whether new members stay learners and no member is removed.
    pub learners_only: bool,
    /// Whether faults affect only the leader, which is paused or partitioned.
    pub hunts_leader: bool,
    /// How many times slower than usual the disks of the initial members are.
    pub disk_pace: u64,
    /// Whether processes are paused and clocks are slow or jump.
    pub odd_clocks: bool,
    /// Number of clients that may act in each step. One client does about 75 operations per second.
    pub clients: u64,
    /// Whether there are users, with changing permissions.
    pub has_users: bool,
    /// Whether most writes pass admission, and clients take snapshots.
    pub has_limits: bool,
    /// Whether members write to the connections of their peers, as with `--join`.
    pub is_duplex: bool,
    /// Kinds of faults that are disabled.
    pub without: Vec<Fault>,
}

impl ClusterPlan {
    /// Derives the parameters from `seed`.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5eed);
        let members = *rng.pick(&[3, 3, 3, 3, 5, 1, 2]);
        let mut sizes = Plan::draw(seed);
        sizes.segment_bytes = *rng.pick(&[8 << 10, 16 << 10]);
        sizes.longest_value = u64::from(sizes.segment_bytes) / *rng.pick(&[8, 20, 40]);
        Self {
            seed,
            members,
            newcomers: if members < 3 { 2 } else { rng.below(4) },
            faults_ms: 5_000 + rng.below(25_000),
            longest_delay_ms: *rng.pick(&[2, 20, 100, 300]),
            sizes,
            calm: *rng.pick(&[40, 80, 200, 0]),
            change_every: 30,
            transfer_every: 60,
            learners_only: false,
            hunts_leader: false,
            disk_pace: 1,
            odd_clocks: rng.one_in(2),
            clients: *rng.pick(&[1, 1, 3, 8]),
            has_users: seed % 5 == 4,
            has_limits: false,
            is_duplex: seed % 7 == 6,
            without: Vec::new(),
        }
    }

    /// One voter and one learner that crash often.
    pub fn lone_voter(seed: u64) -> Self {
        Self {
            members: 1,
            newcomers: 1,
            clients: 1,
            calm: 12,
            change_every: 2,
            learners_only: true,
            disk_pace: 12,
            longest_delay_ms: 2,
            faults_ms: 20_000,
            ..Self::draw(seed)
        }
    }

    /// The leader is repeatedly paused for a long time or partitioned.
    pub fn hunted(seed: u64) -> Self {
        Self {
            members: 3,
            newcomers: 0,
            calm: 700,
            hunts_leader: true,
            clients: 1,
            faults_ms: 40_000,
            longest_delay_ms: 2,
            ..Self::draw(seed)
        }
    }

    /// Three or five permanent members, with a moderate number of faults.
    pub fn ailing(seed: u64) -> Self {
        Self {
            members: 3 + seed % 2 * 2,
            newcomers: 0,
            calm: 300,
            faults_ms: 30_000,
            ..Self::draw(seed)
        }
    }

    /// Changes the plan to three permanent members without faults.
    pub fn quiet(mut self) -> Self {
        // A simulated turn takes milliseconds. With a key for each, a member falls behind the load.
        (self.sizes.slice_keys, self.sizes.has_cold_values) = (2_048, false);
        Self {
            members: 3,
            newcomers: 0,
            calm: 0,
            has_users: false,
            longest_delay_ms: 20,
            transfer_every: 0,
            ..self
        }
    }

    /// Members are added and removed all the time.
    pub fn membership_churn(seed: u64) -> Self {
        Self {
            newcomers: 12,
            change_every: 3,
            // Writes wait for membership changes, which happen one at a time.
            clients: 1,
            ..Self::draw(seed)
        }
    }
}
