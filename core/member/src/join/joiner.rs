//! The decisions of a server that is not a member yet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_planted::planted;
use quorate_store::MemberInfo;

use super::forming::{Agreement, Forming, RestorePoint, hash};
use super::messages::{Application, ServerStatus, Standing, Verdict};
use super::reason::WaitReason;
use crate::clocks::Monotonic;
use crate::handshake::Lineage;
use crate::ordinal::split_ordinal;
use crate::plan::Plan;

/// How long the address of a server is tried after the last contact, in milliseconds.
const MEMORY_MS: u64 = 10_000;
/// How long members may lack a leader before that is reported, in milliseconds.
const ELECTION_MS: u64 = 5_000;
/// Maximum number of addresses that are remembered, and of those that are taken from others.
const MAX_ADDRESSES: usize = 64;

/// The settings of a server, which are the same on all but for the name and the peer URLs.
#[derive(Clone, Debug)]
pub struct JoinSettings {
    /// Its name; not empty.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// The entries of `--join`, as `host:port`. One, or at least `size`.
    pub addresses: Vec<String>,
    /// The number of founders; at least 1.
    pub size: u32,
    /// It joins as a replica, and is never a founder.
    pub is_replica: bool,
    /// The operator has allowed an empty cluster beside a backup with data (STARTUP-1).
    pub may_start_empty: bool,
    /// What founders do about the backup location.
    pub backup: BackupPolicy,
    /// The time after which the owner ends a round, in milliseconds.
    pub round_ms: u64,
    /// How long a founder listens before it agrees, in milliseconds. A member that `--join` does
    /// not list, because it was added later, must get the time to call.
    pub listen_ms: u64,
}

/// What founders do if the backup location has data.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BackupPolicy {
    /// There is no location.
    Unused,
    /// They wait.
    Wait,
    /// They restore it, once no cluster has written to it for this many milliseconds.
    RestoreAfter(u64),
}

/// The data in a backup location.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Backup {
    /// Its newest moment.
    pub end: RestorePoint,
    /// Changes whenever a cluster writes to the location.
    pub activity: u64,
}

/// What the data directory of a server that is not a member contains.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Directory {
    /// Nothing.
    Empty,
    /// An agreement, and perhaps parts of the founder's first files.
    Agreed(Agreement),
    /// A member that cannot run.
    Retired {
        /// The id of the cluster that it may join; `None` if its files were moved aside, or none
        /// can be read.
        cluster: Option<u64>,
        /// Its id, if it was stopped before it received its first state, and so may continue.
        /// `None` if it was removed, or is outdated.
        joining: Option<u64>,
    },
    /// A member whose identity is unreadable, with the id of its directory. It may join only a
    /// cluster that knows that directory (JOIN-2).
    Unidentified(u128),
}

/// A response of one round.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The index of the entry of `--join` that has led to it; `None` for a learned address.
    pub entry: Option<usize>,
    /// The peer URL at which it responded.
    pub url: String,
    /// The response.
    pub status: ServerStatus,
}

/// What the owner of a [`Joiner`] does next.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum JoinStep {
    /// Pause, and begin another round.
    Wait(WaitReason),
    /// Look at the backup location, and call [`Joiner::surveyed`].
    Survey,
    /// Send this to the member at the URL, and call [`Joiner::applied`] if it responds.
    Apply(String, Application),
    /// Save the agreement, or remove its file. Then call [`Joiner::recorded`], and begin another
    /// round.
    Record(Option<Agreement>),
    /// Create this member, from this backup if there is one. If it joins a cluster, first remove
    /// the agreement, and move the files of another member aside.
    Create(Plan, Option<RestorePoint>),
}

/// Decides whether a server forms a cluster, joins one, or waits. See the [module](super).
#[derive(Debug)]
pub struct Joiner {
    settings: JoinSettings,
    directory: Directory,
    token: u64,
    /// The source of new tokens.
    seed: u64,
    /// The nonce of its last application (JOIN-8).
    nonce: u64,
    /// Peer URLs of the servers that it has met, and when.
    met: BTreeMap<String, Monotonic>,
    /// Peer URLs that the servers of the last round have met.
    hearsay: BTreeSet<String>,
    /// Names of the servers that had data at the last contact. Silence does not remove one.
    with_data: BTreeSet<String>,
    /// Peer URLs that had another protocol at the last contact. Silence does not remove one.
    incompatible_urls: BTreeSet<String>,
    /// Since when the founders have differed from those of the agreement.
    outdated_since: Option<Monotonic>,
    /// The founders for which the backup location is being surveyed, and when that began.
    survey: Option<(Vec<ServerStatus>, Monotonic)>,
    /// The last survey, and since when surveys have had this result.
    backup: Option<(Backup, Monotonic)>,
    applications: usize,
    first_round: Option<Monotonic>,
    /// Since when only members without a leader have responded.
    leaderless_since: Option<Monotonic>,
    /// The clusters that it may join, and has recently met: the name of a member, and the round.
    clusters: BTreeMap<u64, (String, Monotonic)>,
}

impl JoinSettings {
    /// Whether `addresses` is one name for all servers, of which each IP address must be probed.
    pub fn is_dns_name(addresses: &[String]) -> bool {
        matches!(addresses, [only] if host(only).parse::<IpAddr>().is_err())
    }
}

impl Joiner {
    /// `seed` must be random.
    pub fn new(settings: JoinSettings, directory: Directory, seed: u64) -> Self {
        let token = match &directory {
            Directory::Agreed(agreement) => agreement.token,
            Directory::Retired { joining: Some(member), .. } => *member,
            Directory::Empty | Directory::Retired { .. } | Directory::Unidentified(_) => {
                hash(&seed.to_le_bytes())
            }
        };
        Self {
            settings,
            directory,
            token,
            seed,
            nonce: seed,
            met: BTreeMap::new(),
            hearsay: BTreeSet::new(),
            with_data: BTreeSet::new(),
            incompatible_urls: BTreeSet::new(),
            outdated_since: None,
            survey: None,
            backup: None,
            applications: 0,
            first_round: None,
            leaderless_since: None,
            clusters: BTreeMap::new(),
        }
    }

    /// This server's status, for requests and responses.
    pub fn status(&self) -> ServerStatus {
        let token = self.token;
        let size = self.settings.size;
        let forming = self.agreement().map(|agreement| agreement.forming.id());
        ServerStatus {
            name: self.settings.name.clone(),
            peer_urls: self.settings.peer_urls.clone(),
            known_urls: self.met.keys().cloned().collect(),
            standing: match &self.directory {
                Directory::Empty | Directory::Agreed(_) => Standing::Empty { token, size, forming },
                Directory::Retired { .. } | Directory::Unidentified(_) => Standing::Retired,
            },
            nonce: Some(self.nonce),
        }
    }

    /// Learns the address of a server that has called, and whether it has data.
    pub fn note_caller(&mut self, now: Monotonic, caller: &ServerStatus) {
        if token(caller).is_none() && self.with_data.len() < MAX_ADDRESSES {
            self.with_data.insert(caller.name.clone());
        }
        for url in &caller.peer_urls {
            if self.met.len() < MAX_ADDRESSES || self.met.contains_key(url) {
                self.met.insert(url.clone(), now);
            }
        }
    }

    /// Learns that the server at `url` has another protocol, and may have data (HANDSHAKE-7).
    pub fn note_other_protocol(&mut self, url: &str) {
        if self.incompatible_urls.len() < MAX_ADDRESSES {
            self.incompatible_urls.insert(url.to_owned());
        }
    }

    /// The peer URLs that a round probes in addition to the addresses of `--join`.
    pub fn learned_urls(&self) -> Vec<String> {
        let urls: BTreeSet<_> =
            self.met.keys().chain(&self.hearsay).chain(&self.incompatible_urls).collect();
        let others = urls.into_iter().filter(|url| !self.settings.peer_urls.contains(url));
        others.cloned().collect()
    }

    /// Takes the responses of a round, which began after the previous step had ended. A round must
    /// not end at the first response: a slower one may come from another cluster.
    pub fn decide(&mut self, now: Monotonic, probes: &[Probe]) -> JoinStep {
        self.met.retain(|_, at| now.0 < at.0 + MEMORY_MS);
        let is_silent = |name: &str| probes.iter().all(|probe| probe.status.name != name);
        self.with_data.retain(|name| is_silent(name));
        if planted!(ForgetsServerWithData) {
            self.with_data.clear();
        }
        for probe in probes {
            self.note_caller(now, &probe.status);
            self.incompatible_urls.remove(&probe.url);
        }
        let hearsay = probes.iter().flat_map(|probe| &probe.status.known_urls);
        self.hearsay = hearsay.take(MAX_ADDRESSES).cloned().collect();
        let outdated_since = self.outdated_since.take();
        let mut is_listening =
            now.0 < self.first_round.get_or_insert(now).0 + self.settings.listen_ms;
        if planted!(FormsWithoutListening) {
            is_listening = false;
        }
        // JOIN-1: even one member without a quorum has data that a new cluster would hide.
        let leaderless_since = self.leaderless_since.take().unwrap_or(now);
        match self.approach_members(now, probes) {
            // An election is no reason to advise a recovery.
            Some(JoinStep::Wait(WaitReason::NoQuorum(name))) => {
                self.leaderless_since = Some(leaderless_since);
                return JoinStep::Wait(if now.0 < leaderless_since.0 + ELECTION_MS {
                    WaitReason::Electing
                } else {
                    WaitReason::NoQuorum(name)
                });
            }
            Some(step) => return step,
            None => {}
        }
        if let Some(url) = self.incompatible_urls.first() {
            return JoinStep::Wait(WaitReason::OtherProtocol(url.clone()));
        }
        if self.settings.is_replica {
            return JoinStep::Wait(WaitReason::NoCluster);
        }
        if matches!(self.directory, Directory::Retired { .. } | Directory::Unidentified(_)) {
            return JoinStep::Wait(WaitReason::NoMember);
        }
        if let Some(agreement) = self.agreement().filter(|one| self.have_all_agreed(one, probes)) {
            return found(agreement);
        }
        let founders = match self.founders(probes) {
            Ok(founders) => founders,
            Err(reason) => return JoinStep::Wait(reason),
        };
        if is_listening {
            return JoinStep::Wait(WaitReason::Starting);
        }
        let is_overridden =
            self.settings.backup == BackupPolicy::Wait && self.settings.may_start_empty;
        if self.settings.backup == BackupPolicy::Unused || is_overridden {
            return self.agree(now, &founders, None, outdated_since);
        }
        self.survey = Some((founders, now));
        self.outdated_since = outdated_since;
        JoinStep::Survey
    }

    /// Takes the result of [`JoinStep::Survey`]: `None` if the location has no data.
    ///
    /// # Panics
    /// If that was not the last step.
    pub fn surveyed(&mut self, now: Monotonic, result: Result<Option<Backup>, String>) -> JoinStep {
        let (founders, began) = self.survey.take().expect("a survey was requested");
        let previous = self.backup.take();
        let outdated_since = self.outdated_since.take();
        let restore = match (result, self.settings.backup) {
            // JOIN-6: a location that cannot be read, or has no latest timeline, is not empty.
            (Err(error), _) => return JoinStep::Wait(WaitReason::BackupUnreadable(error)),
            (Ok(None), _) => None,
            (Ok(Some(backup)), BackupPolicy::RestoreAfter(quiet_ms)) => {
                // From the end of the first survey to the start of this one, nothing was written.
                let same = previous.filter(|(previous, _)| *previous == backup);
                let since = same.map_or(now, |(_, since)| since);
                self.backup = Some((backup.clone(), since));
                let mut may_be_in_use = began.0 < since.0 + quiet_ms;
                if planted!(RestoresBesideWriter) {
                    may_be_in_use = false;
                }
                if may_be_in_use {
                    return JoinStep::Wait(WaitReason::BackupInUse(quiet_ms / 1000));
                }
                Some(backup.end)
            }
            (Ok(Some(_)), _) => return JoinStep::Wait(WaitReason::RestoreNotAllowed),
        };
        self.agree(now, &founders, restore, outdated_since)
    }

    /// Notes that [`JoinStep::Record`] is durable. Only now may other servers learn of it.
    pub fn recorded(&mut self, agreement: Option<Agreement>) {
        if agreement.is_none() {
            self.renew_token();
        }
        self.directory = agreement.map_or(Directory::Empty, Directory::Agreed);
    }

    /// Takes the response to [`JoinStep::Apply`].
    pub fn applied(&mut self, application: &Application, verdict: Verdict) -> JoinStep {
        let cluster_id = application.cluster;
        match verdict {
            Verdict::Admitted { member: member_id, members } => {
                let plan =
                    Plan { cluster_id, member_id, members, joining: true, has_agreed_names: true };
                JoinStep::Create(plan, None)
            }
            Verdict::Refused(reason) => JoinStep::Wait(WaitReason::Refused(reason)),
            Verdict::Removed(advice) => JoinStep::Wait(WaitReason::Removed(advice)),
            // The agreement belongs to the old token.
            Verdict::UsedToken if matches!(self.directory, Directory::Agreed(_)) => {
                JoinStep::Record(None)
            }
            Verdict::UsedToken => {
                self.renew_token();
                JoinStep::Wait(WaitReason::Starting)
            }
        }
    }

    /// JOIN-1: while a server has data, no founder may act on this server's agreement.
    fn agreement(&self) -> Option<&Agreement> {
        let Directory::Agreed(agreement) = &self.directory else { return None };
        (self.with_data.is_empty() && self.incompatible_urls.is_empty()).then_some(agreement)
    }

    fn renew_token(&mut self) {
        self.seed = self.seed.wrapping_add(1);
        self.token = hash(&self.seed.to_le_bytes());
    }

    /// The next step, if any member has responded.
    fn approach_members(&mut self, now: Monotonic, probes: &[Probe]) -> Option<JoinStep> {
        let mut reason = None;
        let mut candidates = Vec::new();
        for Probe { url, status, .. } in probes {
            let Standing::Member { cluster, members, has_leader, .. } = &status.standing else {
                continue;
            };
            if let Directory::Agreed(agreement) = &self.directory
                && members.contains(&agreement.member_id())
            {
                // A founder has seen that all have agreed.
                return Some(found(agreement));
            }
            let mut former_cluster = match &self.directory {
                Directory::Retired { cluster, .. } => *cluster,
                Directory::Empty | Directory::Agreed(_) | Directory::Unidentified(_) => None,
            };
            if planted!(MovesForeignData) {
                former_cluster = None;
            }
            if let Some(ours) = former_cluster
                && ours != *cluster
            {
                // Joining would move the data of another cluster aside (JOIN-2).
                reason.get_or_insert(WaitReason::OtherCluster { ours, theirs: *cluster });
            } else if former_cluster.is_none() && !self.may_join(*cluster, probes) {
                reason.get_or_insert(WaitReason::Unlisted(url.clone()));
            } else {
                // The cluster without a leader may be the one to which this server belongs.
                self.clusters.entry(*cluster).or_insert((status.name.clone(), now)).1 = now;
                if *has_leader {
                    candidates.push((url.clone(), *cluster));
                } else {
                    reason = Some(WaitReason::NoQuorum(status.name.clone()));
                }
            }
        }
        // Only the operator can choose a side. A lost response must not do that, so a cluster
        // counts for a while after its last one.
        self.clusters.retain(|_, (_, at)| now.0 < at.0 + MEMORY_MS);
        let mut names = self.clusters.values().map(|(name, _)| name.clone());
        if let Some(one) = names.next()
            && let Some(other) = names.next()
        {
            return Some(JoinStep::Wait(WaitReason::TwoClusters(one, other)));
        }
        // One member may be cut off, and not know it yet. So each application goes to the next.
        self.applications += 1;
        let next = self.applications.checked_rem(candidates.len());
        let Some((url, cluster)) = next.map(|next| candidates.swap_remove(next)) else {
            return reason.map(JoinStep::Wait);
        };
        // The time makes it differ from that of a copy of this process's memory.
        self.nonce = hash([self.nonce, now.0].map(u64::to_le_bytes).as_flattened());
        let application = Application {
            cluster,
            token: self.token,
            name: self.settings.name.clone(),
            peer_urls: self.settings.peer_urls.clone(),
            is_replica: self.settings.is_replica,
            former_directory: match self.directory {
                Directory::Unidentified(directory) => Some(Lineage::hash(directory)),
                Directory::Empty | Directory::Agreed(_) | Directory::Retired { .. } => None,
            },
            nonce: Some(self.nonce),
        };
        Some(JoinStep::Apply(url, application))
    }

    /// A cluster that has only called may be unrelated, with a copy of the settings. It counts only
    /// if all founders have responded, and no address in `--join` with a member.
    fn may_join(&self, cluster: u64, probes: &[Probe]) -> bool {
        let listed = probes.iter().filter(|probe| probe.entry.is_some());
        let clusters = listed.filter_map(|probe| match probe.status.standing {
            Standing::Member { cluster, .. } => Some(cluster),
            Standing::Empty { .. } | Standing::Retired => None,
        });
        let clusters: BTreeSet<_> = clusters.collect();
        let local_status = self.status();
        let responds = |seat| self.founder(seat, probes, &local_status).is_ok();
        clusters.contains(&cluster)
            || clusters.is_empty() && (0..self.settings.size as usize).all(responds)
    }

    fn have_all_agreed(&self, agreement: &Agreement, probes: &[Probe]) -> bool {
        if planted!(FormsInOnePhase) {
            return true;
        }
        let id = Some(agreement.forming.id());
        let has_agreed =
            |token| probes.iter().any(|probe| vote(&probe.status) == Some((token, id)));
        let mut tokens = agreement.forming.founders.iter().map(|founder| founder.id);
        tokens.all(|token| token == self.token || has_agreed(token))
    }

    /// The statuses of all founders, if they are empty, and this server is one of them.
    fn founders(&self, probes: &[Probe]) -> Result<Vec<ServerStatus>, WaitReason> {
        let size = self.settings.size;
        let local_status = self.status();
        let mut founders = Vec::<ServerStatus>::new();
        let mut missing = Vec::new();
        for seat in 0..size as usize {
            match self.founder(seat, probes, &local_status) {
                Ok(status) => founders.push(status.clone()),
                Err(label) => missing.push(label),
            }
        }
        for (position, ServerStatus { name, standing, .. }) in founders.iter().enumerate() {
            let name = name.clone();
            if founders[..position].iter().any(|other| other.name == name) {
                return Err(WaitReason::DuplicateName(name));
            }
            match *standing {
                Standing::Empty { size: theirs, .. } if theirs == size => {}
                Standing::Empty { size, .. } => return Err(WaitReason::OtherSize { name, size }),
                _ => return Err(WaitReason::ServerHasData(name)),
            }
        }
        if planted!(TakesSilenceForEmptiness) && missing.len() < founders.len() {
            missing.clear();
        }
        // JOIN-1: a silent founder may have the only copy of the data.
        if !missing.is_empty() {
            return Err(WaitReason::SilentFounders { size, missing: missing.join(", ") });
        }
        // JOIN-1: so may a replica or a later voter, which is silent while it restarts.
        if !self.with_data.is_empty() {
            let names: Vec<_> = self.with_data.iter().map(String::as_str).collect();
            return Err(WaitReason::ServerHasData(names.join(", ")));
        }
        let is_founder = founders.iter().any(|founder| token(founder) == Some(self.token));
        is_founder.then_some(founders).ok_or(WaitReason::NotFounder { size })
    }

    /// The status of one founder, or else its name or address.
    fn founder<'a>(
        &self,
        seat: usize,
        probes: &'a [Probe],
        local_status: &'a ServerStatus,
    ) -> Result<&'a ServerStatus, String> {
        let settings = &self.settings;
        let (prefix, ordinal) = split_ordinal(&settings.name);
        // One server behind one name needs no ordinal.
        let is_alone = probes.iter().all(|probe| probe.status.name == settings.name);
        if JoinSettings::is_dns_name(&settings.addresses)
            && (ordinal.is_some() || settings.size > 1 || !is_alone)
        {
            let label = format!("{prefix}{seat}");
            let statuses =
                [local_status].into_iter().chain(probes.iter().map(|probe| &probe.status));
            let mut namesakes: Vec<_> = statuses.filter(|status| status.name == label).collect();
            // Of two servers of one name, all others must choose the same one, and one with data
            // goes first.
            namesakes.sort_by_key(|status| token(status));
            return namesakes.first().copied().ok_or(label);
        }
        let address = settings.addresses.get(seat).map_or("", String::as_str);
        let response = probes.iter().find(|probe| probe.entry == Some(seat));
        // Not every network lets a server reach itself under its address.
        let is_local = host(address).split('.').next() == Some(&settings.name)
            || settings.peer_urls.iter().any(|url| url.rsplit("//").next() == Some(address));
        let status = response.map(|probe| &probe.status).or(is_local.then_some(local_status));
        status.ok_or_else(|| address.to_owned())
    }

    /// Agrees to the forming of these founders, or gives up an agreement to another one.
    fn agree(
        &mut self,
        now: Monotonic,
        founders: &[ServerStatus],
        restore: Option<RestorePoint>,
        outdated_since: Option<Monotonic>,
    ) -> JoinStep {
        let member = |status: &ServerStatus| MemberInfo {
            id: token(status).expect("founders are empty"),
            name: status.name.clone(),
            peer_urls: status.peer_urls.clone(),
            ..MemberInfo::default()
        };
        let mut members: Vec<_> = founders.iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        let forming = Forming { founders: members, restore };
        let Directory::Agreed(agreement) = &self.directory else {
            // Another founder must first give up its agreement, and will then have a new token.
            let token = self.token;
            return if is_open(&forming, founders) {
                JoinStep::Record(Some(Agreement { token, forming }))
            } else {
                JoinStep::Wait(WaitReason::Agreeing)
            };
        };
        if agreement.forming.restore == forming.restore && is_open(&agreement.forming, founders) {
            return JoinStep::Wait(WaitReason::Agreeing);
        }
        // Giving up is always safe. But another founder may be about to complete the forming with
        // the responses of its current round, and would then lack a quorum.
        let since = *self.outdated_since.insert(outdated_since.unwrap_or(now));
        if now.0 >= since.0 + 2 * self.settings.round_ms {
            JoinStep::Record(None)
        } else {
            JoinStep::Wait(WaitReason::Agreeing)
        }
    }
}

fn found(agreement: &Agreement) -> JoinStep {
    let plan = Plan {
        cluster_id: agreement.forming.id(),
        member_id: agreement.member_id(),
        members: agreement.forming.members(),
        joining: false,
        has_agreed_names: true,
    };
    JoinStep::Create(plan, agreement.forming.restore.clone())
}

/// Whether each of the founders has agreed to this forming, or would compute it.
fn is_open(forming: &Forming, founders: &[ServerStatus]) -> bool {
    let have_all_agreed = founders.iter().all(|one| vote(one).is_some_and(|vote| vote.1.is_some()));
    founders.iter().all(|status| {
        let Some((token, agreed)) = vote(status) else {
            return false;
        };
        // A founder may restart with another address. Those that have not agreed yet would use it.
        let is_listed = forming.founders.iter().any(|founder| {
            let is_unchanged =
                (&founder.name, &founder.peer_urls) == (&status.name, &status.peer_urls);
            founder.id == token && (is_unchanged || have_all_agreed)
        });
        is_listed && agreed.is_none_or(|id| id == forming.id())
    })
}

/// The token of an empty server, and the forming to which it has agreed.
fn vote(status: &ServerStatus) -> Option<(u64, Option<u64>)> {
    match status.standing {
        Standing::Empty { token, forming, .. } => Some((token, forming)),
        Standing::Retired | Standing::Member { .. } => None,
    }
}

fn token(status: &ServerStatus) -> Option<u64> {
    vote(status).map(|(token, _)| token)
}

/// The host of `host:port`, without the brackets of an IPv6 address.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
