//! A backup runs through several retention periods in a versioned bucket.
//!
//! There, each expired object leaves a delete marker in front of the current ones. SeaweedFS 4.18
//! ends a listing at a page of such markers, which once hid the log from restores and from expiry.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_programs::needs::{CURL, MINIO, OPENSSL, SEAWEEDFS, needs};
use quorate_testkit::minio::Minio;
use quorate_testkit::{
    Member, Output, Port, Process, TIMEOUT, program, run, scratch, start_all, try_wait_for,
    wait_for,
};
use regex::Regex;
use tempfile::TempDir;

const LOCATION: &str = "s3://backups/cluster";
/// More than a page of a listing. A busy cluster needs 18 minutes for these, so the test adds them.
const DELETE_MARKERS: usize = 1_050;
/// The number of objects that one request deletes.
const BATCH: usize = 150;
const RETENTION: &str = "--backup-retention=5s";
const RETENTION_PERIODS: usize = 3;

#[test]
fn expiry_and_restore_work_behind_a_page_of_delete_markers_in_minio() {
    let [programs, ..] = needs([MINIO, CURL, OPENSSL]);
    let minio = Minio::start(&programs);
    check(&Bucket { variables: minio.variables().into() });
}

#[test]
fn expiry_and_restore_work_behind_a_page_of_delete_markers_in_seaweedfs() {
    let [programs, ..] = needs([SEAWEEDFS, CURL, OPENSSL]);
    let seaweedfs = SeaweedFs::start(&programs);
    check(&seaweedfs.bucket);
}

fn check(bucket: &Bucket) {
    bucket.enable_versioning();
    let [mut member] = Member::group();
    member.variables.extend(bucket.variables.clone());
    let backup_to = format!("--backup-to={LOCATION}");
    let mut writer = Writer { member, count: 0 };
    writer.start(&[&backup_to]);
    writer.write();
    writer.await_backup();
    writer.member.stop();
    let first = bucket.first_object_after("cluster/").expect("the backup has objects");
    let log = format!("cluster/{}/log", first.split('/').nth(1).expect("the ID of a timeline"));
    bucket.add_delete_markers(&log);

    writer.start(&[&backup_to, "--backup-interval=1s", RETENTION]);
    // An index after the first full copy. In a real bucket, the earlier chunks are the markers.
    let mut name = format!("{log}/{:020}", 20);
    for _ in 0..RETENTION_PERIODS {
        name = writer.write_until("a log chunk", || {
            bucket.first_object_after(&name).filter(|name| name.contains("/log/"))
        });
        writer.write_until(&format!("the expiry of {name}"), || (!bucket.has(&name)).then_some(()));
        bucket.assert_log_has_no_gap(&name);
    }

    // No further full copy begins, so only the log has the last writes.
    writer.member.stop();
    writer.start(&[&backup_to, RETENTION]);
    for _ in 0..2 {
        writer.write();
        writer.await_backup();
    }
    writer.member.kill();

    let [restored] = Member::group();
    let mut restore = program("quorate");
    restore.args(["restore", "--from", LOCATION]).args(restored.identity_flags());
    run(restore.envs(bucket.variables.clone())).success();
    let [restored] = start_all([restored], &[]);
    for number in 0..writer.count {
        assert_eq!(restored.get(&format!("key{number}")), Some(number.to_string()));
    }
}

/// Writes a new key each time.
struct Writer {
    member: Member,
    /// The number of acknowledged writes.
    count: usize,
}

impl Writer {
    fn start(&mut self, flags: &[&str]) {
        self.member.start(flags);
        self.member.wait_ready();
    }

    fn write(&mut self) {
        self.member.put(&format!("key{}", self.count), &self.count.to_string());
        self.count += 1;
    }

    fn write_until<T>(&mut self, subject: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        wait_for(subject, || {
            self.write();
            poll()
        })
    }

    fn await_backup(&self) {
        let complete = format!("complete up to revision {},", self.member.revision());
        let mut text = String::new();
        let result = try_wait_for(&complete, TIMEOUT, || {
            let status = self.member.ctl(&["backup", "status"]);
            text = status.text;
            Ok((status.code == Some(0) && text.contains(&complete)).then_some(()))
        });
        result.expect(&text);
    }
}

/// The bucket `backups`, through curl.
struct Bucket {
    variables: Vec<(&'static str, String)>,
}

impl Bucket {
    fn variable(&self, name: &str) -> &str {
        &self.variables.iter().find(|(key, _)| *key == name).expect("the store sets it").1
    }

    /// curl signs a query as it is, so its parameters must be sorted and encoded.
    fn request(&self, path: &str, options: &[&str]) -> Output {
        let user = self.variable("AWS_ACCESS_KEY_ID");
        let password = self.variable("AWS_SECRET_ACCESS_KEY");
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{user}:{password}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(options);
        run(curl.arg(format!("{}/backups{path}", self.variable("AWS_ENDPOINT"))))
    }

    fn send(&self, method: &str, path: &str, body: &str) {
        let script = r#"printf %s "$0" | openssl md5 -binary | base64"#;
        let md5 = run(Command::new("sh").args(["-c", script, body])).success();
        let md5 = format!("Content-MD5: {}", md5.trim());
        let headers = ["--header", "Content-Type: text/xml", "--header", &md5];
        let options = ["--fail-with-body", "--request", method, "--data", body];
        self.request(path, &[&headers[..], &options].concat()).success();
    }

    fn enable_versioning(&self) {
        let body = "<VersioningConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                    <Status>Enabled</Status></VersioningConfiguration>";
        self.send("PUT", "?versioning=", body);
    }

    /// Creates and deletes objects that sort before all real chunks in the folder `log`.
    fn add_delete_markers(&self, log: &str) {
        for batch in 0..DELETE_MARKERS / BATCH {
            let prefix = format!("{log}/{:020}-{batch}-", 0);
            // curl sends a request for each number in the brackets.
            self.send("PUT", &format!("/{prefix}[1-{BATCH}]"), "expired");
            let mut body = String::from("<Delete>");
            for number in 1..=BATCH {
                body += &format!("<Object><Key>{prefix}{number}</Key></Object>");
            }
            self.send("POST", "?delete=", &(body + "</Delete>"));
            let query = format!("?prefix={}&versions=", prefix.replace('/', "%2F"));
            let versions = self.request(&query, &["--fail-with-body"]).success();
            assert_eq!(versions.matches("<DeleteMarker>").count(), BATCH);
        }
    }

    fn objects_after(&self, name: &str) -> Vec<String> {
        let query = format!("?list-type=2&start-after={}", name.replace('/', "%2F"));
        let listing = self.request(&query, &["--fail-with-body"]).success();
        let key = Regex::new("<Key>([^<]+)</Key>").expect("a valid pattern");
        key.captures_iter(&listing).map(|captures| captures[1].to_owned()).collect()
    }

    fn first_object_after(&self, name: &str) -> Option<String> {
        self.objects_after(name).into_iter().next()
    }

    /// A leader that does not find its last chunk starts the log anew, and skips entries.
    fn assert_log_has_no_gap(&self, after: &str) {
        let names = self.objects_after(after);
        let chunk = Regex::new(r"/log/(\d+)-\d+-\d+-(\d+)-\d+$").expect("a valid pattern");
        let mut previous = None;
        for captures in names.iter().filter_map(|name| chunk.captures(name)) {
            let last: u64 = captures[1].parse().expect("an index");
            let first: u64 = captures[2].parse().expect("an index");
            assert!(previous.is_none_or(|previous| first <= previous + 1), "a gap in {names:#?}");
            previous = Some(last);
        }
        assert!(previous.is_some(), "no log chunk in {names:#?}");
    }

    /// Asks for the object itself, because a listing may omit it.
    fn has(&self, name: &str) -> bool {
        let headers = self.request(&format!("/{name}"), &["--head"]).success();
        !headers.starts_with("HTTP/1.1 404")
    }
}

/// All servers of SeaweedFS in one process.
struct SeaweedFs {
    process: Process,
    bucket: Bucket,
    ports: Vec<Port>,
    _data: TempDir,
}

impl SeaweedFs {
    fn start(programs: &Path) -> Self {
        let data = scratch();
        let mut weed = Command::new(programs.join("weed"));
        weed.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.port.iceberg=0"]);
        weed.args(["-filer", "-master.telemetry=false", "-master.volumeSizeLimitMB=16"]);
        weed.arg("-dir").arg(data.path()).env("HOME", data.path()).current_dir(data.path());
        let mut ports = Vec::new();
        for server in ["s3", "filer", "master", "volume"] {
            for flag in ["port", "port.grpc"] {
                let port = Port::reserve();
                weed.arg(format!("-{server}.{flag}={}", port.number));
                ports.push(port);
            }
        }
        let variables = vec![
            ("AWS_ENDPOINT", ports[0].url()),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", "quorate".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "only-for-tests".to_owned()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        let process = Process::spawn(weed.envs(variables.clone()));
        let seaweedfs = Self { process, bucket: Bucket { variables }, ports, _data: data };
        wait_for("a bucket in SeaweedFS", || {
            let response = seaweedfs.bucket.request("", &["--fail", "--request", "PUT"]);
            (response.code == Some(0)).then_some(())
        });
        seaweedfs
    }
}

impl Drop for SeaweedFs {
    /// SeaweedFS always creates its sockets in /tmp, and a killed process leaves them there.
    fn drop(&mut self) {
        self.process.kill();
        for entry in fs::read_dir("/tmp").into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_ours =
                self.ports.iter().any(|port| name.ends_with(&format!("-{}.sock", port.number)));
            if name.starts_with("seaweedfs-") && is_ours {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}
