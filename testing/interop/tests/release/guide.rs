//! Runs the commands of the guide on clean systems, in the order of a cluster's life.
//!
//! The word before `$` names the system on which a command is typed: m1 to m4, or all for the first
//! three. Without a word, it is a single server.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};

use quorate_interop::Installation;
use quorate_programs::workspace::root;
use quorate_testkit::golden::pages::{PageRunner, console_blocks};

/// The pages, which of their commands run, and what happens before each without the user.
const PAGES: [(&str, Part, &str); 13] = [
    ("migrate", Part::All, ETCD),
    ("backup", Part::SingleServer, ""),
    ("restore", Part::SingleServer, ""),
    ("static-cluster", Part::All, ""),
    ("users", Part::All, CLIENT_IS_NO_MEMBER),
    ("monitoring", Part::All, ""),
    ("tls", Part::All, ""),
    ("backup", Part::Cluster, NO_CLIENT_CERTIFICATES),
    ("restore", Part::Cluster, ""),
    ("tuning", Part::All, ""),
    ("upgrade", Part::All, NEXT),
    ("members", Part::All, ""),
    ("troubleshooting", Part::All, LOST),
];

/// Selects commands by their prompt, for a page whose parts run at different times.
#[derive(Clone, Copy)]
enum Part {
    All,
    SingleServer,
    Cluster,
}

impl Part {
    /// `names` is the word before the command's `$`.
    fn includes(self, names: &str) -> bool {
        match self {
            Self::All => true,
            Self::SingleServer => names.is_empty(),
            Self::Cluster => !names.is_empty(),
        }
    }
}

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

const NO_CLIENT_CERTIFICATES: &str = "\
all$ sed -i -E '/^ETCD_(TRUSTED_CA_FILE|CLIENT_CERT_AUTH)/d' /etc/default/quorate
all$ systemctl restart quorate";

/// There is a new version of the package.
const NEXT: &str = "\
all$ rm quorate_*.deb
all$ ln -s /next/*.deb .";

/// A majority of the members ends, and the third notices that it has no quorum.
const LOST: &str = "\
m2$ systemctl stop quorate
m4$ systemctl stop quorate
m1$ sleep 5";

/// Returns the number of commands, and how many outputs differ from the documented ones.
pub(crate) fn run(installation: &Installation) -> Result<(usize, usize)> {
    let joined = run_pages(installation, 3, &[("cluster", Part::All, "")])?;
    // The commands without a system's name are for Helm, and `pods::` runs them.
    let many = run_pages(installation, 3, &[("many-clusters", Part::Cluster, "")])?;
    let others = run_pages(installation, 5, &PAGES)?;
    Ok((joined.0 + many.0 + others.0, joined.1 + many.1 + others.1))
}

/// Like [`run`], for some pages on `count` new systems.
fn run_pages(
    installation: &Installation,
    count: u8,
    pages: &[(&str, Part, &str)],
) -> Result<(usize, usize)> {
    let systems = quorate_interop::cluster(installation, count)?;
    let (mut commands, mut differences) = (0, 0);
    for &(page, part, before) in pages {
        let page = format!("docs/guide/{page}.md");
        let text = fs::read_to_string(root().join(&page)).context(page.clone())?;
        let (mut runner, began) = (PageRunner::new(&page), Instant::now());
        let mut blocks = console_blocks(&page, &text)?;
        blocks.insert(0, before.to_owned());
        let page_scripts = blocks.iter().flat_map(|block| scripts(block));
        for (names, script) in page_scripts.filter(|(names, _)| part.includes(names)) {
            let named = systems.iter().filter(|system| match names {
                "all" => ["m1", "m2", "m3"].contains(&&*system.name),
                "" => system.name == "m5",
                name => system.name == name,
            });
            for system in named {
                system.with_shell("/root", |shell| runner.run(&script, shell))?;
            }
        }
        println!("{page} took {:.1?}", began.elapsed());
        commands += runner.commands;
        differences += runner.differences;
    }
    Ok((commands, differences))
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
