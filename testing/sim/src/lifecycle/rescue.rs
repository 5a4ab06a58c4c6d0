//! The sockets and files of `daemon::rescue`. `quorate_rescue` decides.
//!
//! A rescue blocks, so it drives the simulation itself: time passes in its pauses and, after a
//! disaster, between its requests. There, members write, hosts crash, and the rescue may be killed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate_backup::{BackupError, Repository};
use quorate_log::{DiskError, Identity, Journal, LogError};
use quorate_member::Fence;
use quorate_member::startup::record_force_flag;
use quorate_rescue::{
    Activity, ClusterId, Given, Mode, NewCluster, NewMember, Options, Outcome, Settings, Transport,
    WriteError, respond,
};

use super::host::{Fate, NEVER, url};
use super::site::Site;
use crate::disk::SimDisk;
use crate::plan::Plan;
use crate::trace::Trace;

/// The wall clock of commands when a run begins: 2027-01-01.
const OPERATOR_CLOCK_START_MS: u64 = 1_798_761_600_000;

/// The site, while a rescue runs on one of its hosts.
struct Rescue {
    site: RefCell<Site>,
    index: usize,
    /// The step at which its process is killed.
    steps_left: RefCell<u64>,
    /// The hosts that have described themselves.
    surveyed: RefCell<BTreeSet<usize>>,
    /// Those of them that had a leader when they last did so.
    working: RefCell<BTreeSet<usize>>,
    options: Options,
    /// The operator has interrupted the command before the rescue could commit.
    is_cancelled: Cell<bool>,
}

#[derive(Clone)]
struct Rescuer(Rc<Rescue>);

/// The host at this index, as it responds to a rescue.
struct Survivor<'a>(&'a Rescue, usize);

impl Site {
    /// Runs `quorate rescue` on a host, whose server need not be up.
    pub(super) fn rescue(
        &mut self,
        index: usize,
        options: &Options,
    ) -> Result<Outcome, WriteError> {
        let settings = self.rescue_settings(index);
        let is_killed = self.promise.is_some() && options.applies && self.rng.one_in(4);
        let steps_left = if is_killed { self.rng.below(400) } else { u64::MAX }.into();
        let site = std::mem::replace(self, Self::new(Plan::draw(0), 0, 0, Trace::Silent)).into();
        let mut rescuer = Rescuer(Rc::new(Rescue {
            site,
            index,
            steps_left,
            surveyed: RefCell::default(),
            working: RefCell::default(),
            options: options.clone(),
            is_cancelled: Cell::new(false),
        }));
        if options.applies && options.mode != Mode::Flag && settings.random.is_multiple_of(2) {
            rescuer.cancel_once(&settings);
        }
        let result = quorate_rescue::rescue(&mut rescuer, &settings, options);
        let Rescue { site, surveyed, .. } =
            Rc::into_inner(rescuer.0).expect("the rescue has ended");
        *self = site.into_inner();
        match &result {
            Ok(outcome) => {
                self.note(format_args!("host {index}: {}", outcome.text(&settings, options)));
                if !self.is_bystander(index) {
                    self.check_rescue(index, outcome, &surveyed.into_inner());
                }
            }
            Err(error) => self.note(format_args!("host {index}: the rescue fails: {error}")),
        }
        result
    }

    /// Performs `--force-new-cluster`. Returns whether the member was alone already. Otherwise the
    /// process has ended.
    pub(super) fn start_with_force(&mut self, index: usize) -> bool {
        let accepts_split_brain = self.hosts[index].force == Some(true);
        let options = Options { applies: true, accepts_split_brain, ..Options::default() };
        match self.rescue(index, &Options { mode: Mode::Flag, ..options }) {
            Ok(outcome) if outcome.cluster.is_some() => {
                record_force_flag(&self.hosts[index].node.disk, true).expect("an intact disk");
            }
            Ok(outcome) if outcome.is_alone => return true,
            outcome => {
                let may_stop = self.hosts[index].fate != Fate::Runs;
                assert!(may_stop, "--force-new-cluster is refused on host {index}: {outcome:?}");
                self.kill(index, NEVER);
            }
        }
        false
    }

    fn rescue_settings(&mut self, index: usize) -> Settings {
        // A command takes no simulated time, but a real one does.
        self.commands += 1;
        let has_join = self.hosts[index].server.is_some();
        let is_listed = |other: &usize| {
            let is_bystander = self.is_bystander(*other);
            let is_static = *other < self.size || is_bystander;
            is_bystander == self.is_bystander(index)
                && if has_join { self.hosts[*other].server.is_some() } else { is_static }
        };
        let others = (0..self.hosts.len()).filter(|other| *other != index).filter(is_listed);
        Settings {
            backup_to: String::new(),
            data_dir: "DIR".to_owned(),
            description: None,
            peer_urls: vec![url(index)],
            other_urls: others.map(url).collect(),
            cluster_size: has_join.then_some(self.founders(index) as u32),
            free_bytes: u64::MAX,
            empty_bytes: 0,
            root_password: None,
            random: self.rng.next().max(1),
            now: quorate_store::UnixMs(
                OPERATOR_CLOCK_START_MS + self.now_ms + self.commands * 1_000,
            ),
        }
    }

    pub(super) fn scratch_journal(&self) -> Result<Journal<SimDisk>, LogError> {
        let disk = SimDisk::new();
        let identity = Identity::create(&disk, self.log_config(), [1; 16], 0, 0)?;
        Ok(Journal::open(disk, identity.directory, self.log_config(), None)?.0)
    }

    pub(super) fn name(&self, index: usize) -> String {
        let server = self.hosts[index].server.as_ref();
        server.map_or(format!("m{index}"), |server| server.name.clone())
    }
}

impl Rescuer {
    /// The operator interrupts the command, and then repeats it.
    fn cancel_once(&mut self, settings: &Settings) {
        let rescue = self.0.clone();
        rescue.is_cancelled.set(true);
        let result = quorate_rescue::rescue(self, settings, &rescue.options);
        let has_cluster = result.is_ok_and(|outcome| outcome.cluster.is_some());
        assert!(!has_cluster, "RESCUE-11: a cancelled rescue has replaced the cluster");
        rescue.is_cancelled.set(false);
        rescue.surveyed.take();
        rescue.working.take();
    }
}

impl Rescue {
    /// Lets some time pass, unless the process was killed.
    fn step(&self, is_pause: bool) -> Result<(), String> {
        // A cancelled attempt takes no time, so it leaves the rest of a seed's run as it is.
        if self.is_cancelled.get() {
            return Ok(());
        }
        let (site, mut steps_left) = (&mut *self.site.borrow_mut(), self.steps_left.borrow_mut());
        *steps_left = steps_left.checked_sub(1).ok_or("it was killed")?;
        let has_faults = site.promise.is_some();
        if is_pause || has_faults && site.rng.one_in(40) {
            if has_faults {
                site.write_somewhere();
                let index = site.rng.below(40 * site.hosts.len() as u64) as usize;
                // A fence must survive that.
                if index != self.index
                    && site.hosts.get(index).is_some_and(|host| host.obstacle.is_some())
                {
                    site.kill(index, site.now_ms);
                }
            }
            site.step();
        }
        Ok(())
    }
}

impl quorate_rescue::Site for Rescuer {
    type Disk = SimDisk;
    type Scratch = SimDisk;

    fn local(&mut self) -> Transport {
        let rescue = self.0.clone();
        Rc::new(move |request| {
            rescue.step(false)?;
            Ok(respond(&Survivor(&rescue, rescue.index), request.into(), true).into())
        })
    }

    fn remote(&mut self, url: &str) -> Transport {
        let (rescue, to) = (self.0.clone(), self.0.site.borrow().route(url));
        Rc::new(move |request| {
            rescue.step(false)?;
            let site = rescue.site.borrow();
            if site.is_cut(rescue.index, to) || !site.hosts[to].is_up() {
                return Err("the handshake has failed".to_owned());
            }
            let has_secret = site.hosts[to].server.is_some();
            drop(site);
            Ok(respond(&Survivor(&rescue, to), request.into(), has_secret).into())
        })
    }

    fn probe(&mut self, urls: &[String]) -> Vec<Result<(), String>> {
        let (site, from) = (self.0.site.borrow(), self.0.index);
        let probe = |to: usize| {
            let is_cut = site.cuts.contains(&(from.min(to), from.max(to)));
            let accepts = site.hosts[to].is_up() && !is_cut && to != from;
            if accepts { Ok(()) } else { Err("connection refused".to_owned()) }
        };
        urls.iter().map(|url| probe(site.route(url))).collect()
    }

    fn backup(&mut self) -> Option<Result<Repository, BackupError>> {
        self.0.site.borrow().promise.as_ref()?.backup.clone().map(Ok)
    }

    fn command(&mut self) -> Transport {
        let given = Given(self.0.site.borrow().given.clone());
        Rc::new(move |request| Ok(respond(&given, request.into(), true).into()))
    }

    fn scratch(&mut self) -> Result<Journal<SimDisk>, LogError> {
        self.0.site.borrow().scratch_journal()
    }

    fn report(&mut self, _: quorate_rescue::Step) {}

    fn commit(&mut self) -> Result<(), WriteError> {
        if self.0.is_cancelled.get() {
            return Err("the command was cancelled".into());
        }
        Ok(())
    }

    fn pause(&mut self) {
        let _ = self.0.step(true);
    }

    fn install(
        &mut self,
        fence: &Fence,
        member: u64,
        write: &mut dyn FnMut(NewMember<SimDisk>) -> Result<NewCluster, WriteError>,
    ) -> Result<NewCluster, WriteError> {
        let (disk, index) = (SimDisk::new(), self.0.index);
        let mut site = self.0.site.borrow_mut();
        let (journal, directory) = (site.log_config(), u128::from(site.rng.next()).to_be_bytes());
        drop(site);
        let cluster = ClusterId::Given(fence.successor);
        let cluster =
            write(NewMember { disk: disk.clone(), journal, directory, cluster, id: member })?;
        self.0.step(false)?;
        let site = &mut *self.0.site.borrow_mut();
        if !fence.holds(&site.hosts[index].node.disk)? {
            return Err("another rescue has taken over".into());
        }
        site.hosts[index].move_aside(disk);
        site.hosts[index].node.is_corrupt = false;
        // The power may fail at once.
        site.kill(index, site.now_ms);
        Ok(cluster)
    }
}

impl quorate_rescue::Host for Survivor<'_> {
    type Disk = SimDisk;

    fn introduce(&self) -> (String, u64, Activity) {
        let Self(rescue, index) = *self;
        rescue.surveyed.borrow_mut().insert(index);
        let site = rescue.site.borrow();
        let activity = match &site.hosts[index].node.member {
            None => Activity::Stopped,
            Some(member) if member.is_quarantined() => Activity::Quarantined,
            Some(member) => {
                let is_voter = member.state_machine.membership().voters().any(|id| id == member.id);
                let has_leader = is_voter && member.status().leader.is_some();
                if has_leader { Activity::Working } else { Activity::Leaderless }
            }
        };
        let mut working = rescue.working.borrow_mut();
        working.remove(&index);
        working.extend((activity == Activity::Working).then_some(index));
        (site.name(index), index as u64, activity)
    }

    fn moved_directories(&self) -> Vec<String> {
        let count = self.0.site.borrow().hosts[self.1].moved.len();
        (0..count).map(|number| number.to_string()).collect()
    }

    fn open(&self, directory: &str) -> Result<SimDisk, DiskError> {
        let host = &self.0.site.borrow().hosts[self.1];
        Ok(directory.parse().map_or(&host.node.disk, |number: usize| &host.moved[number]).clone())
    }

    fn fence(&self, fence: &Fence, expected: Option<&Fence>) -> Result<bool, WriteError> {
        let Self(rescue, index) = *self;
        let site = &mut *rescue.site.borrow_mut();
        assert!(!rescue.is_cancelled.get(), "RESCUE-11: a cancelled rescue stops host {index}");
        let is_related = site.is_bystander(index) == site.is_bystander(rescue.index);
        assert!(is_related, "RESCUE-6: the rescue stops another cluster");
        site.replaced.insert(site.hosts[index].history);
        let is_named = rescue.options.stop.contains(&site.name(index))
            || index == rescue.index && rescue.options.mode != Mode::Rescue;
        assert!(
            is_named || !rescue.working.borrow().contains(&index),
            "RESCUE-6: host {index} has a leader, and the command does not name it"
        );
        let (due_ms, host) = (site.now_ms + site.rng.below(300), &mut site.hosts[self.1]);
        let is_fenced = fence.replace(&host.node.disk, expected)?;
        if is_fenced && host.is_up() && host.force.is_none() {
            host.restarts_ms = Some(due_ms);
        }
        Ok(is_fenced)
    }
}
