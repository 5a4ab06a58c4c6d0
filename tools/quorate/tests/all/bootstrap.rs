//! Members without data get their cluster from a real server, which runs in this process: as the
//! cluster to join, and as the discovery service.

use std::ffi::OsString;
use std::net::SocketAddr;

use quorate::Invocation;
use quorate_daemon::bootstrap::{self, BootError, DiscoveryError};
use quorate_daemon::config::Config;
use quorate_daemon::serve;
use quorate_net::tls::Tls;
use quorate_node::Plan;
use quorate_store::command::{Blob, Operation, Put};
use quorate_store::{MemberChange, Requester, Role};
use quorate_testkit::http;
use tokio::net::UnixStream;
use tokio::task::JoinSet;

use quorate_embedded::{Member, ReservedUrl, SEGMENT_BYTES, block_on, with_node};

struct Running {
    client: SocketAddr,
    peer: SocketAddr,
    _member: Member,
}

impl Running {
    async fn start() -> Self {
        let member = start("--name first").await;
        Self { client: member.client.address, peer: member.peer.address, _member: member }
    }

    async fn put(&self, key: &str, value: &str) {
        let line = format!("PUT /v2/keys{key}?value={value}");
        let response = http::fetch(self.client, &line, "", "").await;
        assert!(response.head.starts_with("HTTP/1.1 201"), "{response}");
    }

    async fn new_token(&self, size: usize) -> String {
        let response = http::fetch(self.client, &format!("GET /new?size={size}"), "", "").await;
        assert!(response.body.starts_with(&format!("http://{}/", self.client)), "{response}");
        response.body
    }

    /// The v2 URL of a key.
    fn directory(&self, key: &str) -> String {
        format!("http://{}/v2/keys{key}", self.client)
    }

    async fn join(&self, key: &str, name: &str, port: u16) -> Result<Plan, DiscoveryError> {
        join(&self.directory(key), name, port).await
    }
}

/// Starts a member that advertises the URLs on which it listens, unless `flags` override them.
async fn start(flags: &str) -> Member {
    let member = Member::start_with(|config| {
        let (client, peer) = (&config.listen_client_urls[0], &config.listen_peer_urls[0]);
        *config = settings(&format!(
            "--data-dir {} --client-threads {} --listen-client-urls {client} \
             --advertise-client-urls {client} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer} {flags}",
            config.member.data_dir.display(),
            config.client_threads,
            client = client.url,
            peer = peer.url,
        ));
    });
    member.await
}

/// Settings of the member `name`, with its own peer URL, that joins by a token or fails.
fn member(token: &str, name: &str, port: u16) -> Config {
    settings(&format!(
        "--name {name} --initial-advertise-peer-urls http://127.0.0.1:{port} --discovery {token} \
         --discovery-fallback=exit"
    ))
}

async fn join(token: &str, name: &str, port: u16) -> Result<Plan, DiscoveryError> {
    match bootstrap::plan(&member(token, name, port), false, &Tls::anonymous()).await {
        Ok(plan) => Ok(plan),
        Err(BootError::Discovery(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

fn settings(line: &str) -> Config {
    let args = line.split_whitespace().map(OsString::from);
    match quorate::parse(args, [], |_| panic!("no file is named")) {
        Ok(Invocation::Serve(mut config, _)) => {
            config.member.max_segment_bytes = SEGMENT_BYTES;
            *config
        }
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn discovery_forms_a_cluster_of_three_without_a_late_fourth_member() {
    block_on(async {
        let store = Running::start().await;
        let token = store.new_token(3).await;
        let mut joining = JoinSet::new();
        for (port, name) in (1_u16..).zip(["a", "b", "c"]) {
            let settings = member(&token, name, port);
            joining
                .spawn(async move { bootstrap::plan(&settings, false, &Tls::anonymous()).await });
        }
        let plans = joining.join_all().await;
        let plans: Vec<_> = plans.into_iter().map(|plan| plan.expect("a plan")).collect();
        let mut planned_ids: Vec<_> = plans.iter().map(|plan| plan.member_id).collect();
        planned_ids.sort_unstable();
        for plan in &plans {
            assert_eq!(plan.members, plans[0].members);
            assert_eq!(plan.cluster_id, plans[0].cluster_id);
            let ids: Vec<_> = plan.members.iter().map(|one| one.id).collect();
            assert_eq!(ids, planned_ids);
        }
        let mut members: Vec<_> = plans[0]
            .members
            .iter()
            .map(|one| format!("{}={}", one.name, one.peer_urls.join(",")))
            .collect();
        members.sort();
        assert_eq!(
            members,
            ["a=http://127.0.0.1:1", "b=http://127.0.0.1:2", "c=http://127.0.0.1:3"]
        );
        let late = join(&token, "d", 4).await;
        assert!(matches!(late, Err(DiscoveryError::Full(_))), "{late:?}");
        let again = join(&token, "b", 2).await;
        assert_eq!(again, Err(DiscoveryError::DuplicateId));
        let resumed = bootstrap::plan(&member(&token, "b", 2), true, &Tls::anonymous()).await;
        // The plans are in the order in which the members finished.
        let resumed = resumed.expect("a plan");
        let local_member = resumed.members.iter().find(|one| one.name == "b");
        assert_eq!(local_member.map(|one| one.id), Some(resumed.member_id));
        assert!(plans.contains(&resumed));
    });
}

#[test]
fn peers_and_clients_can_connect_over_unix_sockets() {
    block_on(async {
        // The peers send these paths in HTTP headers.
        let directory = tempfile::TempDir::with_prefix("josé").expect("a directory");
        let path = |file: &str| directory.path().join(file).display().to_string();
        let (a, b) = (path("a.peer"), path("b.peer"));
        let line = |name: &str| {
            let (data, client, peer) =
                (path(name), path(&format!("{name}.client")), path(&format!("{name}.peer")));
            format!(
                "--name {name} --data-dir {data} --initial-cluster a=unix://{a},b=unix://{b} \
                 --listen-peer-urls unix://{peer} --initial-advertise-peer-urls unix://{peer} \
                 --listen-client-urls unix://{client} --advertise-client-urls unix://{client}"
            )
        };
        let (first, second) = (line("a"), line("b"));
        let _running = tokio::join!(start(&first), start(&second));
        let send_to = async |file: &str, line: &str| {
            let stream = UnixStream::connect(path(file)).await.expect("it listens");
            let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            http::exchange_over(stream, &head).await
        };
        let put = send_to("a.client", "PUT /v2/keys/x?value=1").await;
        assert!(put.starts_with("HTTP/1.1 201"), "{put}");
        let read = send_to("b.client", "GET /v2/keys/x?quorum=true").await;
        assert!(read.contains("\"value\":\"1\""), "{read}");
    });
}

#[test]
fn v3_discovery_forms_a_cluster() {
    block_on(async {
        let store = Running::start().await;
        let endpoint = store.client;
        let member = |token: &str, name: &str, port: u16| {
            settings(&format!(
                "--name {name} --initial-advertise-peer-urls http://127.0.0.1:{port} \
                 --discovery-token {token} --discovery-endpoints 127.0.0.1:1,{endpoint}"
            ))
        };
        // v2 and v3 share their keys, so this is `etcdctl put /_etcd/registry/t/_config/size 2`.
        store.put("/_etcd/registry/t/_config/size", "2").await;
        let tls = Tls::anonymous();
        let (a, b) = (member("t", "a", 1), member("t", "b", 2));
        let both = tokio::join!(bootstrap::plan(&a, false, &tls), bootstrap::plan(&b, false, &tls));
        let (a, again) = (both.0.expect("a plan"), member("t", "b", 2));
        let b = both.1.expect("a plan");
        assert_eq!((&a.members, a.cluster_id), (&b.members, b.cluster_id));
        assert_eq!(a.members.len(), 2);
        let refused = |plan: Result<Plan, BootError>| match plan {
            Err(BootError::Discovery(error)) => error,
            other => panic!("{other:?}"),
        };
        let late = refused(bootstrap::plan(&member("t", "c", 3), false, &tls).await);
        assert!(matches!(late, DiscoveryError::Full(_)), "{late:?}");
        let twice = refused(bootstrap::plan(&again, false, &tls).await);
        assert_eq!(twice, DiscoveryError::DuplicateId);
        assert_eq!(bootstrap::plan(&again, true, &tls).await.expect("a plan"), b);
        let missing = refused(bootstrap::plan(&member("none", "a", 1), false, &tls).await);
        let key = "/_etcd/registry/none".to_owned();
        assert_eq!(missing, DiscoveryError::SizeNotFound(key));
    });
}

#[test]
fn a_discovery_service_may_have_a_self_signed_certificate() {
    block_on(async {
        let reserved = ReservedUrl::new();
        let client = format!("https://{}", reserved.address);
        let _running = start(&format!(
            "--auto-tls --listen-client-urls {client} --advertise-client-urls {client}"
        ))
        .await;
        let member = settings(&format!(
            "--discovery-token t --discovery-endpoints {client} --discovery-insecure-skip-tls-verify"
        ));
        // The server responds, but has no such token.
        let refused = bootstrap::plan(&member, false, &Tls::anonymous()).await;
        let missing = DiscoveryError::SizeNotFound("/_etcd/registry/t".to_owned());
        assert_eq!(
            refused.expect_err("no token").to_string(),
            BootError::Discovery(missing).to_string()
        );
    });
}

#[test]
fn an_invalid_discovery_token_is_refused() {
    block_on(async {
        let store = Running::start().await;
        let missing = store.join("/none", "a", 1).await;
        let url = store.directory("/none");
        assert_eq!(missing, Err(DiscoveryError::SizeNotFound(url)));
        for bad in ["three", "0", "-1"] {
            let token = format!("/{bad}");
            store.put(&format!("{token}/_config/size"), bad).await;
            let refused = store.join(&token, "a", 1).await;
            assert_eq!(refused, Err(DiscoveryError::BadSize(bad.to_owned())));
        }
        // Registered by hand: the same name with another URL, and no URL at all.
        for (token, value) in [("/twice", "a%3Dhttp://127.0.0.1:9"), ("/none-such", "b%3D9")] {
            store.put(&format!("{token}/_config/size"), "2").await;
            store.put(&format!("{token}/77"), value).await;
        }
        let twice = store.join("/twice", "a", 1).await;
        assert_eq!(twice, Err(DiscoveryError::DuplicateName("a".to_owned())));
        let entry = store.join("/none-such", "a", 1).await;
        assert!(matches!(entry, Err(DiscoveryError::InvalidEntry(_))), "{entry:?}");
        let elsewhere = settings(&format!("--discovery http://{}/version", store.peer));
        let elsewhere = bootstrap::plan(&elsewhere, false, &Tls::anonymous())
            .await
            .expect_err("no such service");
        let text = elsewhere.to_string();
        let start = "failed to join discovery cluster (discovery: bad discovery endpoint: status ";
        assert!(text.starts_with(start), "{text}");
    });
}

#[test]
fn only_a_cluster_created_with_the_token_admits_late_members() {
    block_on(async {
        let store = Running::start().await;
        store.put("/full/_config/size", "1").await;
        // Registered by hand: a member that did not use discovery.
        let entry = format!("first%3Dhttp://{}", store.peer);
        store.put("/full/77", &entry).await;
        let late = settings(&format!(
            "--initial-advertise-peer-urls http://127.0.0.1:1 --discovery {}",
            store.directory("/full")
        ));
        let late = bootstrap::plan(&late, false, &Tls::anonymous()).await;
        let text = late.expect_err("refused").to_string();
        let reason =
            "rejected this member as a learner: the cluster was not created with this token";
        assert!(text.contains(reason), "{text}");
    });
}

#[test]
fn a_running_member_reports_its_cluster() {
    block_on(async {
        let first = Running::start().await;
        let line = format!(
            "--initial-advertise-peer-urls http://127.0.0.1:1 \
             --initial-cluster first=http://{},default=http://127.0.0.1:1",
            first.peer
        );
        let existing = settings(&format!("{line} --initial-cluster-state existing"));
        let error = bootstrap::plan(&existing, false, &Tls::anonymous())
            .await
            .expect_err("nobody added it");
        let text = error.to_string();
        let parts = [
            "member count is unequal: --initial-cluster has 2, the cluster at",
            "does not know this member's peer URLs http://127.0.0.1:1: add it first",
        ];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        let error = bootstrap::plan(&settings(&line), false, &Tls::anonymous()).await;
        let error = error.expect_err("a cluster runs there");
        assert!(error.to_string().contains("is already running at"), "{error}");
    });
}

/// Restarts the only member of a cluster with these settings, and executes the commands. Returns
/// the warning about its data, or why it must not start.
async fn restart(line: &str, commands: &[Operation]) -> Result<String, String> {
    let settings = settings(line);
    let warning = with_node(&settings, async |running| {
        running.publish().await.expect("a leader");
        let warning = bootstrap::check_alone(&settings, &running.node).await;
        for command in commands {
            let outcome = running.node.proposer().propose(&Requester::Member, command.clone());
            outcome.await.expect("a leader").result.expect("valid");
        }
        warning
    })
    .await;
    let warning = warning.map_err(|error| error.to_string())?;
    Ok(warning.unwrap_or_default())
}

#[test]
fn a_member_first_started_without_its_cluster_flags_does_not_serve_alone() {
    block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("member").display().to_string();
        let alone =
            format!("--name m1 --data-dir {data} --initial-advertise-peer-urls http://127.0.0.1:1");
        let three = |port: u16| {
            format!(
                "--name m1 --data-dir {data} --initial-advertise-peer-urls http://127.0.0.1:{port} \
                 --initial-cluster \
                 m1=http://127.0.0.1:{port},m2=http://127.0.0.1:2,m3=http://127.0.0.1:3"
            )
        };
        let joining = |port| format!("{} --initial-cluster-state=existing", three(port));
        let silent = Ok(String::new());
        assert_eq!(restart(&alone, &[]).await, silent);
        assert_eq!(restart(&alone, &[]).await, silent);
        for line in [three(1), three(9), joining(9)] {
            let refused = restart(&line, &[]).await.expect_err(&line);
            let advice = format!(
                "run `quorate util move-aside --new-cluster --data-dir={data}`, restart the server"
            );
            assert!(refused.contains(&advice), "{refused}");
            assert!(refused.contains("m1=http://127.0.0.1:1, but"), "{refused}");
        }
        // The cluster may be about to grow.
        let warning = restart(&joining(1), &[]).await.expect("it starts");
        assert!(warning.contains("quoratectl member add"), "{warning}");
        let reserved = [(); 2].map(|()| ReservedUrl::new());
        let [client, peer] = reserved.each_ref().map(|one| &one.url);
        let listening = settings(&format!(
            "{} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}",
            three(1)
        ));
        let served = serve::run(&listening, std::future::pending(), |_| panic!("it serves"));
        let refused = served.await.expect_err("other data").to_string();
        assert!(refused.contains("created for another cluster"), "{refused}");
    });
}

#[test]
fn a_member_with_data_may_grow_into_a_cluster() {
    block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let alone = format!(
            "--name m1 --data-dir {} --initial-advertise-peer-urls http://127.0.0.1:1",
            directory.path().join("member").display()
        );
        let two = format!("{alone} --initial-cluster m1=http://127.0.0.1:1,m2=http://127.0.0.1:2");
        let put = Operation::Put(Put {
            key: "a".into(),
            value: Blob::new("1".into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        });
        assert_eq!(restart(&alone, &[put]).await, Ok(String::new()));
        let change = MemberChange::Add {
            peer_urls: vec!["http://127.0.0.1:2".to_owned()],
            role: Role::Learner,
            max_learners: 1,
        };
        let add = Operation::Member { id: 2, change };
        let warning = restart(&two, &[add]).await.expect("it has data");
        assert!(warning.contains("quoratectl member add"), "{warning}");
        // From now on, it has another member.
        assert_eq!(restart(&two, &[]).await, Ok(String::new()));
    });
}

#[test]
fn correcting_a_peer_address_needs_a_new_data_directory() {
    block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let start = async |other: u16| {
            let settings = settings(&format!(
                "--name m2 --data-dir {} --initial-advertise-peer-urls http://127.0.0.1:1 \
                 --initial-cluster m2=http://127.0.0.1:1,m3=http://127.0.0.1:{other}",
                directory.path().join("member").display()
            ));
            with_node(&settings, async |running| {
                bootstrap::check_first_settings(&settings, &running.node).await
            })
            .await
        };
        assert_eq!(start(2).await, None);
        assert_eq!(start(2).await, None);
        let warning = start(3).await.expect("other settings");
        let parts = ["created with different settings", "http://127.0.0.1:2", "util move-aside"];
        assert!(parts.iter().all(|part| warning.contains(part)), "{warning}");
    });
}
