//! A [`Hello`] as HTTP headers.
//!
//! A connection begins as an HTTP/1.1 upgrade, so that an etcd member, a proxy or a person gets a
//! readable error.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use quorate_member::EntryId;
use quorate_member::handshake::{Hello, Lineage, PROTOCOL, RescueProof};
use quorate_proto::inspect::LastWrite;
use quorate_store::{StorageId, TimelineId};

/// Path for frames between members.
pub const LINK: &str = "/quorate/link";
/// Path that responds with 204 once a quorum has confirmed a leader, and with 503 if none does.
pub const LEADER: &str = "/quorate/leader";
/// The header by which a server tells empty peers whether it has clients' writes: see
/// [`HAS_WRITES`] and [`HAS_FILES`].
pub const DATA: HeaderName = HeaderName::from_static("x-quorate-data");
/// The server's member has such writes.
pub const HAS_WRITES: HeaderValue = HeaderValue::from_static("writes");
/// The server has files that may have some, but no intact state.
pub const HAS_FILES: HeaderValue = HeaderValue::from_static("files");
/// Path for sending a state.
pub const STATE: &str = "/quorate/state";
/// Path for receiving a state from a member that cannot connect to the caller.
pub const PULL_STATE: &str = "/quorate/pull-state";
/// Path for a large frame, which the peer sends back.
pub const PROBE: &str = "/quorate/probe";
/// Path at which two servers with `--join` exchange their `ServerStatus`, by POST.
pub const STATUS: &str = "/quorate/2/status";

/// Has [`PROTOCOL`], in every response of a peer port.
const RESPONSE_PROTOCOL: HeaderName = HeaderName::from_static("x-quorate-protocol");
const CLUSTER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
const MEMBER: HeaderName = HeaderName::from_static("x-quorate-member");
const RECIPIENT: HeaderName = HeaderName::from_static("x-quorate-wanted");
const DIRECTORY: HeaderName = HeaderName::from_static("x-quorate-directory");
const PROOF: HeaderName = HeaderName::from_static("x-quorate-proof");
const INCARNATION: HeaderName = HeaderName::from_static("x-quorate-incarnation");
/// The caller's peer URLs, for a member that was offline when the caller was added.
const URLS: HeaderName = HeaderName::from_static("x-quorate-peer-urls");
/// The newest command format that the member reads.
const FORMAT: HeaderName = HeaderName::from_static("x-quorate-format");
const LAST_INDEX: HeaderName = HeaderName::from_static("x-quorate-last-index");
const TERM: HeaderName = HeaderName::from_static("x-quorate-term");
const LINEAGE: HeaderName = HeaderName::from_static("x-quorate-lineage");
const TIMELINE: HeaderName = HeaderName::from_static("x-quorate-timeline");
const PROCESS: HeaderName = HeaderName::from_static("x-quorate-process");
const DUPLEX: HeaderName = HeaderName::from_static("x-quorate-duplex");
const LEADER_KNOWN: HeaderName = HeaderName::from_static("x-quorate-has-leader");
const RESCUED: HeaderName = HeaderName::from_static("x-quorate-rescued");
const HINT: HeaderName = HeaderName::from_static("x-quorate-hint");
const REVISION: HeaderName = HeaderName::from_static("x-quorate-revision");
const WRITTEN_AT: HeaderName = HeaderName::from_static("x-quorate-written-at");
const STOPPED: HeaderName = HeaderName::from_static("x-quorate-stopped");

/// Names this server's protocol in a response of its peer port.
pub fn write_protocol(headers: &mut HeaderMap) {
    headers.insert(RESPONSE_PROTOCOL, HeaderValue::from_static(PROTOCOL));
}

/// Whether a response does not name this server's protocol (HANDSHAKE-7). That is also true of
/// etcd and of proxies.
pub fn has_other_protocol(headers: &HeaderMap) -> bool {
    headers.get(RESPONSE_PROTOCOL).is_none_or(|protocol| protocol != PROTOCOL)
}

/// Writes a hello to the headers of a request or a response.
pub(super) fn write(hello: &Hello, headers: &mut HeaderMap) {
    for (name, number) in [
        (CLUSTER, u128::from(hello.cluster)),
        (MEMBER, u128::from(hello.member)),
        (RECIPIENT, u128::from(hello.recipient)),
        (DIRECTORY, hello.storage.directory),
        (PROCESS, u128::from(hello.process)),
        (PROOF, hello.proof),
        (INCARNATION, u128::from(hello.storage.incarnation)),
        (LAST_INDEX, u128::from(hello.last_index)),
        (TERM, u128::from(hello.term)),
        (FORMAT, u128::from(hello.format)),
        (DUPLEX, u128::from(hello.is_duplex)),
        (LEADER_KNOWN, u128::from(hello.has_leader)),
    ] {
        let value = HeaderValue::from_str(&format!("{number:x}"));
        headers.insert(name, value.expect("a number is visible text"));
    }
    if let Some(url) = &hello.hint {
        write_text(headers, HINT, url);
    }
    let lineage = HeaderValue::from_str(&hello.lineage.encode());
    headers.insert(LINEAGE, lineage.expect("numbers are visible text"));
    if let Some((id, root)) = hello.timeline {
        let timeline = HeaderValue::from_str(&format!("{id},{root}"));
        headers.insert(TIMELINE, timeline.expect("numbers are visible text"));
    }
}

fn read_timeline(headers: &HeaderMap) -> Option<(TimelineId, TimelineId)> {
    let (id, root) = headers.get(TIMELINE)?.to_str().ok()?.split_once(',')?;
    id.parse().ok().zip(root.parse().ok())
}

/// Reads a hello; `None` if it is incomplete.
pub(super) fn read(headers: &HeaderMap) -> Option<Hello> {
    let number = |name: HeaderName| {
        let text = headers.get(name)?.to_str().ok()?;
        u128::from_str_radix(text, 16).ok()
    };
    let number_64 = |name| u64::try_from(number(name)?).ok();
    Some(Hello {
        cluster: number_64(CLUSTER)?,
        member: number_64(MEMBER)?,
        recipient: number_64(RECIPIENT)?,
        hint: read_text(headers, HINT).map(str::to_owned),
        storage: StorageId { directory: number(DIRECTORY)?, incarnation: number_64(INCARNATION)? },
        process: number_64(PROCESS)?,
        proof: number(PROOF)?,
        last_index: number_64(LAST_INDEX)?,
        term: number_64(TERM)?,
        format: number(FORMAT)?.try_into().unwrap_or(u8::MAX),
        is_duplex: number(DUPLEX)? == 1,
        has_leader: number(LEADER_KNOWN)? == 1,
        lineage: Lineage::decode(headers.get(LINEAGE)?.to_str().ok()?)?,
        timeline: read_timeline(headers),
    })
}

/// Writes the sender's cluster and last write to a hello or a refusal, for the operator of a peer
/// that has another timeline.
pub fn write_last_write(headers: &mut HeaderMap, ours: &LastWrite) {
    for (name, number) in [
        (CLUSTER, ours.cluster_id),
        (REVISION, ours.revision),
        (WRITTEN_AT, ours.written_at),
        (STOPPED, ours.is_stopped.into()),
    ] {
        let value = HeaderValue::from_str(&format!("{number:x}"));
        headers.insert(name, value.expect("a number is visible text"));
    }
}

/// The last write of the member with this id. Fields that it has not sent are 0.
pub(super) fn read_last_write(headers: &HeaderMap, member_id: u64) -> LastWrite {
    let number = |name| u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok();
    LastWrite {
        cluster_id: number(CLUSTER).unwrap_or(0),
        member_id,
        revision: number(REVISION).unwrap_or(0),
        written_at: number(WRITTEN_AT).unwrap_or(0),
        is_stopped: number(STOPPED) == Some(1),
    }
}

/// Adds the proof of a rescue to a refusal.
pub fn write_rescue_proof(headers: &mut HeaderMap, rescue: &RescueProof) {
    let RescueProof { cluster, revision, last_entry: EntryId { term, index }, proof } = rescue;
    let value = format!("{cluster:x},{revision:x},{term:x},{index:x},{proof:x}");
    headers.insert(RESCUED, HeaderValue::from_str(&value).expect("numbers are visible text"));
}

pub(super) fn read_rescue_proof(headers: &HeaderMap) -> Option<RescueProof> {
    let (numbers, proof) = headers.get(RESCUED)?.to_str().ok()?.rsplit_once(',')?;
    let numbers = numbers.split(',').map(|text| u64::from_str_radix(text, 16).ok());
    let [cluster, revision, term, index] = numbers.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    let proof = u128::from_str_radix(proof, 16).ok()?;
    Some(RescueProof { cluster, revision, last_entry: EntryId { term, index }, proof })
}

pub(super) fn write_urls(headers: &mut HeaderMap, urls: &[String]) {
    write_text(headers, URLS, &urls.join(","));
}

/// The caller's peer URLs.
pub(super) fn read_urls(headers: &HeaderMap) -> Vec<String> {
    let urls = read_text(headers, URLS).unwrap_or_default().split(',');
    urls.filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

/// Writes UTF-8, because the path of a unix socket need not be ASCII. Omits the header if the text
/// has control characters, which no valid URL does.
fn write_text(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
        headers.insert(name, value);
    }
}

fn read_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: u64::MAX,
            member: 1,
            storage: StorageId { directory: u128::MAX, incarnation: 7 },
            process: 6,
            proof: 5,
            last_index: 10,
            term: 4,
            recipient: 0x8e9e_05c5_2164_694d,
            format: 3,
            is_duplex: true,
            has_leader: false,
            hint: Some("http://a:1".to_owned()),
            lineage: Lineage::decode("1=a,2=b").expect("a valid lineage"),
            timeline: Some((TimelineId(8), TimelineId(9))),
        }
    }

    #[test]
    fn hello_round_trips_through_headers() {
        let hello = hello();
        let mut headers = HeaderMap::new();
        write(&hello, &mut headers);
        assert_eq!(read(&headers), Some(hello));
        headers.remove("x-quorate-directory");
        assert_eq!(read(&headers), None);
    }

    #[test]
    fn urls_need_not_be_ascii() {
        let urls = ["unix:///home/josé/peer".to_owned()];
        let hello = Hello { hint: Some(urls[0].clone()), ..hello() };
        let mut headers = HeaderMap::new();
        write(&hello, &mut headers);
        write_urls(&mut headers, &urls);
        assert_eq!(read(&headers), Some(hello));
        assert_eq!(read_urls(&headers), urls);
    }
}
