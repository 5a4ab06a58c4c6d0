//! The image and the compose file, with Docker.

use std::fs;
use std::os::unix::fs::symlink;

use quorate_programs::needs::{COMPOSE, CURL, DOCKER, needs};
use quorate_testkit::{http, wait_for, wait_until};

use super::sandbox::{IMAGE, Sandbox};

const OPEN: &str = "--env=ETCD_ALLOW_UNAUTHENTICATED=true";

/// A Docker engine, which prints its containers and their logs if the test fails.
struct Docker(Sandbox);

impl Docker {
    fn start() -> Self {
        let [docker, compose, _] = needs([DOCKER, COMPOSE, CURL]);
        let programs = ["usr/bin", "usr/sbin"].map(|dir| docker.join(dir));
        let sandbox = Sandbox::start("docker.sh", &[&programs[0], &programs[1]], &[]);
        let plugins = sandbox.dir().join(".docker/cli-plugins");
        fs::create_dir_all(&plugins).unwrap();
        symlink(compose.join("docker-compose"), plugins.join("docker-compose")).unwrap();
        Self(sandbox)
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let report = "docker ps --all; for name in $(docker ps --all --format '{{.Names}}'); do
                echo \"--- $name ---\"; docker logs --tail=40 $name; done";
            eprintln!("{}", self.0.try_run(report).text);
        }
    }
}

#[test]
fn the_guide_to_compose_works() {
    Docker::start().0.check_page("docs/guide/compose.md");
}

#[test]
fn the_image_serves_its_console_without_root_and_publishes_no_port_by_itself() {
    let docker = &Docker::start().0;
    docker.run(&format!("docker run --detach --name=all --publish-all {OPEN} {IMAGE}"));
    assert_eq!(docker.run("docker port all"), "");
    assert_eq!(docker.run("docker top all -o pid,uid | awk 'NR > 1 { print $2 }'"), "1001\n");

    docker.run(&format!("docker run --detach --publish=127.0.0.1:2379:2379 {OPEN} {IMAGE}"));
    wait_until("the server", || http::is_healthy(2379));
    let console = wait_for("the console", || http::get(2379, "/ui/").ok());
    assert_eq!(console.status, 200, "{}", console.body);
}

#[test]
fn the_image_needs_a_password_on_a_new_volume() {
    let error = Docker::start().0.try_run(&format!("docker run {IMAGE}")).failure();
    assert!(error.contains("ETCD_ROOT_PASSWORD_FILE"), "{error}");
}

/// etcd's operator passes these flags, and the directory as a variable.
#[test]
fn the_image_runs_with_the_path_and_the_flags_of_etcd() {
    let docker = &Docker::start().0;
    docker.run(&format!(
        "docker run --detach --name=etcd --env=ETCD_DATA_DIR=/var/lib/etcd {OPEN} {IMAGE} \
         /usr/local/bin/etcd --name=etcd-0 --listen-peer-urls=http://0.0.0.0:2380 \
         --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://etcd-0:2379"
    ));
    docker.retry("docker exec etcd /usr/local/bin/etcdctl put a 1");
}

#[test]
fn a_sandbox_is_removed_at_the_end_of_its_input() {
    let mut docker = Docker::start();
    docker.0.run(&format!("docker run --detach {OPEN} {IMAGE}"));
    let mut find = std::process::Command::new("find");
    find.args(["/sys/fs/cgroup", "-name", &format!("quorate-sandbox-{}", docker.0.pid())]);
    let mut has_groups = || !find.output().unwrap().stdout.is_empty();
    assert!(has_groups());
    docker.0.end();
    // The kernel refuses to remove a control group that has processes.
    assert!(!has_groups());
    assert!(!docker.0.dir().exists());
}
