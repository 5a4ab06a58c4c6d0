//! The start of a server, with orders of events that the simulator rarely draws.

use quorate_log::{Config, Identity, MemoryDisk};
use quorate_member::startup::{
    Conflict, Contents, Event, Exit, Intent, Obstacle, PeerReport, Plan, Startup, Step,
    prepare_member,
};
use quorate_member::{Fence, write_genesis};
use quorate_store::MemberInfo;

const CLUSTER: u64 = 7;
const PEER_URL: &str = "http://peer:2380";
const FIRST_READ: Step = Step::ReadBackup { has_timeout: true };

/// Member 1 of two, none of which has started.
fn plan() -> Plan {
    let members = [1, 2].map(|id| MemberInfo { id, ..MemberInfo::default() }).into();
    Plan { cluster_id: CLUSTER, member_id: 1, members, joining: false, has_agreed_names: false }
}

/// The response of a peer that has no intact state.
fn report(has_data: bool) -> Event {
    Event::Asked(vec![PeerReport { url: PEER_URL.to_owned(), has_data, cluster: None }])
}

/// The response of a peer that runs the planned cluster, in which member 1 may have started.
fn report_of_cluster(has_data: bool, has_started: bool) -> Event {
    let mut members = plan().members;
    if has_started {
        members[0].client_urls.push("http://local:2379".to_owned());
    }
    let cluster = Some((CLUSTER, members));
    Event::Asked(vec![PeerReport { url: PEER_URL.to_owned(), has_data, cluster }])
}

fn silence() -> Event {
    Event::Asked(Vec::new())
}

fn form() -> Step {
    Step::Form(plan(), None)
}

fn wait_for_peer(conflict: Option<Conflict>) -> Step {
    Step::Ask(plan(), Some(Obstacle::PeerHasData { url: PEER_URL.to_owned(), conflict }))
}

fn wait_for_backup() -> Step {
    Step::Ask(plan(), Some(Obstacle::BackupHasData))
}

fn disk_with_member() -> MemoryDisk {
    let disk = MemoryDisk::default();
    let identity = Identity::create(&disk, Config::default(), [1; 16], CLUSTER, 1);
    let directory = identity.expect("a working disk").directory;
    write_genesis(disk.clone(), directory, plan().members).expect("a working disk");
    disk
}

/// Locks and reads a directory, and returns the next step.
#[track_caller]
fn inspect(startup: &mut Startup, disk: &MemoryDisk) -> Step {
    assert_eq!(startup.step(Event::Locked { needs_import: false }), Step::Inspect);
    startup.step(Event::Inspected(Contents::read(disk).expect("a working disk")))
}

/// Leads from the lock of an empty directory to the first request to the peers.
#[track_caller]
fn ask_peers(startup: &mut Startup, disk: &MemoryDisk) {
    assert_eq!(inspect(startup, disk), Step::Plan);
    assert_eq!(startup.step(Event::Planned(plan(), None)), Step::Ask(plan(), None));
}

/// A server without `--join` that has asked its peers for the first time.
#[track_caller]
fn empty_server(disk: &MemoryDisk) -> Startup {
    let mut startup = Startup::new(false, false);
    ask_peers(&mut startup, disk);
    startup
}

/// STARTUP-1
#[test]
fn a_peer_that_had_data_blocks_until_it_reports_none() {
    let disk = MemoryDisk::default();
    let mut startup = empty_server(&disk);
    assert_eq!(startup.step(report(true)), wait_for_peer(None));
    assert_eq!(startup.step(silence()), wait_for_peer(None));

    // A command that changes the files does not make the server forget the peer.
    assert_eq!(startup.step(Event::Changed), Step::Lock);
    ask_peers(&mut startup, &disk);
    assert_eq!(startup.step(silence()), wait_for_peer(None));

    assert_eq!(startup.step(report(false)), FIRST_READ);
    assert_eq!(startup.step(Event::ReadBackup(Ok(false))), form());
}

#[test]
fn silent_peers_block_nothing_but_an_unreadable_backup_does() {
    let mut startup = empty_server(&MemoryDisk::default());
    assert_eq!(startup.step(silence()), FIRST_READ);
    let waits = Step::Ask(plan(), Some(Obstacle::BackupUnreadable("denied".into())));
    assert_eq!(startup.step(Event::ReadBackup(Err("denied".into()))), waits);
    assert_eq!(startup.step(silence()), FIRST_READ);
    assert_eq!(startup.step(Event::ReadBackup(Ok(false))), form());
    assert_eq!(startup.step(Event::Done), Step::Run);
}

/// STARTUP-1
#[test]
fn a_backup_that_had_data_blocks_until_it_is_listed_without_any() {
    let mut startup = empty_server(&MemoryDisk::default());
    assert_eq!(startup.step(silence()), FIRST_READ);
    assert_eq!(startup.step(Event::ReadBackup(Ok(true))), wait_for_backup());
    for (has_data, next) in [(Err("denied".into()), wait_for_backup()), (Ok(false), form())] {
        assert_eq!(startup.step(silence()), Step::ReadBackup { has_timeout: false });
        assert_eq!(startup.step(Event::ReadBackup(has_data)), next);
    }
}

#[test]
fn a_member_that_has_never_started_joins_its_cluster_although_the_backup_has_data() {
    let mut startup = empty_server(&MemoryDisk::default());
    assert_eq!(startup.step(silence()), FIRST_READ);
    assert_eq!(startup.step(Event::ReadBackup(Ok(true))), wait_for_backup());
    assert_eq!(startup.step(report_of_cluster(true, false)), form());
}

/// BOOT-2
#[test]
fn a_wiped_member_waits_if_its_cluster_has_data_and_exits_otherwise() {
    let conflict = Conflict::Bootstrapped { id: 1, url: PEER_URL.to_owned() };
    let mut startup = empty_server(&MemoryDisk::default());
    assert_eq!(startup.step(report_of_cluster(true, true)), wait_for_peer(Some(conflict.clone())));
    assert_eq!(startup.step(report_of_cluster(false, true)), FIRST_READ);
    assert_eq!(startup.step(Event::ReadBackup(Ok(false))), Step::Exit(Exit::Conflict(conflict)));
}

/// A server that waits for a peer with data, and then gets the operator's permission.
fn allowed_server(disk: &MemoryDisk) -> Startup {
    let mut startup = empty_server(disk);
    assert_eq!(startup.step(report(true)), wait_for_peer(None));
    assert_eq!(startup.step(Event::MovedAside { may_create: true }), Step::Lock);
    ask_peers(&mut startup, disk);
    startup
}

/// STARTUP-1, STARTUP-2
#[test]
fn the_override_lasts_until_a_member_runs() {
    let disk = MemoryDisk::default();
    let mut startup = allowed_server(&disk);
    assert_eq!(startup.step(report(true)), form());
    assert_eq!(startup.step(Event::Done), Step::Run);
    assert!(startup.may_share_location());

    assert_eq!(startup.step(Event::Changed), Step::Lock);
    assert!(!startup.may_share_location());
    ask_peers(&mut startup, &disk);
    assert_eq!(startup.step(report(true)), wait_for_peer(None));
}

/// STARTUP-2
#[test]
fn the_override_does_not_outlast_its_process() {
    let disk = MemoryDisk::default();
    Intent::NewCluster.save(&disk).unwrap();
    let step = empty_server(&disk).step(silence());
    assert_eq!(step, Step::Ask(plan(), Some(Obstacle::MovedAside)));
}

#[test]
fn a_member_that_joins_despite_the_override_shares_no_backup_location() {
    let mut startup = allowed_server(&MemoryDisk::default());
    startup.step(report_of_cluster(true, false));
    assert_eq!(startup.step(Event::Done), Step::Run);
    assert!(!startup.may_share_location());
}

/// BOOT-2
#[test]
fn the_override_does_not_bring_back_a_member_that_has_started_before() {
    let step = allowed_server(&MemoryDisk::default()).step(report_of_cluster(true, true));
    assert!(matches!(step, Step::Exit(Exit::Conflict(Conflict::Bootstrapped { .. }))), "{step:?}");
}

/// FORCE-1
#[test]
fn force_acts_once_in_a_process_and_in_consecutive_starts() {
    let disk = disk_with_member();
    let start_with_flag = || inspect(&mut Startup::new(false, true), &disk);
    let mut startup = Startup::new(false, true);
    assert_eq!(inspect(&mut startup, &disk), Step::Force);
    // A start that has failed leaves no marker.
    assert_eq!(start_with_flag(), Step::Force);
    assert_eq!(startup.step(Event::Changed), Step::Lock);
    assert_eq!(inspect(&mut startup, &disk), Step::Run);

    prepare_member(&disk, true).unwrap();
    assert_eq!(start_with_flag(), Step::Run);
    prepare_member(&disk, false).unwrap();
    assert_eq!(start_with_flag(), Step::Force);
}

/// FORCE-1
#[test]
fn force_does_not_act_on_a_member_that_appears_after_the_start() {
    let mut startup = Startup::new(false, true);
    ask_peers(&mut startup, &MemoryDisk::default());
    assert_eq!(startup.step(Event::Changed), Step::Lock);
    assert_eq!(inspect(&mut startup, &disk_with_member()), Step::Run);
}

/// FENCE-1
#[test]
fn a_member_that_has_learned_of_a_rescue_stays_stopped_if_its_fence_cannot_be_written() {
    let disk = disk_with_member();
    let fence = Fence { successor: CLUSTER + 1, ..Fence::default() };
    let obstacle = Obstacle::Fence(fence.clone());
    let mut startup = Startup::new(false, false);
    assert_eq!(inspect(&mut startup, &disk), Step::Run);
    assert_eq!(startup.step(Event::Blocked(obstacle.clone())), Step::Lock);
    assert_eq!(inspect(&mut startup, &disk), Step::Fence(fence));
    assert_eq!(startup.step(Event::Done), Step::Wait(obstacle));
}
