//! Finds the process that opened a connection, in the kernel's socket table.
//!
//! All members connect from 127.0.0.1, and each peer has one address. So a proxy looks up the other end of a connection
//! in `/proc/net/tcp`, and its process in `/proc/PID/fd`. This works for any program and protocol.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result};

/// The process among `candidates` that owns the other end of a connection that `local` accepted from `peer`. `None` if
/// it no longer exists.
pub(super) fn of_connection(
    local: SocketAddr,
    peer: SocketAddr,
    candidates: impl Iterator<Item = u32>,
) -> Result<Option<u32>> {
    let table = fs::read_to_string("/proc/net/tcp").context("the kernel's table of sockets")?;
    let Some(inode) = inode(&table, peer.port(), local.port()) else {
        return Ok(None);
    };
    let link = format!("socket:[{inode}]");
    Ok(candidates.into_iter().find(|pid| holds(*pid, &link)))
}

/// The inode of the socket that connects two local ports. Columns of the table: number, local address, remote address,
/// state, queues, timer, retransmits, user, timeout, inode.
fn inode(table: &str, from: u16, to: u16) -> Option<&str> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let is_it = fields.next()?.ends_with(&from) && fields.next()?.ends_with(&to);
        is_it.then(|| fields.nth(6))?
    })
}

fn holds(pid: u32, link: &str) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    entries
        .flatten()
        .any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target.to_str() == Some(link)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_process_at_the_other_end_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, peer) = listener.accept().unwrap();
        let local = server.local_addr().unwrap();
        let own = std::process::id();
        let found = |candidates: &[u32]| {
            super::of_connection(local, peer, candidates.iter().copied()).unwrap()
        };
        assert_eq!(found(&[1, own]), Some(own));
        assert_eq!(found(&[]), None);
        drop(client);
    }
}
