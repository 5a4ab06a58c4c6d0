//! What operators and faults do to the cluster in each cycle.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_testkit::{Signal, TIMEOUT, program, run, size, try_wait_for};

use super::site::{MAX_VOTERS, REPLICA, Site, VOTERS};

/// Gets the number of the cycle.
type Event = fn(&mut Site, u32) -> Result<()>;

pub(super) const EVENTS: [(&str, Event); 8] = [
    ("replace a member", replace),
    ("pause a member", pause),
    ("resize", resize),
    ("cut off a member", cut_off),
    ("add a replica", add_replica),
    ("rotate the certificate", rotate_certificate),
    ("save a snapshot", save_snapshot),
    ("verify the backup", verify_backup),
];

/// How long a fault lasts: longer than the timeout of a silent connection.
fn outage() -> Duration {
    Duration::from_secs(size(4, 8))
}

/// The member that a fault hits. In turn, each one is hit as the leader and as a follower.
fn victim(site: &Site, cycle: u32) -> Result<usize> {
    let seat = cycle as usize % VOTERS;
    site.make_leader((seat + cycle as usize % 2) % VOTERS)?;
    Ok(seat)
}

/// In turn, `q-0` sends its state, `q-1` does, or the replaced member was the leader.
fn replace(site: &mut Site, cycle: u32) -> Result<()> {
    site.make_leader(cycle as usize % VOTERS)?;
    site.replace(2)
}

fn pause(site: &mut Site, cycle: u32) -> Result<()> {
    let member = site.member(victim(site, cycle)?);
    member.signal(Signal::STOP);
    sleep(outage());
    member.signal(Signal::CONT);
    Ok(())
}

fn cut_off(site: &mut Site, cycle: u32) -> Result<()> {
    let seat = victim(site, cycle + 1)?;
    site.set_cut_off(seat, true)?;
    sleep(outage());
    site.set_cut_off(seat, false)
}

fn resize(site: &mut Site, _: u32) -> Result<()> {
    site.ctl(&["cluster", "resize", "--no-wait", &MAX_VOTERS.to_string()])?;
    (VOTERS..MAX_VOTERS).for_each(|seat| site.member_mut(seat).restart());
    site.await_voters(MAX_VOTERS)?;
    site.ctl(&["cluster", "resize", &VOTERS.to_string()])?;
    (VOTERS..MAX_VOTERS).try_for_each(|seat| site.wipe(seat))
}

/// Every other replica is already gone when it is removed.
fn add_replica(site: &mut Site, cycle: u32) -> Result<()> {
    let replica = site.member_mut(REPLICA);
    replica.name = format!("replica-{cycle}");
    replica.restart();
    site.await_ready(REPLICA)?;
    let id = site.member(REPLICA).header_id("member_id");
    if cycle.is_multiple_of(2) {
        site.member_mut(REPLICA).kill();
    }
    site.ctl(&["member", "remove", &format!("{id:x}")])?;
    site.wipe(REPLICA)
}

/// The authority is new, too, so each side accepts only the new certificate.
fn rotate_certificate(site: &mut Site, _: u32) -> Result<()> {
    site.issue_certificate()?;
    (0..VOTERS).try_for_each(|seat| {
        let mut health = program("quoratectl");
        health.arg("--cacert").arg(site.path("ca.pem"));
        health.arg("--cert").arg(site.path("server.crt"));
        health.arg("--key").arg(site.path("server.key"));
        health.args(["--endpoints", &site.tls_url(seat), "endpoint", "health"]);
        try_wait_for("the new certificate", TIMEOUT, || {
            Ok((run(&mut health).code == Some(0)).then_some(()))
        })
    })
}

fn save_snapshot(site: &mut Site, cycle: u32) -> Result<()> {
    let (member, file) = (site.member(cycle as usize % VOTERS), site.path("all.db"));
    let output = member.ctl(&["snapshot", "save", &file.to_string_lossy()]);
    ensure!(output.code == Some(0), "{}", output.text);
    Ok(fs::remove_file(file)?)
}

/// The leader takes a full copy every minute by itself.
fn verify_backup(site: &mut Site, _: u32) -> Result<()> {
    site.ctl(&["backup", "verify"]).map(drop)
}
