//! The network, the backup and the files, as the thread of a rescue reaches them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api::join::RESCUE;
use quorate_backup::{BackupError, Repository};
use quorate_backup_io::ScratchDisk;
use quorate_log::{Disk as _, Journal, LogError};
use quorate_member::Fence;
use quorate_member::join::JoinSettings;
use quorate_member::startup::record_force_flag;
use quorate_net::Url;
use quorate_net::tls::{Tls, dial};
use quorate_node::data_dir::aside;
use quorate_node::disk::FsDisk;
use quorate_node::{journal_config, random};
use quorate_rescue::{
    ClusterId, Host as _, NewCluster, NewMember, Password, Settings, Site, Transport, WriteError,
    respond,
};
use tokio::time::timeout;

use super::caller::Reporter;
use super::local::{LocalServer, lock};
use crate::bootstrap::client::Client;
use crate::config::InitialCluster;
use crate::join::probe::{PostError, post, resolve};
use crate::root_password::RootPassword;

/// Timeout of a connection, after which a server counts as missing. It allows for a lost packet.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of a request, which may have to read or sync a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a server that has responded may need to open its ports again after a fence.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);
/// Segments that a new member needs beyond those with its values.
const EMPTY_SEGMENTS: u64 = 3;

pub(super) struct ServerSite {
    server: Arc<LocalServer>,
    /// The URLs that have responded.
    known_urls: Rc<RefCell<BTreeSet<String>>>,
    reporter: Rc<Reporter>,
}

impl ServerSite {
    pub(super) fn new(server: Arc<LocalServer>, reporter: Rc<Reporter>) -> Self {
        Self { server, known_urls: Rc::default(), reporter }
    }

    pub(super) fn settings(&self, data_dir: String) -> Result<Settings, WriteError> {
        let config = &self.server.config;
        let disk = self.server.open("")?;
        let segment_bytes = u64::from(journal_config(&disk, &config.member)?.segment_bytes);
        let free_bytes = disk.free_bytes().unwrap_or(u64::MAX);
        let peer_urls: Vec<_> =
            config.member.advertise_peer_urls.iter().map(Url::to_string).collect();
        let mut other_urls = self.listed_urls();
        other_urls.retain(|url| !peer_urls.contains(url));
        let backup = config.member.backup.as_ref();
        Ok(Settings {
            data_dir,
            description: None,
            peer_urls,
            other_urls,
            backup_to: backup
                .map_or(String::new(), |backup| normalize_location(&backup.location.url)),
            cluster_size: config.join.as_ref().map(|join| join.size),
            free_bytes,
            empty_bytes: EMPTY_SEGMENTS * segment_bytes,
            now: quorate_backup_io::wall_clock(),
            random: u64::from_le_bytes(random()).max(1),
            root_password: self.root_password(),
        })
    }

    /// Without it, a restore asks for the operator's choice in more cases (USERS-1).
    fn root_password(&self) -> Option<Password> {
        let path = self.server.config.root_password_file.as_deref()?;
        // The server has emptied a pipe at its start, and a second read would block.
        if !path.is_file() {
            return None;
        }
        RootPassword::read(path).text().ok().map(|text| Password(text.to_owned()))
    }

    /// The peer URLs in `--join` or `--initial-cluster`.
    fn listed_urls(&self) -> Vec<String> {
        let LocalServer { config, runtime, .. } = &*self.server;
        match (&config.member.join_urls[..], &config.initial_cluster) {
            ([], InitialCluster::Static(named)) => {
                named.values().flatten().map(Url::to_string).collect()
            }
            ([url], _) if JoinSettings::is_dns_name(&[url.authority()]) => {
                let addresses =
                    runtime.block_on(resolve(url.host.clone(), DIAL_TIMEOUT)).into_iter();
                addresses.map(|ip| format!("https://{}", SocketAddr::new(ip, url.port))).collect()
            }
            (urls, _) => urls.iter().map(Url::to_string).collect(),
        }
    }
}

impl Site for ServerSite {
    type Disk = FsDisk;
    type Scratch = ScratchDisk;

    fn local(&mut self) -> Transport {
        let server = self.server.clone();
        let transport: Transport =
            Rc::new(move |request: Vec<u8>| Ok(respond(&*server, request.into(), true).into()));
        self.reporter.observe("this server", transport)
    }

    fn remote(&mut self, url: &str) -> Transport {
        let server = self.server.clone();
        let known_urls = self.known_urls.clone();
        let source = url;
        let url = url.to_owned();
        let transport: Transport = Rc::new(move |request: Vec<u8>| {
            let client = Client(server.tls.clone());
            let request = Bytes::from(request);
            let limit =
                if known_urls.borrow().contains(&url) { RESTART_TIMEOUT } else { 3 * PAUSE };
            let began = Instant::now();
            loop {
                let posting = post(&client, &url, RESCUE, request.clone(), REQUEST_TIMEOUT);
                match server.runtime.block_on(posting) {
                    Ok(response) => {
                        known_urls.borrow_mut().insert(url.clone());
                        return Ok(response);
                    }
                    Err(PostError::Request(_)) if began.elapsed() < limit => {
                        std::thread::sleep(PAUSE)
                    }
                    Err(error) => return Err(error.to_string()),
                }
            }
        });
        self.reporter.observe(source, transport)
    }

    fn probe(&mut self, urls: &[String]) -> Vec<Result<(), String>> {
        let LocalServer { config, runtime, tls, restarts, .. } = &*self.server;
        // A command may not know the URLs of its server, and does not listen there.
        let is_server = restarts.is_some();
        let local_urls: Vec<_> = if is_server {
            config.member.advertise_peer_urls.iter().map(Url::to_string).collect()
        } else {
            Vec::new()
        };
        let spawn = |url: &String| {
            (!local_urls.contains(url)).then(|| runtime.spawn(probe(tls.clone(), url.clone())))
        };
        let probes: Vec<_> = urls.iter().map(spawn).collect();
        let results = probes.into_iter().map(|probe| match probe {
            Some(probe) => runtime.block_on(probe).unwrap_or(Ok(())),
            None => Err("this server is there now".to_owned()),
        });
        results.collect()
    }

    fn backup(&mut self) -> Option<Result<Repository, BackupError>> {
        let location = &self.server.config.member.backup.as_ref()?.location;
        Some(location.open().map(|repository| self.reporter.observe_backup(repository)))
    }

    fn command(&mut self) -> Transport {
        self.reporter.sources()
    }

    fn scratch(&mut self) -> Result<Journal<ScratchDisk>, LogError> {
        ScratchDisk::journal()
    }

    fn report(&mut self, step: quorate_rescue::Step) {
        self.reporter.begin(step);
    }

    fn commit(&mut self) -> Result<(), WriteError> {
        Ok(self.reporter.commit()?)
    }

    fn pause(&mut self) {
        std::thread::sleep(PAUSE);
    }

    fn install(
        &mut self,
        fence: &Fence,
        member: u64,
        write: &mut dyn FnMut(NewMember<FsDisk>) -> Result<NewCluster, WriteError>,
    ) -> Result<NewCluster, WriteError> {
        let server = &*self.server;
        let path = self.server.path();
        let old_disk = server.open("")?;
        let new_path = aside::begin_replacement(path)?;
        let mut attempt = || {
            let disk = FsDisk::open(&new_path)?;
            let config = &server.config.member;
            let cluster = write(NewMember {
                disk: disk.clone(),
                journal: journal_config(&old_disk, config)?,
                directory: random(),
                cluster: ClusterId::Given(fence.successor),
                id: member,
            })?;
            record_force_flag(&disk, config.force_new_cluster)?;
            let _fencing = lock(&server.fencing);
            if !fence.holds(&old_disk)? {
                return Err("another rescue has taken over: run the command again".into());
            }
            aside::commit_replacement(path)?;
            Ok(cluster)
        };
        attempt().inspect_err(|_| drop(std::fs::remove_dir_all(&new_path)))
    }
}

/// A backup location in a form that two processes can compare. An empty one stays empty.
#[must_use]
pub fn normalize_location(url: &str) -> String {
    let path = url.trim_prefix("file://");
    if path.contains("://") {
        // A plan prints it. A valid location has nothing to redact.
        return quorate_net::redact(url).into_owned();
    }
    let resolved = Path::new(path).canonicalize().or_else(|_| std::path::absolute(path));
    resolved.map_or(url.to_owned(), |path| path.display().to_string())
}

/// Connects without a handshake. The second attempt finds a server that was restarting its member.
async fn probe(tls: Arc<Tls>, url: String) -> Result<(), String> {
    let url = Url::parse(&url).map_err(|error| error.to_string())?;
    let connect = || async {
        if url.scheme.is_unix() {
            tls.connect(&url).await.map(drop)
        } else {
            dial(&url).await.map(drop)
        }
    };
    let attempts = async {
        if connect().await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
        connect().await.map_err(|error| error.to_string())
    };
    timeout(DIAL_TIMEOUT, attempts).await.unwrap_or_else(|_| Err("connection timed out".to_owned()))
}
