//! The image that replaces etcd's, with the real kubeadm and kubelet.
//!
//! The commands are those of the guide. All other steps and the checks are functions in
//! `testdata/pods/kubeadm/bin/step`.

use std::fs;
use std::time::Instant;

use quorate_programs::needs::{ETCD, KUBELET, KUBERNETES, LSOF, OPENSSL, needs};
use quorate_programs::workspace::root;
use quorate_testkit::golden::Script;
use quorate_testkit::golden::pages::console_blocks;

use super::sandbox::{Sandbox, build_image};

const PAGE: &str = "docs/guide/kubeadm.md";
/// The name that `packaging/image.sh --etcd` gives the image.
const IMAGE: &str = concat!("localhost/quorate/etcd:3.7.0-quorate.", env!("CARGO_PKG_VERSION"));

/// Machines that have loaded the image. If the test fails, they print their logs.
struct Machines {
    sandbox: Sandbox,
    names: &'static [&'static str],
}

impl Machines {
    fn start(names: &'static [&'static str]) -> Self {
        let [server, kubelet, ..] = needs([KUBERNETES, KUBELET, ETCD, LSOF, OPENSSL]);
        let scripts = root().join("testdata/pods/kubeadm/bin");
        let (_dir, image) = if let Some(archive) = std::env::var_os("QUORATE_ETCD_IMAGE_ARCHIVE") {
            (None, root().join(archive))
        } else {
            let (dir, image) = build_image(&["--etcd"]);
            (Some(dir), image)
        };
        let sandbox = Sandbox::start_with_image(
            "kubeadm/machines.sh",
            &image,
            &[&scripts, &server, &kubelet],
            &[("NODES", &names.len().to_string())],
        );
        let machines = Self { sandbox, names };
        for name in names {
            machines.follow(name, "Load the image");
        }
        machines
    }

    /// Runs a line of bash on a machine. It must succeed.
    #[track_caller]
    fn run(&self, name: &str, line: &str) {
        let (start, quoted) = (Instant::now(), line.replace('\'', r"'\''"));
        self.sandbox.run(&format!("on {name} bash -ec '{quoted}'"));
        println!("{name}$ {line} ({:.0?})", start.elapsed());
    }

    #[track_caller]
    fn run_on_all(&self, line: &str) {
        for name in self.names {
            self.run(name, line);
        }
    }

    /// Runs the commands in a section of the guide. Some take longer than a `PageRunner` waits.
    #[track_caller]
    fn follow(&self, name: &str, heading: &str) {
        let page = fs::read_to_string(root().join(PAGE)).unwrap();
        let section = page.split("\n## ").find(|text| text.starts_with(heading));
        for block in console_blocks(PAGE, section.expect(heading)).unwrap() {
            for step in Script::parse(&block).unwrap().steps {
                assert!(["", "…"].contains(&step.expected.as_str()), "output is not compared");
                self.run(name, &step.command);
            }
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.names {
                let report = self.sandbox.try_run(&format!("on {name} step report"));
                eprintln!("--- {name} ---\n{}", report.text);
            }
        }
    }
}

#[test]
fn objects_survive_init_joins_upgrade_renewal_and_reset() {
    let machines = Machines::start(&["n1", "n2", "n3"]);
    machines.run("n1", "step configure");
    machines.follow("n1", "Create a cluster");
    machines.run("n1", "step write_object");
    machines.run("n2", "step join");
    machines.run("n3", "step join");
    machines.run_on_all(&format!("step check_image {IMAGE}"));
    machines.run_on_all("step check_voters n1 n2 n3; step check_objects");

    // kubeadm also succeeds if it skips etcd, so check the image.
    machines.run_on_all("step tag_image .1");
    machines.run("n1", "step select_image .1");
    machines.follow("n1", "Upgrade");
    machines.run("n2", "step upgrade_node");
    machines.run("n3", "step upgrade_node");
    machines.run_on_all(&format!("step check_image {IMAGE}.1; step check_objects"));

    machines.run("n1", "step renew_certificates; step check_objects");

    machines.run("n3", "step reset");
    for name in ["n1", "n2"] {
        machines.run(name, "step check_voters n1 n2; step check_objects");
    }
}

#[test]
fn objects_survive_the_swap_from_etcd_and_back() {
    let machines = Machines::start(&["n1"]);
    let check = |image: &str| {
        machines.run("n1", "step check_objects; step check_voters n1");
        machines.run("n1", &format!("step check_image {image}"));
    };
    machines.run("n1", "step init_with_etcd");
    check("localhost/etcd:3.4.23-0");

    machines.run("n1", "step select_image");
    machines.follow("n1", "Switch a running cluster");
    check(IMAGE);

    machines.follow("n1", "Go back to etcd");
    check("localhost/etcd:3.4.23-0");
}
