//! Runs the commands of the guide on clean systems, in the order of a cluster's life.
//!
//! The word before `$` names the system on which a command is typed: m1 to m4, or all for the three
//! members. Without a word, it is a single server, m5.

use std::time::Instant;

use anyhow::{Context, Result};

use quorate_interop::{Installation, System, cluster};
use quorate_testkit::golden::pages::{PageRunner, console_blocks};

/// A page, which of its commands run, and what happens before them without the user.
pub(crate) type Step = (&'static str, Part, &'static str);

pub(crate) const FIRST_MEMBERS: [&str; 3] = ["m1", "m2", "m3"];
pub(crate) const MEMBERS_AFTER_REPLACEMENT: [&str; 3] = ["m1", "m2", "m4"];

/// The journey of a cluster from `quorate init`: set up, migrate and use.
pub(crate) const JOURNEY_START: [Step; 1] =
    [("cluster", Part::Before("## Replace a machine"), REMOTE_ETCD)];
/// It continues: replace a machine, undo, restore and upgrade. Then come the pages that it links.
const JOURNEY_END: [Step; 5] = [
    ("cluster", Part::From("## Replace a machine"), INSTALL_CHECKS_AND_LOSS),
    ("restore", Part::Cluster, ""),
    ("upgrade", Part::All, NEXT),
    ("users", Part::From("## Grant access to a prefix"), ""),
    ("tls", Part::Cluster, ""),
];

/// The pages for a single server and a static cluster.
const PAGES: [Step; 13] = [
    ("migrate", Part::All, ETCD),
    ("backup", Part::SingleServer, ""),
    ("restore", Part::SingleServer, ""),
    ("static-cluster", Part::Before("## Restore a static cluster"), ""),
    ("users", Part::All, CLIENT_IS_NO_MEMBER),
    ("monitoring", Part::All, ""),
    ("tls", Part::SingleServer, ""),
    ("backup", Part::Cluster, ""),
    ("static-cluster", Part::Between("## Restore a static cluster", "## Add a member"), ""),
    ("tuning", Part::All, ""),
    ("upgrade", Part::All, NEXT),
    ("static-cluster", Part::From("## Add a member"), ""),
    ("troubleshooting", Part::All, LOST),
];

/// Selects commands, for a page whose parts run at different times.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    All,
    SingleServer,
    /// The single server's commands before this heading.
    SingleServerBefore(&'static str),
    Cluster,
    /// The cluster's commands before this heading.
    Before(&'static str),
    /// The cluster's commands between these headings.
    Between(&'static str, &'static str),
    /// All commands after this heading.
    From(&'static str),
}

impl Part {
    /// Returns the sections of a page that may have commands of this part.
    fn sections(self, text: &str) -> Result<&str> {
        let split = |heading: &str| text.split_once(heading).context(format!("no {heading}"));
        Ok(match self {
            Self::All | Self::SingleServer | Self::Cluster => text,
            Self::Before(heading) | Self::SingleServerBefore(heading) => split(heading)?.0,
            Self::Between(start, end) => Self::Before(end).sections(split(start)?.1)?,
            Self::From(heading) => split(heading)?.1,
        })
    }

    /// `names` is the word before the command's `$`.
    fn includes(self, names: &str) -> bool {
        match self {
            Self::All | Self::From(_) => true,
            Self::SingleServer | Self::SingleServerBefore(_) => names.is_empty(),
            Self::Cluster | Self::Before(_) | Self::Between(..) => !names.is_empty(),
        }
    }
}

/// etcd stores a key, and serves other machines.
const REMOTE_ETCD: &str = "\
m5$ printf 'ETCD_%s_CLIENT_URLS=http://10.0.0.5:2379\\n' LISTEN ADVERTISE >> /etc/default/etcd
m5$ systemctl enable --now etcd
…
m5$ etcdctl --endpoints=10.0.0.5:2379 put greeting 'hello from etcd'
OK";

/// `install.sh` keeps secrets private, and names what it does not replace. It refuses a machine
/// with another member's files, or without the shared storage. m3 ends up stopped and empty.
pub(crate) const INSTALL_CHECKS_AND_LOSS: &str = "\
m2$ stat -c '%a %U %n' /etc/default/quorate /etc/quorate/*
600 root /etc/default/quorate
400 quorate /etc/quorate/backup.key
644 quorate /etc/quorate/ca.crt
400 quorate /etc/quorate/join-secret
400 quorate /etc/quorate/member.crt
400 quorate /etc/quorate/member.key
400 quorate /etc/quorate/root-password
m1$ cluster/10.0.0.2/install.sh 2>&1 | grep -o 'this machine is 10.0.0.1'
this machine is 10.0.0.1
m1$ quorate init --hosts 10.0.0.1 --backup-to /mnt/backup/other --dir other
…
m1$ other/10.0.0.1/install.sh 2>&1 | grep -o 'ca.crt differs'
ca.crt differs
m3$ systemctl disable --now quorate
…
m3$ cp -a 10.0.0.3 changed; echo other > changed/backup.key; echo ETCD_BACKUP_TO=/srv/local >> changed/settings
m3$ changed/install.sh 2>&1 | grep -o 'Mount the shared storage'
Mount the shared storage
m3$ cp 10.0.0.3/settings changed; changed/install.sh 2>&1 | grep -o 'warning: [^ ]*'
warning: /etc/quorate/backup.key
m3$ mv /etc/default/quorate settings.old
m3$ 10.0.0.3/install.sh 2>&1 | grep -o 'quorate util move-aside.*' | sh
…
m3$ test ! -e /var/lib/quorate/identity";

/// etcd stores a key.
const ETCD: &str = "\
$ systemctl enable --now etcd
…
$ etcdctl put greeting 'hello from etcd'
OK";

/// CERTIFICATES-2.
const CLIENT_IS_NO_MEMBER: &str = "\
m1$ quorate util certificates cluster eve
…
m1$ curl -s --cacert cluster/ca.crt --cert cluster/eve.crt --key cluster/eve.key https://10.0.0.1:2380 || echo refused
refused";

/// There is a new version of the package.
const NEXT: &str = "\
all$ mkdir previous && mv quorate_*.deb previous
all$ ln -s /next/*.deb .";

/// A majority of the members ends, and the third notices that it has no quorum.
const LOST: &str = "\
m2$ systemctl stop quorate
m4$ systemctl stop quorate
m1$ sleep 5";

/// Follows pages of the guide, and counts the results.
pub(crate) struct Guide {
    /// Returns the page with this path.
    read: fn(&str) -> Result<String>,
    /// Commands so far.
    pub(crate) commands: usize,
    /// Commands whose output was not the documented one.
    pub(crate) differences: usize,
}

impl Guide {
    pub(crate) fn new(read: fn(&str) -> Result<String>) -> Self {
        Self { read, commands: 0, differences: 0 }
    }

    /// Follows the pages about clusters. Each cluster gets new systems.
    pub(crate) fn follow_on_new_systems(&mut self, installation: &Installation) -> Result<()> {
        let systems = cluster(installation, 5)?;
        self.follow(&systems, &FIRST_MEMBERS, &JOURNEY_START)?;
        self.follow(&systems, &MEMBERS_AFTER_REPLACEMENT, &JOURNEY_END)?;
        drop(systems);
        // The commands without a system's name are for Helm, and `pods::` runs them.
        let many_clusters = [("many-clusters", Part::Cluster, "")];
        self.follow(&cluster(installation, 3)?, &FIRST_MEMBERS, &many_clusters)?;
        self.follow(&cluster(installation, 5)?, &FIRST_MEMBERS, &PAGES)
    }

    /// Follows some pages. The prompt `all$` selects the systems in `members`.
    pub(crate) fn follow(
        &mut self,
        systems: &[System],
        members: &[&str],
        steps: &[Step],
    ) -> Result<()> {
        for &(page, part, before) in steps {
            let page = format!("docs/guide/{page}.md");
            let text = (self.read)(&page).context(page.clone())?;
            let mut runner = PageRunner::new(&page);
            let began = Instant::now();
            let mut blocks = console_blocks(&page, part.sections(&text).context(page.clone())?)?;
            blocks.insert(0, before.to_owned());
            let page_scripts = blocks.iter().flat_map(|block| scripts(block));
            for (names, script) in page_scripts.filter(|(names, _)| part.includes(names)) {
                let named = systems.iter().filter(|system| match names {
                    "all" => members.contains(&&*system.name),
                    "" => system.name == "m5",
                    name => system.name == name,
                });
                for system in named {
                    system.with_shell("/root", |shell| runner.run(&script, shell))?;
                }
            }
            println!("{page} took {:.1?}", began.elapsed());
            self.commands += runner.commands;
            self.differences += runner.differences;
        }
        Ok(())
    }
}

/// The commands of a block with their output, and the name before each `$`.
fn scripts(block: &str) -> Vec<(&str, String)> {
    let mut scripts: Vec<(&str, String)> = Vec::new();
    for line in block.lines() {
        let prompt = line.split_once("$ ");
        let is_name = |name: &str| name.chars().all(char::is_alphanumeric);
        if let Some((name, command)) = prompt.filter(|(name, _)| is_name(name)) {
            scripts.push((name, format!("$ {command}\n")));
        } else if let Some((_, script)) = scripts.last_mut() {
            script.push_str(line);
            script.push('\n');
        }
    }
    scripts
}

#[cfg(test)]
mod tests {
    use super::scripts;

    #[test]
    fn the_prompt_prefix_selects_the_system() {
        let block = "m1$ echo $ a\n$ a\nall$ ls\n$ true";
        let expected = [("m1", "$ echo $ a\n"), ("", "$ a\n"), ("all", "$ ls\n"), ("", "$ true\n")];
        let found = scripts(block);
        let found: Vec<_> = found.iter().map(|(name, script)| (*name, &**script)).collect();
        assert_eq!(found, expected);
    }
}
