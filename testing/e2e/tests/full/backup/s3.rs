//! A small S3 in memory, with the flaws of real stores.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

/// The objects of the store, and how it behaves.
#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    pub(super) needs_checksums: bool,
    /// Uploads to names that contain this wait until it is unset.
    pub(super) stalls: Option<&'static str>,
    pub(super) has_stalled: bool,
}

pub(super) struct S3 {
    port: u16,
    bucket: Arc<Mutex<Bucket>>,
}

impl S3 {
    pub(super) fn start(bucket: Bucket) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let bucket = Arc::new(Mutex::new(bucket));
        let shared = bucket.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let bucket = shared.clone();
                std::thread::spawn(move || serve(&stream, &bucket));
            }
        });
        Self { port, bucket }
    }

    pub(super) fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().expect("no panic")
    }

    pub(super) fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ALLOW_HTTP", "true".into()),
            ("AWS_ACCESS_KEY_ID", "id".into()),
            ("AWS_SECRET_ACCESS_KEY", "key".into()),
        ]
    }
}

fn serve(mut stream: &TcpStream, bucket: &Mutex<Bucket>) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().expect("a length"))];
    reader.read_exact(&mut body)?;
    let lock = || bucket.lock().expect("no panic");
    let is_stalled = || {
        let mut bucket = lock();
        let is_upload = |name| head.starts_with("PUT") && head.contains(name);
        let stalls = bucket.stalls.is_some_and(is_upload);
        bucket.has_stalled |= stalls;
        stalls
    };
    while is_stalled() {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let (status, body) = lock().respond(&head, body);
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: {}\r\n\
         Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n",
        body.len()
    )?;
    stream.write_all(&body)
}

impl Bucket {
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let mut words = head.split(' ');
        let (method, target) = (words.next(), words.next().unwrap_or_default());
        let target = target.replace("%2F", "/");
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let name = path.trim_start_matches("/bucket/").to_owned();
        let status = match method {
            Some("PUT") if self.needs_checksums && !head.contains("x-amz-checksum-") => 400,
            Some("PUT") => {
                self.objects.insert(name, body);
                200
            }
            Some("POST") => {
                let mut result = String::from("<DeleteResult>");
                for element in String::from_utf8_lossy(&body).split("<Key>").skip(1) {
                    let name = element.split('<').next().unwrap_or_default();
                    self.objects.remove(name);
                    result += &format!("<Deleted><Key>{name}</Key></Deleted>");
                }
                return (200, (result + "</DeleteResult>").into());
            }
            _ if query.contains("list-type") => return (200, self.list(query).into()),
            _ => match self.objects.get(&name) {
                Some(object) => return (200, object.clone()),
                None => 404,
            },
        };
        (status, Vec::new())
    }

    fn list(&self, query: &str) -> String {
        let parameter = |name| {
            let value = query.split('&').find_map(|pair| pair.strip_prefix(name));
            value.unwrap_or_default()
        };
        let prefix = parameter("prefix=");
        let has_delimiter = !parameter("delimiter=").is_empty();
        let mut folders = BTreeSet::new();
        let mut text = String::from("<ListBucketResult>");
        for (name, object) in &self.objects {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            if has_delimiter && let Some((folder, _)) = rest.split_once('/') {
                folders.insert(folder);
            } else if &name[..] > parameter("start-after=") {
                text += &format!(
                    "<Contents><Key>{name}</Key><Size>{}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                );
            }
        }
        for folder in folders {
            let element = format!("<Prefix>{prefix}{folder}/</Prefix>");
            text += &format!("<CommonPrefixes>{element}</CommonPrefixes>");
        }
        text + "</ListBucketResult>"
    }
}
