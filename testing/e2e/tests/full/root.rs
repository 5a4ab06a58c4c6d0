//! Tests that need root on Linux, for mounts and network namespaces.

mod file_systems;
mod full_disk;
mod lifetime;
mod memory;
mod srv;
mod sweep;
mod system_calls;

use std::fs;
use std::process::Command;

use anyhow::Result;
use quorate_testkit::chaos::Target::{Follower, Leader};
use quorate_testkit::chaos::{Fault, NetworkKind, Setup, survive};
use quorate_testkit::os::{Mount, needs_root, use_own_mounts};
use quorate_testkit::{Member, cluster, run};

#[test]
fn three_members_keep_their_promises_when_packets_are_dropped() -> Result<()> {
    let setup = Setup { network: NetworkKind::Namespaces, ..Setup::new(3) };
    let faults = [Fault::CutOff(Leader), Fault::LosesSent(Leader), Fault::LosesReceived(Follower)];
    survive(setup, &faults)?;
    // In the same test, because two such networks could draw the same addresses.
    crate::cluster::random_faults(NetworkKind::Namespaces)
}

#[test]
fn a_read_only_data_directory_is_refused() -> Result<()> {
    use_own_mounts();
    let ([new], [mut used]) = (Member::group(), cluster(&[]));
    used.put("key", "value");
    used.kill();
    for member in [new, used] {
        let data = member.data_dir();
        fs::create_dir_all(&data)?;
        let _mount = Mount::new(&data, &["--bind", "-o", "ro", &data.to_string_lossy()])?;
        run(&mut member.command(&[])).assert_refusal("Read-only file system");
    }
    Ok(())
}

#[test]
fn a_data_directory_on_a_full_disk_is_refused() -> Result<()> {
    use_own_mounts();
    let [member] = Member::group();
    let _disk = Mount::tmpfs(&member.data_dir(), 1)?;
    run(&mut member.command(&[])).assert_refusal("not enough disk space for a new data directory");
    Ok(())
}

#[test]
fn mount_over_the_data_directory_is_not_logged_as_a_move() {
    needs_root();
    let [mut member] = Member::group();
    let server = member.command(&[]);
    // After a line of input, mount over the directory, and stop the server.
    let script = r#"exec 3<&0; (read _ <&3 && mount -t tmpfs none "$0"; kill $$) & exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(member.data_dir());
    member.spawn(command.arg(server.get_program()).args(server.get_args()));
    member.wait_ready();
    member.process().write("\n");
    let log = member.process().wait().success();
    assert!(log.contains("was mounted over it"), "{log}");
    assert!(!log.contains("moved_to"), "{log}");
}
