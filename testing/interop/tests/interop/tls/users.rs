//! Certificates that identify users by common name.

use anyhow::{Result, ensure};

use super::Bench;
use super::clients::curl;
use super::scenarios::{server_flags, trusting};
use quorate_testkit::certificates::Authority;

pub(super) fn named_by_certificates(bench: &Bench<'_>, ours: &Authority) -> Result<()> {
    let hosts = &["127.0.0.1"];
    let mut flags = trusting(server_flags(&ours.server()?), ours);
    flags.push("--client-cert-auth".to_owned());
    let server = bench.start(&flags);
    let [root, al, nobody] = ["root", "al", "nobody"].map(|name| ours.sign(name, name, hosts));
    let (root, al, nobody) = (root?, al?, nobody?);
    let etcdctl_as = |identity| server.etcdctl(&ours.file, Some(identity));
    for command in [
        &["user", "add", "root", "--no-password"][..],
        &["user", "add", "al", "--no-password"],
        &["role", "add", "r1"],
        &["role", "grant-permission", "r1", "readwrite", "/a"],
        &["user", "grant-role", "al", "r1"],
        &["auth", "enable"],
    ] {
        etcdctl_as(&nobody).gets(command, "")?;
    }
    etcdctl_as(&al).gets(&["put", "/a", "1"], "OK")?;
    etcdctl_as(&root).gets(&["put", "/b", "1"], "OK")?;
    for (user, key) in [(&al, "/b"), (&nobody, "/a")] {
        let output = etcdctl_as(user).command("10s").args(["get", key]).output()?;
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(error.contains("permission denied"), "{error}");
    }
    // v2 also uses the common name. The gateway does not, because it serves many clients.
    let [v2, v3] = ["/v2/keys/a", "/v3/kv/range"].map(|path| server.url(path));
    let files = [&ours.file, &al.cert, &al.key].map(|file| file.display().to_string());
    let identity = ["--cacert", &files[0], "--cert", &files[1], "--key", &files[2]];
    let response = curl(&[&identity[..], &[&v2]].concat())?;
    ensure!(response.contains(r#""value":"1""#), "{response}");
    let response = curl(&[&identity[..], &[&v3, "-d", r#"{"key":"L2E="}"#]].concat())?;
    ensure!(response.contains("user name is empty"), "{response}");
    Ok(())
}
