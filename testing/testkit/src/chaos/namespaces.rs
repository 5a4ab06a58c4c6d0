//! A network of kernel namespaces: one per member, and one for a router.
//!
//! A routing rule drops the packets from one member to another without notifying either.
//! Connections stay open, and TCP retransmits what was lost, as on a real network. Clients reach
//! members through a forwarder on loopback. Needs root. Dropping it removes everything.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_model::history::Member;
use quorate_programs::needs::{IP, needs};
use tokio::net::TcpListener;

/// The namespaces of the members and the router.
pub struct Namespaces {
    /// Common prefix of all names.
    prefix: String,
    /// The second octet of all addresses, 10.NET.MEMBER.2.
    net: u8,
    members: usize,
}

/// The host's number among the members.
const ROOT: usize = 99;

impl Namespaces {
    /// Creates the namespaces, and a forwarder from each client port on loopback to the same port
    /// on the loopback of its member.
    pub async fn start(client_ports: &[u16]) -> Result<Self> {
        crate::os::needs_root();
        needs([IP]);
        let namespaces = Self {
            prefix: format!("quorate-{}-{}", std::process::id(), fastrand::u16(..)),
            net: fastrand::u8(64..128),
            members: client_ports.len(),
        };
        remove_orphans()?;
        namespaces.make()?;
        for (member, port) in client_ports.iter().enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", *port)).await?;
            tokio::spawn(forward(listener, namespaces.file(member), *port));
        }
        Ok(namespaces)
    }

    fn make(&self) -> Result<()> {
        let (router, net) = (self.router(), self.net);
        ip(&format!("netns add {router}"))?;
        let forwarding = "echo 1 > /proc/sys/net/ipv4/ip_forward";
        let args = ["netns", "exec", &router, "sh", "-c", forwarding];
        quorate_programs::run(Command::new("ip").args(args))?;
        for member in 0..self.members {
            let name = self.name(member);
            ip(&format!(
                "netns add {name}
                link add eth netns {name} type veth peer name m{member} netns {router}
                -n {name} link set lo up
                -n {name} addr add 10.{net}.{member}.2/30 dev eth
                -n {name} link set eth up
                -n {router} addr add 10.{net}.{member}.1/30 dev m{member}
                -n {router} link set m{member} up
                -n {name} route add default via 10.{net}.{member}.1"
            ))?;
        }
        let interface = format!("q{}-{net}", std::process::id());
        ip(&format!(
            "link add {interface} type veth peer name root netns {router}
            addr add 10.{net}.{ROOT}.2/30 dev {interface}
            link set {interface} up
            -n {router} addr add 10.{net}.{ROOT}.1/30 dev root
            -n {router} link set root up
            route add 10.{net}.0.0/16 via 10.{net}.{ROOT}.1"
        ))
    }

    fn router(&self) -> String {
        format!("{}-router", self.prefix)
    }

    fn name(&self, member: Member) -> String {
        format!("{}-{member}", self.prefix)
    }

    fn file(&self, member: Member) -> PathBuf {
        Path::new("/run/netns").join(self.name(member))
    }

    /// The command that runs a program in a member's namespace. Unlike `ip netns exec`, it does not
    /// hide the control groups.
    pub fn wrapper(&self, member: Member) -> Vec<String> {
        let namespace = format!("--net={}", self.file(member).display());
        vec!["nsenter".to_owned(), namespace]
    }

    /// A member's IP address.
    pub fn address(&self, member: Member) -> String {
        format!("10.{}.{member}.2", self.net)
    }

    /// Drops packets from one member to another.
    pub fn shut(&self, from: Member, to: Member) -> Result<()> {
        self.open(from, to);
        ip(&self.rule("add", from, to))
    }

    /// Stops dropping packets from one member to another.
    pub fn open(&self, from: Member, to: Member) {
        // Fails if there is no such rule.
        let _ = ip(&self.rule("del", from, to));
    }

    fn rule(&self, verb: &str, from: Member, to: Member) -> String {
        let (router, address) = (self.router(), self.address(to));
        format!("-n {router} rule {verb} iif m{from} to {address}/32 blackhole pref 100")
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Fails if it was not created. Links are deleted with their namespace.
        for member in 0..self.members {
            let _ = ip(&format!("netns del {}", self.name(member)));
        }
        let _ = ip(&format!("netns del {}", self.router()));
    }
}

/// Removes the namespaces of killed runs. Their names contain the process id.
fn remove_orphans() -> Result<()> {
    let listed = Command::new("ip").args(["netns", "list"]).output()?;
    for line in String::from_utf8_lossy(&listed.stdout).lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        let pid = name.strip_prefix("quorate-").and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            ip(&format!("netns del {name}"))?;
        }
    }
    Ok(())
}

/// Runs `ip` with the arguments of each line.
fn ip(script: &str) -> Result<()> {
    for line in script.lines() {
        let output = Command::new("ip").args(line.split_whitespace()).output();
        let output = output.context("ip, of the package iproute2")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "ip {line}: {error}");
    }
    Ok(())
}

/// Forwards client connections to a member.
async fn forward(listener: TcpListener, namespace: PathBuf, port: u16) {
    while let Ok((mut near, _)) = listener.accept().await {
        let Ok(socket) = crate::os::socket_in(&namespace) else {
            // The namespace was deleted.
            return;
        };
        tokio::spawn(async move {
            if let Ok(mut far) = socket.connect(([127, 0, 0, 1], port).into()).await {
                // After an error on one side, dropping both closes the other.
                let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
            }
        });
    }
}
