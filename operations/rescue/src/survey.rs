//! Finds and reads all sources. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_backup::{BackupError, RecoveryTarget, Repository, Timelines};
use quorate_log::{Disk, Files, Identity, Journal, LogError, directory_id};
use quorate_member::Fence;
use quorate_member::handshake::is_outdated;
use quorate_planted::planted;
use quorate_store::{MemberInfo, TimelineId, UnixMs, wire};

use crate::given::{self, RestoredPoint, download_point, has_no_data};
use crate::password::Password;
use crate::rebuild::Replay;
use crate::server::{Activity, ChangedServer, Client, Server, Transport, proof};
use crate::source::{Source, Summary};
use crate::step::Step;
use crate::timeline::{FoundTimeline, committed_past, is_same_cluster, timelines};
use crate::{NewCluster, NewMember, WriteError, backups};

/// A restore by time waits for the backup for this many of [`Site::pause`], which last about
/// [`quorate_backup::PROOF_DELAY`] together.
const UPLOAD_PAUSES: u32 = 50;

/// The server on which a rescue runs, and the world around it.
pub trait Site {
    /// A data directory.
    type Disk: Disk;
    /// Temporary files.
    type Scratch: Disk + 'static;

    /// Reaches [`crate::respond`] on this server.
    fn local(&mut self) -> Transport;

    /// Reaches it on the server at a peer URL.
    fn remote(&mut self, url: &str) -> Transport;

    /// For each peer URL: whether another process accepts connections there, or else the error.
    fn probe(&mut self, urls: &[String]) -> Vec<Result<(), String>>;

    /// Opens the server's backup location, if it has one.
    fn backup(&mut self) -> Option<Result<Repository, BackupError>>;

    /// Reaches it on the command, for its [`crate::Given`] sources.
    fn command(&mut self) -> Transport;

    /// An empty journal that lasts as long as its handles.
    ///
    /// # Errors
    /// Those of the disk.
    fn scratch(&mut self) -> Result<Journal<Self::Scratch>, LogError>;

    /// Shows the operator that a step begins.
    fn report(&mut self, step: Step);

    /// Asks the command for its permission to change something. After that, it cannot cancel.
    ///
    /// # Errors
    /// If it was cancelled, or does not respond.
    fn commit(&mut self) -> Result<(), WriteError>;

    /// Lets a fraction of a second pass.
    fn pause(&mut self);

    /// Calls `write` with an empty directory, for the member with the id `member`. If that
    /// succeeds, moves the server's files aside, and the new ones into their place. After a crash,
    /// either all of that has happened, or none. Fails if another rescue has replaced `fence`
    /// meanwhile.
    ///
    /// # Errors
    /// Those of `write` and of the disk.
    fn install(
        &mut self,
        fence: &Fence,
        member: u64,
        write: &mut dyn FnMut(NewMember<Self::Disk>) -> Result<NewCluster, WriteError>,
    ) -> Result<NewCluster, WriteError>;
}

/// The settings of the server on which a rescue runs.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Its data directory, quoted for a shell.
    pub data_dir: String,
    /// If the server is not running, a line for the plan that says where they come from.
    pub description: Option<String>,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// The peer URLs of other servers, according to its flags.
    pub other_urls: Vec<String>,
    /// Its `--backup-to`; empty if it has none. A directory has an absolute path.
    pub backup_to: String,
    /// Its `--cluster-size`, if it has `--join`.
    pub cluster_size: Option<u32>,
    /// The free space of its disk, in bytes.
    pub free_bytes: u64,
    /// The space that a member without values needs, in bytes.
    pub empty_bytes: u64,
    /// A random number that is not 0, for the ids of the new cluster.
    pub random: u64,
    /// The time at which the command began. It gives the first revision (FENCING-1).
    pub now: UnixMs,
    /// The content of its `--root-password-file`, if that can be read.
    pub root_password: Option<Password>,
}

/// Who asks for a rescue.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Mode {
    /// `quorate rescue`: the operator names the lost members.
    #[default]
    Rescue = 0,
    /// `quorate util force-new-cluster`: all missing members count as lost.
    Force = 1,
    /// `--force-new-cluster`: the same, and an only voter also leaves its learners.
    Flag = 2,
}

/// Whose users and roles a restored cluster has, and whether authentication is enabled.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum AuthChoice {
    /// Those of the restored data, unless the operator must choose (USERS-1).
    #[default]
    Default = 0,
    /// `--restore-auth`: those of the restored data.
    Restore = 1,
    /// `--keep-auth`: those of the cluster that is replaced.
    Keep = 2,
    /// `--without-auth`: none.
    Omit = 3,
}

/// What the operator asks for.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Options {
    /// The command.
    pub mode: Mode,
    /// Carry the plan out.
    pub applies: bool,
    /// The ids of the only timelines that the command may replace (RESCUE-10). Empty if no plan has
    /// printed the command.
    pub confirmed_timelines: Vec<String>,
    /// The last revision of the data in the plan that the operator has confirmed; 0 if unknown.
    pub confirmed_revision: u64,
    /// The names of the members that are lost.
    pub lost: Vec<String>,
    /// The names of the servers that may stop although they have a leader.
    pub stop: Vec<String>,
    /// The name of a source of the timeline to keep. In a restore, the id of a timeline in the
    /// backup.
    pub timeline: Option<String>,
    /// Makes it a restore: keep this point of the only source in `from`, or else of the server's
    /// backup.
    pub restore: Option<RecoveryTarget>,
    /// The `--backup-to` of a restore, in the form of [`Settings::backup_to`].
    pub backup_to: Option<String>,
    /// In a restore: the users and roles of the new cluster.
    pub auth: AuthChoice,
    /// Further directories, snapshots and backups.
    pub from: Vec<String>,
    /// The key file of those backups.
    pub key_file: Option<String>,
    /// The highest revision that the records in those backups show; 0 if there are none.
    pub from_revision: u64,
    /// The names of the timelines in those backups that an earlier restore or rescue has given up.
    pub closed: Vec<String>,
    /// Do not read the server's backup location.
    pub ignores_backup: bool,
    /// Leave out all leases, and the keys that have a lease or a TTL.
    pub omits_leased_keys: bool,
    /// Keep them, even if their holders may have changed (HOLDERS-1).
    pub keeps_leased_keys: bool,
    /// In a restore from a backup in `from`: its [`RestoredPoint::is_latest`].
    pub is_latest_point: bool,
    /// Continue although the old cluster works, or may.
    pub accepts_split_brain: bool,
    /// The exact number of revisions that the new cluster skips; `None` for the default jump.
    pub bump_revision: Option<u64>,
    /// Print all changes instead of examples, and the last entry and term of each source.
    pub is_verbose: bool,
}

impl Options {
    /// Whether `--lost` has all these names.
    pub fn names_as_lost(&self, names: &[String]) -> bool {
        names.iter().all(|name| is_listed(name, &self.lost))
    }

    /// Whether `--stop` has all these names.
    pub(crate) fn names_to_stop(&self, names: &[String]) -> bool {
        names.iter().all(|name| is_listed(name, &self.stop))
    }
}

/// Whether the values of a flag contain a name. The flag splits a name that has commas.
fn is_listed(name: &str, values: &[String]) -> bool {
    format!(",{},", values.join(",")).contains(&format!(",{name},"))
}

wire! { enum Mode as u8 { Rescue, Force, Flag } else "mode of a rescue" }
wire! { enum AuthChoice as u8 { Default, Restore, Keep, Omit } else "choice of users" }
wire! {
    struct Options {
        mode, applies, lost, stop, timeline, from, ignores_backup, omits_leased_keys,
        keeps_leased_keys, is_latest_point,
        accepts_split_brain, bump_revision, is_verbose, key_file, from_revision, closed, restore,
        auth, confirmed_timelines, confirmed_revision, backup_to
    }
}

/// What is at a peer URL.
pub(crate) enum Contact {
    /// Nothing accepts connections, with this error.
    Unreachable(String),
    /// Something does, but cannot be surveyed, with this error.
    Alive(String),
    /// The server at this position in [`Survey::servers`].
    Surveyed(usize),
}

/// A server that has responded, and what its data directory has.
pub(crate) struct Survivor {
    pub(crate) server: Server,
    /// The position among the sources, if it has data.
    pub(crate) source: Option<usize>,
    /// The positions of the directories that it has moved aside.
    pub(crate) moved: Vec<usize>,
    /// It has a member, even if that has no state yet, or nothing of it can be read.
    pub(crate) has_files: bool,
    pub(crate) fence: Option<Fence>,
    /// The id of its directory, as a cluster records it; `None` if no file shows that.
    pub(crate) directory: Option<u128>,
    pub(crate) identity: Option<Identity>,
    /// Its member can vote with this directory.
    pub(crate) is_intact: bool,
    /// Its log shows no other member, also where it is not known to be committed.
    is_only_member: bool,
}

#[derive(Default)]
pub(crate) struct Survey {
    /// This server comes first.
    pub(crate) servers: Vec<Survivor>,
    pub(crate) sources: Vec<Source>,
    /// The fences of all directories, with their positions among the sources if they have data.
    pub(crate) fences: Vec<(Option<usize>, Fence)>,
    pub(crate) contacts: BTreeMap<String, Contact>,
    /// The server's backup location, if it was read.
    pub(crate) location: Option<(Repository, Timelines)>,
    /// The open folders there that concern the sources.
    pub(crate) open_folders: Vec<TimelineId>,
    /// In a restore: the position of the source to keep.
    pub(crate) restore_source: Option<usize>,
    /// What that source is, if it is from the server's backup.
    pub(crate) restored_point: Option<RestoredPoint>,
    changed_server: ChangedServer,
}

impl Survey {
    /// The servers at `fenced_urls` have been fenced a moment ago, and must respond again.
    pub(crate) fn take(
        site: &mut impl Site,
        settings: &Settings,
        options: &Options,
        fenced_urls: &BTreeSet<String>,
        changed_server: &ChangedServer,
    ) -> Result<(Self, Vec<FoundTimeline>), WriteError> {
        let mut survey = Self { changed_server: changed_server.clone(), ..Self::default() };
        survey
            .add_server(Client { transport: site.local(), proof: 0 }.describe(changed_server)?)?;
        // Tools for etcd set the flag on single members that have nothing to rescue.
        if options.mode != Mode::Flag || !survey.is_alone() {
            survey.add_given(site, options)?;
            let mut urls: BTreeSet<_> = settings.other_urls.iter().cloned().collect();
            survey.add_peers(site, &urls, fenced_urls)?;
            if let Some(at) = options.restore
                && options.from.is_empty()
            {
                survey.add_restore_point(site, options, at)?;
            }
            if let Some(location) = site.backup()
                && !options.ignores_backup
            {
                let added = location.map_err(Into::into);
                let added = added.and_then(|location| survey.add_backup(site, location, options));
                added.map_err(unreadable_backup)?;
            }
            // A backup may know of members that no directory does, and have the only proof for
            // them.
            urls.extend(fenced_urls.iter().cloned());
            survey.add_peers(site, &urls, fenced_urls)?;
        }
        survey.relate_sources();
        let chosen = survey.chosen_name(options).map(str::to_owned);
        let timelines = survey.sort(site, chosen.as_deref())?;
        Ok((survey, timelines))
    }

    /// The name of the source that the operator wants to keep, if any.
    pub(crate) fn chosen_name<'a>(&'a self, options: &'a Options) -> Option<&'a str> {
        match self.restore_source {
            Some(position) => Some(&self.sources[position].name),
            None => options.timeline.as_deref(),
        }
    }

    /// The server on which the rescue runs.
    pub(crate) fn local(&self) -> &Survivor {
        &self.servers[0]
    }

    /// Whether this server has the only member of its cluster, and that is intact.
    pub(crate) fn is_alone(&self) -> bool {
        self.local().is_intact && self.local().is_only_member
    }

    /// The position of the server that has responded at a peer URL.
    pub(crate) fn server_at(&self, url: &str) -> Option<usize> {
        match self.contacts.get(url)? {
            Contact::Surveyed(position) => Some(*position),
            Contact::Unreachable(_) | Contact::Alive(_) => None,
        }
    }

    pub(crate) fn has_cluster(&self, id: u64) -> bool {
        self.sources.iter().any(|source| source.cluster == Some(id))
    }

    /// The optional timelines, except those that earlier rescues have read on the way to `chosen`.
    /// The plans of these rescues have listed their losses already.
    pub(crate) fn unread_timelines<'a>(
        &self,
        timelines: &'a [FoundTimeline],
        chosen: &'a FoundTimeline,
    ) -> impl Iterator<Item = &'a FoundTimeline> {
        let mut unread: Vec<_> = timelines.iter().collect();
        let mut successors = vec![chosen];
        while let Some(successor) = successors.pop() {
            successors.extend(unread.extract_if(.., |other| self.was_read_for(other, successor)));
        }
        unread.into_iter().filter(|other| other.is_optional && other.rebuilt.is_none())
    }

    /// Whether the rescue that has begun `successor` has fenced the newest entry of `timeline`.
    fn was_read_for(&self, timeline: &FoundTimeline, successor: &FoundTimeline) -> bool {
        let cluster = successor.sources.iter().find_map(|position| self.sources[*position].cluster);
        let fences = self.fences.iter().filter(|(_, fence)| Some(fence.successor) == cluster);
        let tip = self.sources[timeline.newest].tip();
        let mut fenced = fences.filter_map(|(position, _)| *position);
        fenced.any(|at| timeline.sources.contains(&at) && self.sources[at].tip() == tip)
    }

    /// The fences of other rescues than the one with these settings.
    pub(crate) fn earlier_fences(&self, settings: &Settings) -> impl Iterator<Item = &Fence> {
        let fences = self.fences.iter().map(|(_, fence)| fence);
        fences.filter(|fence| fence.successor != settings.random)
    }

    /// Adds the sources in `--from`.
    fn add_given(&mut self, site: &mut impl Site, options: &Options) -> Result<(), WriteError> {
        if options.from.is_empty() {
            return Ok(());
        }
        for (name, files) in given::list(site.command())? {
            let Some(position) = self.add_directory(name.clone(), files)? else {
                if planted!(IgnoresEmptySource) {
                    continue;
                }
                return Err(has_no_data(&name));
            };
            self.sources[position].is_optional = options.closed.contains(&name);
            if options.restore.is_some() {
                self.restore_source = Some(position);
            }
        }
        Ok(())
    }

    /// Adds a point in the server's backup.
    fn add_restore_point(
        &mut self,
        site: &mut impl Site,
        options: &Options,
        at: RecoveryTarget,
    ) -> Result<(), WriteError> {
        let no_backup = "this server has no --backup-to: pass a snapshot or a backup with --from";
        let location = site.backup().ok_or(no_backup)??;
        let mut scratch = site.scratch()?;
        let choice = options.timeline.as_deref();
        let point = download_point(&location, choice, at, &mut scratch, |repository, catalog| {
            let RecoveryTarget::Time(time) = at else { return Ok(()) };
            let mut pauses = 0..UPLOAD_PAUSES;
            repository.await_time(catalog, time, &mut || {
                site.pause();
                pauses.next().is_some()
            })
        })?;
        let name = "the restore point".to_owned();
        let added = self.add_directory(name, Files::of(scratch.disk().clone()))?;
        self.restore_source = Some(added.expect("it has a checkpoint"));
        self.restored_point = Some(point);
        Ok(())
    }

    /// Returns its position. One server may respond at several URLs.
    fn add_server(&mut self, server: Server) -> Result<usize, WriteError> {
        let mut known = self.servers.iter();
        if let Some(position) = known.position(|known| known.server.process == server.process) {
            return Ok(position);
        }
        let (_, files) = server.directories.first().ok_or("a server has no data directory")?;
        let source = self.add_directory(server.name.clone(), files.clone())?;
        let fence = Fence::load(files)?;
        let has_files = !files.list()?.is_empty();
        let directory = directory_id(files)?.map(|id| u128::from_be_bytes(id.0));
        let identity = match Identity::load(files) {
            Err(LogError::Corrupt(_)) => None,
            identity => identity?,
        };
        let (is_sound, is_only_member) = match source {
            Some(source) => self.is_sound(source, server.activity)?,
            None => (false, false),
        };
        let is_intact = is_sound && fence.is_none() && !is_outdated(files)?;
        let first_moved = self.sources.len();
        for (name, files) in server.directories.iter().skip(1) {
            let added = self.add_directory(format!("{}/{name}", server.name), files.clone())?;
            added.into_iter().for_each(|at| self.sources[at].is_optional = true);
            if planted!(IgnoresMovedFiles) && added.is_some() {
                self.sources.pop();
                self.fences.retain(|(at, _)| *at != added);
            }
        }
        let moved = (first_moved..self.sources.len()).collect();
        self.servers.push(Survivor {
            server,
            source,
            moved,
            has_files,
            fence,
            directory,
            identity,
            is_intact,
            is_only_member,
        });
        Ok(self.servers.len() - 1)
    }

    /// Whether the member of a source can vote, and needs no repair that its peers cannot make.
    /// Also returns whether it is the only member.
    fn is_sound(&self, position: usize, activity: Activity) -> Result<(bool, bool), WriteError> {
        let source = &self.sources[position];
        let is_undamaged = source.damage.is_empty() && !source.checkpoints.is_empty();
        Ok(match activity {
            Activity::Quarantined => (false, false),
            _ if source.summary.members.len() == 1 => {
                let rebuilt = Replay::new(&self.sources, &[position]).best()?;
                rebuilt.map_or((false, false), |rebuilt| {
                    let is_sound = is_undamaged && rebuilt.lost_values.is_empty();
                    (is_sound, rebuilt.state_machine.members().len() == 1)
                })
            }
            Activity::Stopped => (is_undamaged, false),
            Activity::Leaderless | Activity::Working => (true, false),
        })
    }

    /// Returns the position of the new source, if the directory has data.
    fn add_directory(
        &mut self,
        mut name: String,
        files: Files,
    ) -> Result<Option<usize>, WriteError> {
        // The operator chooses by name, but two servers may have the same one.
        while self.sources.iter().any(|source| source.name == name) {
            name.push('+');
        }
        let fence = Fence::load(&files)?;
        let source = Source::of_directory(name, files)?;
        let position = source.map(|source| self.add_source(source)).transpose()?;
        self.fences.extend(fence.map(|fence| (position, fence)));
        Ok(position)
    }

    /// Replays what it has by itself, and returns its position.
    fn add_source(&mut self, source: Source) -> Result<usize, WriteError> {
        let position = self.sources.len();
        let committed = source.committed().1;
        self.sources.push(source);
        if let Some(rebuilt) = Replay::new(&self.sources, &[position]).up_to(committed)? {
            self.sources[position].summary = Summary::of(&rebuilt.state_machine);
        }
        self.sources[position].past = committed_past(&self.sources[position])?;
        Ok(position)
    }

    /// Calls the servers at `listed_urls` and all that the sources know, and then those that these
    /// know.
    fn add_peers(
        &mut self,
        site: &mut impl Site,
        listed_urls: &BTreeSet<String>,
        fenced_urls: &BTreeSet<String>,
    ) -> Result<(), WriteError> {
        loop {
            let recorded = self.members().flat_map(|member| &member.peer_urls);
            let urls: BTreeSet<_> = recorded.chain(listed_urls).collect();
            let is_new = |url: &&String| !self.contacts.contains_key(*url);
            let urls: Vec<_> = urls.into_iter().filter(is_new).cloned().collect();
            if urls.is_empty() {
                return Ok(());
            }
            let probes = site.probe(&urls);
            for (url, probe) in urls.into_iter().zip(probes) {
                let is_fenced = fenced_urls.contains(&url);
                let contact = match probe {
                    Err(error) if !is_fenced => Contact::Unreachable(error),
                    _ => self.add_peer(site, &url)?,
                };
                if is_fenced && let Contact::Alive(error) = &contact {
                    return Err(format!("{url} has stopped responding: {error}").into());
                }
                self.contacts.insert(url, contact);
            }
        }
    }

    fn add_peer(&mut self, site: &mut impl Site, url: &str) -> Result<Contact, WriteError> {
        // Each member that has had this address may still have it. Another server learns nothing
        // from their proofs that a hello would not tell it.
        let members = self.members().filter(|member| member.peer_urls.iter().any(|at| at == url));
        let mut ids: BTreeSet<_> = members.map(|member| member.storage.directory).collect();
        if ids.len() != 1 {
            ids.insert(0);
        }
        let mut last_error = String::new();
        for id in ids.into_iter().rev() {
            let client = Client { transport: site.remote(url), proof: proof(id) };
            match client.describe(&self.changed_server) {
                Ok(server) => return self.add_server(server).map(Contact::Surveyed),
                Err(error) => last_error = error,
            }
        }
        if planted!(TakesFailedHandshakeForLoss) {
            return Ok(Contact::Unreachable(last_error));
        }
        Ok(Contact::Alive(last_error))
    }

    /// Adds the timelines in the server's backup location that concern the sources so far.
    fn add_backup(
        &mut self,
        site: &mut impl Site,
        location: Repository,
        options: &Options,
    ) -> Result<(), WriteError> {
        // No other folder may prevent the restore of a timeline that the operator has named.
        let named_id =
            options.restore.and(options.timeline.as_ref()).and_then(|id| id.parse().ok());
        let timelines = location.timelines_for(named_id)?;
        let indexes: Vec<_> = self.sources.iter().map(|source| source.committed().1).collect();
        let mut folders = backups::to_read(&timelines, &self.sources);
        // Only its record would show whether a damaged folder is a successor.
        let damaged = timelines.iter().filter(|folder| folder.damage().is_some());
        for folder in folders.iter().copied().chain(damaged) {
            let is_new = !self.open_folders.contains(&folder.id());
            if is_new && !backups::is_closed(folder, &timelines, &self.sources) {
                self.open_folders.push(folder.id());
            }
        }
        folders.retain(|folder| folder.end().is_some());
        for folder in &folders {
            // Among several, only the folder of a source is obviously the right one.
            let mut of_sources = self.sources.iter().filter_map(Source::timeline);
            let is_obvious = of_sources.any(|timeline| timeline.id == folder.id())
                || timelines.iter().all(|one| one.id() == folder.id() || one.end().is_none());
            let name = if folders.len() == 1 && is_obvious {
                "backup".to_owned()
            } else {
                format!("backup/{}", folder.id())
            };
            let Some(mut backup) = Source::of_backup(name, &location, folder, &indexes)? else {
                continue;
            };
            backup.is_optional = !self.open_folders.contains(&folder.id());
            let last = backup.runs.last().and_then(|run| run.entries.last());
            // Copies of a cluster begin a term with the same empty entry.
            let last =
                last.filter(|last| last.len > 0 && Some(last.index) == backup.last_backed_up());
            if !last.is_some_and(|last| self.sources.iter().any(|source| source.has(last))) {
                backup.download(site.scratch()?)?;
            }
            self.sources.push(backup);
        }
        self.location = Some((location, timelines));
        Ok(())
    }

    fn members(&self) -> impl Iterator<Item = &MemberInfo> {
        self.sources.iter().flat_map(|source| &source.summary.members)
    }

    /// Fills in the ids that damaged directories have lost, and decides which sources are optional.
    fn relate_sources(&mut self) {
        let members = self.members().map(|member| (member.storage.directory, member.id));
        let members: BTreeMap<_, _> = members.collect();
        for source in self.sources.iter_mut().filter(|source| source.backup.is_none()) {
            source.member = source.member.or(members.get(&source.storage()).copied());
        }
        while let Some((position, cluster)) = self.find_lost_cluster() {
            self.sources[position].cluster = Some(cluster);
        }
        // A rescue that has succeeded has read all that it has fenced. But if its cluster has lost
        // its state since, the fenced data is needed again.
        for (position, fence) in &self.fences {
            let is_successor = |source: &Source| source.cluster == Some(fence.successor);
            let has_state = |source: &Source| source.summary.revision > 0;
            if let Some(position) = *position
                && self.sources.iter().filter(|source| is_successor(source)).any(has_state)
                && !fence.has_later_entries()
            {
                let source = &mut self.sources[position];
                let recorded = fence.last_entry.map(|entry| (entry.term, entry.index));
                source.rescued_up_to = recorded.max(source.damage.is_empty().then(|| source.tip()));
                source.is_optional = true;
            }
        }
        // Files that were moved aside count if their cluster still exists.
        let current: Vec<_> = self.sources.iter().filter(|source| !source.is_optional).collect();
        let exists = |source: &Source| current.iter().any(|other| is_same_cluster(source, other));
        let existing: Vec<_> = self.sources.iter().map(exists).collect();
        for (source, exists) in self.sources.iter_mut().zip(existing) {
            source.is_optional &= !exists;
            // Entries after the committed state may be a first write.
            source.is_optional |= source.summary.is_unused && !source.may_have_later_writes();
        }
    }

    /// The position of a source without a cluster id, and the id of a related one.
    fn find_lost_cluster(&self) -> Option<(usize, u64)> {
        let mut unknown = self.sources.iter().enumerate().filter(|(_, one)| one.cluster.is_none());
        unknown.find_map(|(position, source)| {
            let mut known = self.sources.iter().filter(|other| other.cluster.is_some());
            Some((position, known.find(|other| source.is_related(other))?.cluster?))
        })
    }

    /// Sorts the sources into timelines. If one is incomplete, downloads its backup, or else adds
    /// what it has in common with the others.
    fn sort(
        &mut self,
        site: &mut impl Site,
        chosen: Option<&str>,
    ) -> Result<Vec<FoundTimeline>, WriteError> {
        let mut lenders: Vec<_> = (0..self.sources.len()).collect();
        loop {
            let timelines = timelines(&self.sources, chosen)?;
            let incomplete = || timelines.iter().filter(|one| !one.is_complete(&self.sources));
            let mut sources = incomplete().flat_map(|timeline| timeline.sources.iter().copied());
            if let Some(backup) = sources.find(|at| self.sources[*at].needs_download()) {
                drop(timelines);
                self.sources[backup].download(site.scratch()?).map_err(unreadable_backup)?;
                continue;
            }
            let mut parts = Vec::new();
            for timeline in incomplete().filter(|one| one.rebuilt.is_some() || !one.is_optional) {
                let others = lenders.iter().filter(|at| !timeline.sources.contains(at));
                parts.extend(
                    others.filter_map(|at| timeline.common_past(&self.sources, &self.sources[*at])),
                );
            }
            if parts.is_empty() {
                return Ok(timelines);
            }
            drop(timelines);
            lenders.clear();
            parts.into_iter().try_for_each(|part| self.add_source(part).map(drop))?;
        }
    }
}

fn unreadable_backup(error: WriteError) -> WriteError {
    format!(
        "the backup may have newer writes, but cannot be read: {error}. To continue without it, \
         add --ignore-backup"
    )
    .into()
}
