//! Ports that are more open than the operator intends.

use std::fs;

use quorate_programs::workspace::root;
use quorate_testkit::{Member, run, wait_until};

use crate::join::{SECRET, form, servers, wait_complete};

/// A server with the defaults of an image, whose client port is on the network.
fn in_image(recipe: &str) -> Member {
    const NAME: &str = "QUORATE_DEFAULT_ALLOW_UNAUTHENTICATED";
    let [mut member] = Member::group();
    let text = fs::read_to_string(root().join("packaging").join(recipe)).expect("the recipe");
    let mut variables = text.split_whitespace().filter_map(|word| word.split_once('='));
    if let Some((_, value)) = variables.find(|(name, _)| *name == NAME) {
        member.variables.insert(NAME, value.to_owned());
    }
    member.flags = vec![format!("--listen-client-urls=http://0.0.0.0:{}", member.client.number)];
    member
}

#[test]
fn the_standalone_image_is_open_only_on_request_or_on_a_volume_with_data() {
    let mut member = in_image("Containerfile");
    for _ in 0..2 {
        let error = run(&mut member.command(&[&member.flags[0]])).failure();
        assert!(error.contains("ETCD_ROOT_PASSWORD_FILE"), "{error}");
    }
    member.variables.insert("ETCD_ALLOW_UNAUTHENTICATED", "true".to_owned());
    member.restart();
    member.wait_ready();
    member.put("key", "value");

    member.variables.remove("ETCD_ALLOW_UNAUTHENTICATED");
    member.restart();
    member.wait_ready();
    assert_eq!(member.get("key").as_deref(), Some("value"));
    member.process().wait_for_log("authentication is disabled");
}

#[test]
fn the_image_for_kubeadm_needs_no_password() {
    let mut member = in_image("Containerfile.etcd");
    member.restart();
    member.wait_ready();
}

fn open_peer_port(server: &mut Member) {
    server.flags.push(format!("--listen-peer-urls=http://0.0.0.0:{}", server.peer.number));
}

#[test]
fn a_join_secret_with_an_open_peer_port_forms_no_cluster() {
    let [mut server] = servers(&["--cluster-size=1"]);
    open_peer_port(&mut server);
    server.restart();
    let error = server.process().wait().failure();
    assert!(error.contains("Change the peer URLs to https"), "{error}");
    assert!(!server.data_dir().join("identity").exists());
}

/// EXPOSURE-1
#[test]
fn an_existing_cluster_with_an_open_peer_port_starts_and_heals_and_doctor_fails() {
    let mut servers: [Member; 3] = form(&[]);
    servers[1..].iter_mut().for_each(open_peer_port);
    servers[1].restart();
    servers[1].wait_ready();
    servers[2].kill();
    fs::remove_dir_all(servers[2].data_dir()).unwrap();
    servers[2].restart();
    wait_complete(&mut servers);
    let findings = servers[0].ctl(&["doctor", "--skip=backups"]).failure();
    assert!(findings.contains("the peer port is open"), "{findings}");
}

#[test]
fn doctor_fails_while_a_changed_join_secret_is_not_in_use() {
    let [mut server] = servers(&["--cluster-size=1"]);
    server.restart();
    server.wait_ready();
    let doctor = || server.ctl(&["doctor"]);
    fs::write(server.path("secret"), "too short").unwrap();
    wait_until("the finding", || doctor().text.contains("still uses earlier TLS files"));
    doctor().failure();
    fs::write(server.path("secret"), SECRET).unwrap();
    wait_until("its end", || doctor().code == Some(0));
}
