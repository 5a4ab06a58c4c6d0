//! Plans as golden texts, without processes. `UPDATE=1` writes them to `testdata`.
//!
//! In this file, all data comes from the sample backup, which has written the key `k` up to
//! revision 30.

mod options;
mod states;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;

use quorate_backup::{BackupError, KeyFile, RecoveryTarget, Repository};
use quorate_backup_io::Location;
use quorate_log::{Config, DiskError, Identity, Journal, LogError, MemoryDisk};
use quorate_member::Fence;
use quorate_store::UnixMs;
use tempfile::TempDir;

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];
const SAMPLE_TIMELINE: &str = "d9416d88857162bb";

/// A server without a running member.
#[derive(Clone)]
struct MemoryServer {
    name: &'static str,
    disk: MemoryDisk,
}

/// The servers that are up, and their backup location.
struct MemorySite {
    servers: BTreeMap<String, MemoryServer>,
    /// The peer URL of the server on which the command runs.
    local: String,
    backup: TempDir,
    /// A peer URL that accepts connections, but does not respond.
    frozen_url: Option<&'static str>,
    /// The sources in `--from`, with their names.
    given: Vec<(String, MemoryDisk)>,
}

fn url(name: &str) -> String {
    format!("https://{name}:2380")
}

fn log_config() -> Config {
    Config::fixed(1 << 16)
}

impl Host for MemoryServer {
    type Disk = MemoryDisk;

    fn introduce(&self) -> (String, u64, Activity) {
        (self.name.to_owned(), self.name.as_bytes()[0].into(), Activity::Stopped)
    }

    fn moved_directories(&self) -> Vec<String> {
        Vec::new()
    }

    fn open(&self, _: &str) -> Result<MemoryDisk, DiskError> {
        Ok(self.disk.clone())
    }

    fn fence(&self, fence: &Fence, expected: Option<&Fence>) -> Result<bool, WriteError> {
        Ok(fence.replace(&self.disk, expected)?)
    }
}

impl Site for MemorySite {
    type Disk = MemoryDisk;
    type Scratch = MemoryDisk;

    fn local(&mut self) -> Transport {
        self.remote(&self.local.clone())
    }

    fn remote(&mut self, url: &str) -> Transport {
        if self.frozen_url == Some(url) {
            return Rc::new(|_| Err("timed out".to_owned()));
        }
        let server = self.servers[url].clone();
        Rc::new(move |request| Ok(respond(&server, request.into(), true).into()))
    }

    fn probe(&mut self, urls: &[String]) -> Vec<Result<(), String>> {
        let mut results = Vec::new();
        for url in urls {
            let is_up = self.servers.contains_key(url) || self.frozen_url == Some(url);
            results.push(if is_up { Ok(()) } else { Err("connection refused".to_owned()) });
        }
        results
    }

    fn backup(&mut self) -> Option<Result<Repository, BackupError>> {
        let key_file = Some(KeyFile::new(self.backup.path().join("key")));
        Some(Location { url: self.backup.path().display().to_string(), key_file }.open())
    }

    fn command(&mut self) -> Transport {
        let given = Given(self.given.clone());
        Rc::new(move |request| Ok(respond(&given, request.into(), true).into()))
    }

    fn scratch(&mut self) -> Result<Journal<MemoryDisk>, LogError> {
        let disk = MemoryDisk::default();
        let identity = Identity::create(&disk, log_config(), [1; 16], 0, 0)?;
        Ok(Journal::open(disk, identity.directory, log_config(), None)?.0)
    }

    fn report(&mut self, _: crate::Step) {}

    fn commit(&mut self) -> Result<(), WriteError> {
        Ok(())
    }

    fn pause(&mut self) {}

    fn install(
        &mut self,
        fence: &Fence,
        member: u64,
        write: &mut dyn FnMut(NewMember<MemoryDisk>) -> Result<NewCluster, WriteError>,
    ) -> Result<NewCluster, WriteError> {
        let disk = MemoryDisk::default();
        self.servers.get_mut(&self.local).unwrap().disk = disk.clone();
        let directory = u128::from(member).to_be_bytes();
        let cluster = ClusterId::Given(fence.successor);
        write(NewMember { disk, journal: log_config(), directory, cluster, id: member })
    }
}

impl MemorySite {
    /// One empty server, and a copy of the sample backup.
    fn new(name: &'static str) -> Self {
        let backup = TempDir::new().unwrap();
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../backup-io/testdata/format-4/.");
        let copied = Command::new("cp").arg("-R").arg(sample).arg(backup.path()).status();
        assert!(copied.unwrap().success());
        let server = MemoryServer { name, disk: MemoryDisk::default() };
        Self {
            servers: BTreeMap::from([(url(name), server)]),
            local: url(name),
            backup,
            frozen_url: None,
            given: Vec::new(),
        }
    }

    /// As [`Self::new`], but the server has all data of the sample backup.
    fn with_sample_data(name: &'static str) -> Self {
        let mut site = Self::new(name);
        let location = site.backup().unwrap().unwrap();
        let scratch = site.scratch().unwrap();
        site.servers.insert(url(name), MemoryServer { name, disk: scratch.disk().clone() });
        download(&location, location.timelines().unwrap().open()[0], scratch).unwrap();
        site
    }

    /// Runs a command whose new cluster would have the ID `random`.
    fn run(&mut self, options: &Options, random: u64) -> (Outcome, String) {
        let settings = self.settings(random);
        let outcome = rescue(self, &settings, options).unwrap();
        let text = outcome.text(&settings, options);
        (outcome, text)
    }

    fn settings(&self, random: u64) -> Settings {
        Settings {
            backup_to: "/backup".to_owned(),
            data_dir: "/var/lib/quorate".to_owned(),
            peer_urls: vec![self.local.clone()],
            other_urls: NAMES.map(url).into_iter().filter(|url| *url != self.local).collect(),
            cluster_size: Some(3),
            free_bytes: 1 << 30,
            random,
            now: UnixMs(1_800_000_000_000 + random * 1_000),
            ..Settings::default()
        }
    }

    /// Carries out the plan for these options. Returns the plan and the result.
    fn follow_plan(&mut self, options: &Options, random: u64) -> String {
        let (outcome, plan) = self.run(options, random);
        let (outcome, result) = self.run(&outcome.next_options(options), random);
        assert!(outcome.cluster.is_some(), "{result}");
        format!("{plan}\n\n---\n{}", result.replace(&outcome.plan.to_string(), ""))
    }
}

fn restore_to(revision: u64) -> Options {
    Options { restore: Some(RecoveryTarget::Revision(revision)), ..Options::default() }
}

#[track_caller]
fn assert_golden(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name);
    let text = format!("{text}\n");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &text).unwrap();
    }
    assert!(fs::read_to_string(&path).unwrap() == text, "{name} is now:\n{text}");
}

#[test]
fn a_restore_lists_what_it_loses_and_whom_it_cannot_reach() {
    assert_golden("restore.txt", &MemorySite::new("a").follow_plan(&restore_to(20), 0xa));
}

/// RESCUE-9
#[test]
fn lost_uploads_are_given_up_only_by_name() {
    let mut site = MemorySite::new("a");
    let paths = fs::read_dir(site.backup.path()).unwrap().map(|entry| entry.unwrap().path());
    let folder = paths.filter(|path| path.is_dir()).last().unwrap();
    let chunks = fs::read_dir(folder.join("log")).unwrap().map(|entry| entry.unwrap().path());
    fs::remove_file(chunks.max().unwrap()).unwrap();
    let (outcome, refusal) = site.run(&Options::default(), 0xa);
    let Some(Refusal::LostUploads { kept, .. }) = outcome.plan.refusal else { panic!("{refusal}") };
    let plan = site.follow_plan(&Options { timeline: Some(kept), ..Options::default() }, 0xa);
    assert_golden("lost-uploads.txt", &format!("{refusal}\n\n---\n{plan}"));
}

/// RESCUE-2, RESCUE-7
#[test]
fn two_clusters_that_were_restored_apart_need_a_choice() {
    let mut site = MemorySite::new("a");
    site.follow_plan(&restore_to(20), 0xa);
    let mut other = MemorySite::new("b");
    other.follow_plan(&restore_to(25), 0xb);
    site.servers.append(&mut other.servers);
    let (_, refusal) = site.run(&Options::default(), 0xc);
    let keep = Options { timeline: Some("a".to_owned()), ..Options::default() };
    let plan = site.follow_plan(&keep, 0xc);
    assert_golden("fork.txt", &format!("{refusal}\n\n---\n{plan}"));
}

/// A repeated command must not discard later writes (RESCUE-10).
#[test]
fn a_confirmation_does_not_replace_the_cluster_that_it_has_created() {
    let rescue = Options { timeline: Some("backup".to_owned()), ..Options::default() };
    let rescue = Options { accepts_split_brain: true, ..rescue };
    for options in [restore_to(20), rescue] {
        let mut site = MemorySite::new("a");
        let confirmation = site.run(&options, 0xa).0.next_options(&options);
        assert!(site.run(&confirmation, 0xa).0.cluster.is_some());
        let (outcome, text) = site.run(&confirmation, 0xb);
        assert!(matches!(outcome.plan.refusal, Some(Refusal::OutdatedPlan(_))), "{text}");
        assert!(outcome.fenced.is_empty(), "{text}");
    }
}

/// An unfinished attempt must not block the next one (RESCUE-10).
#[test]
fn an_interrupted_confirmation_can_be_repeated() {
    let mut site = MemorySite::new("a");
    site.follow_plan(&restore_to(25), 0xa);
    let confirmation = site.run(&restore_to(20), 0xb).0.next_options(&restore_to(20));
    let old_server = site.servers[&url("a")].clone();
    assert!(site.run(&confirmation, 0xb).0.cluster.is_some());
    // The server is fenced and the new timeline is announced, but the new files are not in place.
    site.servers.insert(url("a"), old_server.clone());
    let fence = Fence::load(&old_server.disk).unwrap().unwrap().to_string();
    assert!(fence.contains("a restore and was interrupted, repeat its command on a"), "{fence}");
    let (_, plan) = site.run(&Options::default(), 0xc);
    assert!(plan.contains("if a restore was interrupted, repeat its command on a"), "{plan}");
    let (outcome, text) = site.run(&confirmation, 0xc);
    assert!(outcome.cluster.is_some(), "{text}");
}

/// Its folder may have the newest data (RESCUE-9).
#[test]
fn a_damaged_record_is_given_up_only_by_name() {
    for folder in [SAMPLE_TIMELINE, "f000000000000001"] {
        let mut site = MemorySite::with_sample_data("a");
        let path = site.backup.path().join(folder);
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("record"), "junk").unwrap();
        let options = Options { accepts_split_brain: true, ..Options::default() };
        let (outcome, text) = site.run(&options, 0xa);
        let Some(Refusal::LostUploads { kept, .. }) = outcome.plan.refusal else {
            panic!("{text}")
        };
        assert!(text.contains(&format!("{folder}/record")), "{text}");
        let plan = site.follow_plan(&Options { timeline: Some(kept), ..options }, 0xa);
        assert!(plan.starts_with("The loss cannot be fully known"), "{plan}");
    }
}

/// FENCING-1
#[test]
fn a_clock_that_is_behind_needs_a_backup_location_or_a_bump() {
    let mut site = MemorySite::new("a");
    let settings = Settings { now: UnixMs(0), ..site.settings(0xa) };
    let mut refusal = |options| rescue(&mut site, &settings, &options).unwrap().plan.refusal;
    assert_eq!(refusal(restore_to(20)), None);
    let unrecorded = Options { ignores_backup: true, ..restore_to(20) };
    assert!(matches!(refusal(unrecorded.clone()), Some(Refusal::ClockIsBehind(_))));
    assert_eq!(refusal(Options { bump_revision: Some(100), ..unrecorded }), None);
}

/// The location may belong to another cluster (FOLDER-7).
#[test]
fn a_restore_refuses_another_backup_location_than_the_servers() {
    let mut site = MemorySite::new("a");
    let settings = site.settings(0xa);
    for (url, is_accepted) in [("", false), ("/other", false), ("/backup/", true)] {
        let options = Options { backup_to: Some(url.to_owned()), ..restore_to(20) };
        assert_eq!(rescue(&mut site, &settings, &options).is_ok(), is_accepted, "{url}");
    }
}

#[test]
fn a_time_after_the_end_of_the_backup_is_refused_with_its_last_revision() {
    /// When the sample has written revision 30.
    const LAST_WRITE_MS: u64 = 1_799_125_565_446;
    let mut site = MemorySite::with_sample_data("a");
    let folder = site.backup.path().join(SAMPLE_TIMELINE);
    let chunks = fs::read_dir(folder.join("log")).unwrap().map(|entry| entry.unwrap().path());
    fs::remove_file(chunks.max().unwrap()).unwrap();
    fs::remove_file(folder.join("record")).unwrap();
    let restore = Some(RecoveryTarget::Time(UnixMs(LAST_WRITE_MS)));
    let options = Options { restore, ..Options::default() };
    let settings = site.settings(0xa);
    let error = rescue(&mut site, &settings, &options).err().unwrap().to_string();
    assert!(error.contains("ends before that time") && error.ends_with("use --at=29"), "{error}");
    site.follow_plan(&restore_to(29), 0xa);
}

#[test]
fn a_restore_that_cannot_read_a_member_does_not_advise_a_rescue() {
    let mut site = MemorySite::new("a");
    site.frozen_url = Some("http://localhost:2380");
    let (outcome, text) = site.run(&restore_to(20), 0xa);
    assert!(matches!(outcome.plan.refusal, Some(Refusal::Alive { .. })), "{text}");
    assert!(!text.contains("quorate rescue"), "{text}");
}
