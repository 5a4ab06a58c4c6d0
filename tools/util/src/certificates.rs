//! `quorate util certificates`: a certificate authority, certificates of members and clients, and
//! the settings of the members.
//!
//! CERTIFICATES-1: no file is overwritten.
//! CERTIFICATES-2: the members refuse a client that connects as a member.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv6Addr;
use std::path::Path;

use quorate_net::tls::{Authority, Holder, write_new};

use crate::arguments::Subject;
use crate::output::{Done, Result, named, note, print};
use crate::variables::read_in_folders;

/// The common name of all members.
const MEMBER: &str = "quorate-member";

/// Creates the files, and prints what to do with them.
pub(crate) fn create(dir: &Path, subjects: &[Subject]) -> Done {
    // Check all names first, so that a conflict leaves no partial output.
    for Subject { name, .. } in subjects {
        if [MEMBER, "ca"].contains(&name.as_str()) {
            return Err(format!("the name {name} is reserved: choose another one").into());
        }
        let mut files =
            ["", ".crt", ".key"].map(|end| dir.join(format!("{name}{end}"))).into_iter();
        if let Some(file) = files.find(|file| file.exists()) {
            let error = "already exists. To create a new certificate, move it elsewhere first";
            return Err(named(&file, &error).into());
        }
    }
    let authority = open_authority(dir)?;
    let members = subjects.iter().filter(|subject| !subject.hosts.is_empty());
    let urls = members.map(|member| (member.name.clone(), url(&member.hosts[0], 2380)));
    // A member added later needs the members from earlier runs in its initial cluster.
    let mut cluster = initial_cluster(dir)?;
    cluster.extend(urls);
    let cluster: Vec<_> = cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let cluster = cluster.join(",");
    for subject in subjects {
        if subject.hosts.is_empty() {
            create_client(&authority, dir, &subject.name)?
        } else {
            create_member(&authority, dir, subject, &cluster)?
        }
    }
    Ok(true)
}

/// The names and peer URLs of the members for which there are settings in a directory.
fn initial_cluster(dir: &Path) -> Result<BTreeMap<String, String>> {
    let mut cluster = BTreeMap::new();
    for (_, settings) in read_in_folders(dir, "etc/default/quorate")? {
        let members = settings.get("ETCD_INITIAL_CLUSTER").split(',').map(str::trim);
        let members = members.filter_map(|member| member.split_once('='));
        cluster.extend(members.map(|(name, url)| (name.to_owned(), url.to_owned())));
    }
    Ok(cluster)
}

/// Reads the authority in a directory, or creates it.
fn open_authority(dir: &Path) -> Result<Authority> {
    let cert = dir.join("ca.crt");
    let key = dir.join("ca.key");
    // If only one of the two exists, fail to read it instead of creating a mismatched pair.
    if cert.exists() || key.exists() {
        return read_authority(dir);
    }
    fs::create_dir_all(dir).map_err(|error| named(dir, &error))?;
    let authority = Authority::create(&cert, &key)?;
    print(format!(
        "{}: created a certificate authority. Keep {} secret",
        cert.display(),
        key.display()
    ))?;
    Ok(authority)
}

/// Reads `ca.crt` and `ca.key` in a directory, and warns if the authority expires soon.
pub(crate) fn read_authority(dir: &Path) -> Result<Authority> {
    let (authority, warning) = Authority::read(&dir.join("ca.crt"), &dir.join("ca.key"))?;
    warning.into_iter().for_each(note);
    Ok(authority)
}

fn create_client(authority: &Authority, dir: &Path, name: &str) -> Result<()> {
    let cert = dir.join(format!("{name}.crt"));
    let key = dir.join(format!("{name}.key"));
    authority.issue(&cert, &key, name, Holder::Client)?;
    let cert = quorate_proto::shell::quote_path(&cert);
    let key = quorate_proto::shell::quote_path(&key);
    print(format!("{name}: use quoratectl --cert={cert} --key={key}"))?;
    Ok(())
}

/// Writes the directory `etc` of a member, with `cluster` as the initial one.
fn create_member(authority: &Authority, dir: &Path, member: &Subject, cluster: &str) -> Result<()> {
    let etc = dir.join(&member.name).join("etc");
    let files = etc.join("quorate");
    for dir in [&files, &etc.join("default")] {
        fs::create_dir_all(dir).map_err(|error| named(dir, &error))?;
    }
    issue_member(authority, &files, &member.hosts)?;
    write_new(&etc.join("default/quorate"), 0o644, &settings(member, cluster))?;
    print(advice(&etc, member))?;
    Ok(())
}

/// Writes `member.crt`, `member.key` and `ca.crt` to a directory.
pub(crate) fn issue_member(authority: &Authority, dir: &Path, hosts: &[String]) -> Result<()> {
    // Let clients on the member's host connect over loopback.
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let hosts = [hosts, &local].concat();
    let cert = dir.join("member.crt");
    let key = dir.join("member.key");
    authority.issue(&cert, &key, MEMBER, Holder::Member(&hosts))?;
    write_new(&dir.join("ca.crt"), 0o644, authority.certificate())
}

/// The settings of a running server may have its peers and its backup, so they must stay.
fn advice(etc: &Path, Subject { name, hosts }: &Subject) -> String {
    let etc = etc.display();
    let host = &hosts[0];
    format!("{name}: copy {etc}/quorate to /etc/ on {host}. Sample settings: {etc}/default/quorate")
}

/// The content of `/etc/default/quorate`.
fn settings(member: &Subject, cluster: &str) -> String {
    let name = &member.name;
    let host = &member.hosts[0];
    let peers = url(host, 2380);
    let clients = url(host, 2379);
    let any = match host.parse::<Ipv6Addr>() {
        Ok(_) => "::",
        Err(_) => "0.0.0.0",
    };
    let all_peers = url(any, 2380);
    let all_clients = url(any, 2379);
    format!(
        "\
# Settings for quorate.service, generated by `quorate util certificates`. See `man quorate`.
# To apply changes: systemctl restart quorate

ETCD_NAME={name}
ETCD_LISTEN_CLIENT_URLS={all_clients}
ETCD_ADVERTISE_CLIENT_URLS={clients}
ETCD_LISTEN_PEER_URLS={all_peers}
ETCD_INITIAL_ADVERTISE_PEER_URLS={peers}
# If the addresses of the members change, correct them here.
ETCD_INITIAL_CLUSTER={cluster}

# These files must be readable by the quorate user.
ETCD_CERT_FILE=/etc/quorate/member.crt
ETCD_KEY_FILE=/etc/quorate/member.key
ETCD_PEER_CERT_FILE=/etc/quorate/member.crt
ETCD_PEER_KEY_FILE=/etc/quorate/member.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/quorate/ca.crt
# Keeps clients with a certificate from the same CA from connecting as peers.
ETCD_PEER_CERT_ALLOWED_CN={MEMBER}

# Console access for all clients: read or write. User permissions still apply.
ETCD_CONSOLE=read
"
    )
}

fn url(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("https://[{host}]:{port}"),
        Err(_) => format!("https://{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;
    use std::path::Path;

    use quorate_daemon::config::{self, Config, ParsedFlags};
    use quorate_net::tls::Tls;

    use super::create;

    fn created(dir: &Path, subjects: &[&str]) -> Result<(), String> {
        let subjects = subjects.iter().map(|subject| subject.parse());
        let subjects: Vec<_> = subjects.collect::<Result<_, _>>()?;
        let done = create(dir, &subjects);
        done.map(drop).map_err(|error| error.to_string())
    }

    /// The settings of a member, with its files where they were created.
    fn settings(dir: &Path, name: &str) -> Config {
        let etc = dir.join(name).join("etc");
        let text = fs::read_to_string(etc.join("default/quorate")).unwrap();
        let text = text.replace("/etc/", &format!("{}/", etc.display()));
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let variables = lines.filter_map(|line| line.split_once('='));
        let variables = variables.map(|(name, value)| (OsString::from(name), value.into()));
        match config::parse(Vec::new(), variables, |_| panic!("no file is named")) {
            Ok(ParsedFlags::Run((config, warnings))) => {
                assert_eq!(warnings, Vec::<String>::new());
                config
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn members_start_with_the_generated_certificates() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("new");
        created(&dir, &["m1=10.0.0.1", "m2=m2.example,::2", "m3=fd00::3"]).unwrap();
        for (name, url) in [
            ("m1", "https://10.0.0.1:2380"),
            ("m2", "https://m2.example:2380"),
            ("m3", "https://[fd00::3]:2380"),
        ] {
            let config = settings(&dir, name);
            assert_eq!(config.member.advertise_peer_urls[0].to_string(), url);
            let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
            Tls::load(&config.tls, &dir, urls).unwrap();
            let key = dir.join(name).join("etc/quorate/member.key");
            assert_eq!(key.metadata().unwrap().mode() & 0o777, 0o600);
        }
        assert_eq!(dir.join("ca.key").metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_expired_authority_signs_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2010, 1, 1);
        let pair = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&pair).unwrap();
        fs::write(dir.path().join("ca.crt"), certificate.pem()).unwrap();
        fs::write(dir.path().join("ca.key"), pair.serialize_pem()).unwrap();
        let error = created(dir.path(), &["ann"]).unwrap_err();
        assert!(error.contains("has expired"), "{error}");
        assert!(!dir.path().join("ann.crt").exists());
    }

    #[test]
    fn members_get_the_certificate_of_a_hand_edited_authority_without_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        created(dir, &["ann"]).unwrap();
        let certificate = fs::read_to_string(dir.join("ca.crt")).unwrap();
        let key = fs::read_to_string(dir.join("ca.key")).unwrap();
        let both = format!("\u{feff}{}{certificate}", key.trim_end()).replace('\n', " \r\n");
        fs::write(dir.join("ca.crt"), &both).unwrap();
        fs::write(dir.join("ca.key"), &both).unwrap();
        created(dir, &["m1=10.0.0.1"]).unwrap();
        assert_eq!(fs::read_to_string(dir.join("m1/etc/quorate/ca.crt")).unwrap(), certificate);
    }

    #[test]
    fn the_advice_copies_no_settings() {
        let advice = super::advice(Path::new("a/m1/etc"), &"m1=10.0.0.1".parse().unwrap());
        assert!(advice.starts_with("m1: copy a/m1/etc/quorate to /etc/ on 10.0.0.1."), "{advice}");
    }

    /// CERTIFICATES-1.
    #[test]
    fn repeated_runs_keep_existing_files() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        created(dir, &["m1=10.0.0.1", "ann"]).unwrap();
        let read = |file| fs::read_to_string(dir.join(file)).unwrap();
        let authority = read("ca.crt");
        let ann = read("ann.crt");
        for again in ["m1=10.0.0.1", "ann"] {
            let error = created(dir, &["m2=10.0.0.2", again]).unwrap_err();
            assert!(error.contains("already exists"), "{error}");
        }
        created(dir, &["m2=10.0.0.2"]).unwrap();
        let settings = read("m2/etc/default/quorate");
        let cluster = "\nETCD_INITIAL_CLUSTER=m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380\n";
        assert!(settings.contains(cluster), "{settings}");
        assert_eq!(read("m2/etc/quorate/ca.crt"), authority);
        assert_eq!((read("ca.crt"), read("ann.crt")), (authority, ann));
    }

    /// CERTIFICATES-2: a client cannot have the name of the members.
    #[test]
    fn unsuitable_names_and_hosts_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (subject, reason) in [
            ("../m1=10.0.0.1", "a name may"),
            ("m1=", "a host must"),
            ("m1=10.0.0.1:2380", "without a port"),
            ("m1=*.example.net", "an IP address or a host name"),
            ("m1=https://10.0.0.1", "without a port"),
            ("quorate-member", "is reserved"),
            ("ca", "is reserved"),
        ] {
            let error = created(dir.path(), &[subject]).unwrap_err();
            assert!(error.contains(reason), "{subject}: {error}");
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
