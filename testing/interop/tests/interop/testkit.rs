//! Checks the tools of the other tests against independent software.

use std::net::{TcpListener, TcpStream};

use anyhow::Result;
use quorate_programs::needs::{ETCD, LSOF, needs};
use quorate_testkit::chaos::Target::Leader;
use quorate_testkit::chaos::{Fault, Setup, survive};
use quorate_testkit::{cluster, os};

/// The checker must not demand more than etcd delivers.
#[test]
fn etcd_passes_the_checks_of_a_cluster_under_faults() -> Result<()> {
    let [server] = needs([ETCD]);
    survive(Setup { server, ..Setup::new(3) }, &[Fault::Kill(Leader), Fault::CutOff(Leader)])
}

#[test]
fn ps_and_lsof_agree_with_proc() -> Result<()> {
    needs([LSOF]);
    let [member] = cluster(&[]);
    member.signal(quorate_testkit::Signal::STOP);
    let pid = member.pid();
    // The signal takes effect a moment later.
    quorate_testkit::wait_until("equal figures", || {
        os::portable::open_files(pid).ok() == os::open_files(pid).ok()
            && os::portable::resident_kib(pid).unwrap().abs_diff(os::resident_kib(pid).unwrap())
                < 1024
    });

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (from, to) = (client.local_addr()?.port(), client.peer_addr()?.port());
    assert!(os::portable::has_connection(std::process::id(), from, to)?);
    assert!(!os::portable::has_connection(pid, from, to)?);
    Ok(())
}
