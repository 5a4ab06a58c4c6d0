//! v3 over gRPC: messages that are malformed, too large, or have invalid values.

use anyhow::{Context, Result, ensure};

use super::{Case, Target, noise as random};
use quorate_testkit::grpc::{self, framed};

pub(super) const CASES: &[Case] = &[
    ("gRPC requests that etcd refuses by name", refused),
    ("gRPC bytes that are no message", malformed),
    ("gRPC frames that lie about their message", frames),
    ("gRPC requests that are too large", oversized),
    ("gRPC numbers that no enum has", unknown_numbers),
    ("gRPC txns nested a thousand deep", nested),
    ("gRPC random messages to every method", noise),
    ("gRPC watches that ask for nonsense", watches),
    ("gRPC paths and metadata that mean nothing", paths),
];

/// A varint field.
pub(super) fn field(number: u32, value: u64) -> Vec<u8> {
    let mut out = varint(u64::from(number) << 3);
    out.extend(varint(value));
    out
}

pub(super) fn bytes_field(number: u32, value: &[u8]) -> Vec<u8> {
    let mut out = varint(u64::from(number) << 3 | 2);
    out.extend(varint(value.len() as u64));
    out.extend_from_slice(value);
    out
}

/// Encodes a message whose fields are all byte strings.
pub(super) fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let fields = fields.iter().map(|(number, value)| bytes_field(*number, value));
    fields.collect::<Vec<_>>().concat()
}

fn varint(value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encode_length_delimiter(value as usize, &mut out).expect("a vector has room");
    out
}

/// Method, message, expected status code and text. A text that ends with `…` is a prefix.
type Refusal<'a> = (&'a str, Vec<u8>, i32, &'a str);

fn all_refused(target: &Target, cases: &[Refusal<'_>]) -> Result<String> {
    for (path, message, code, text) in cases {
        let found = target.call(path, &framed(message))?;
        matches(&found, *code, text).with_context(|| format!("{path} {:?}", excerpt(message)))?;
    }
    Ok(format!("{} answered as they should be", cases.len()))
}

fn matches((code, text): &(i32, String), expected: i32, wording: &str) -> Result<()> {
    let is_text = match wording.strip_suffix('…') {
        Some(start) => text.starts_with(start),
        None => text == wording,
    };
    ensure!(*code == expected && is_text, "{code} {text:?} instead of {expected} {wording:?}");
    Ok(())
}

fn excerpt(message: &[u8]) -> String {
    message[..message.len().min(60)].escape_ascii().to_string()
}

const NO_KEY: &str = "etcdserver: key is not provided";
const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
const NO_LEASE: &str = "etcdserver: requested lease not found";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const DUPLICATE: &str = "etcdserver: duplicate key given in txn request";

fn txn(success: &[Vec<u8>]) -> Vec<u8> {
    let ops = success.iter().map(|op| bytes_field(2, op));
    ops.collect::<Vec<_>>().concat()
}

fn refused(target: &Target) -> Result<String> {
    let key = |more: &[u8]| [bytes_field(1, b"k"), more.to_vec()].concat();
    let put = |name: &[u8]| bytes_field(2, &bytes_field(1, name));
    let many: Vec<_> = (0..129).map(|n: u32| put(n.to_string().as_bytes())).collect();
    #[rustfmt::skip]
    let cases = [
        ("KV/Range", vec![], 3, NO_KEY),
        ("KV/Put", bytes_field(2, b"v"), 3, NO_KEY),
        ("KV/DeleteRange", vec![], 3, NO_KEY),
        ("KV/Range", key(&field(4, 1 << 40)), 11, FUTURE),
        ("KV/Put", key(&field(3, 77)), 5, NO_LEASE),
        ("KV/Put", key(&[bytes_field(2, b"v"), field(5, 1)].concat()), 3, "etcdserver: value is provided"),
        ("KV/Put", key(&[field(3, 77), field(6, 1)].concat()), 3, "etcdserver: lease is provided"),
        ("KV/Put", [bytes_field(1, b"missing"), field(5, 1)].concat(), 3, "etcdserver: key not found"),
        ("KV/Txn", txn(&[vec![]]), 3, "etcdserver: key not found"),
        ("KV/Txn", txn(&[bytes_field(2, b"")]), 3, NO_KEY),
        ("KV/Txn", bytes_field(1, b""), 3, NO_KEY),
        ("KV/Txn", txn(&many), 3, TOO_MANY_OPS),
        ("KV/Txn", txn(&[put(b"a"), put(b"a")]), 3, DUPLICATE),
        ("KV/Txn", txn(&[put(b"a"), bytes_field(3, &message(&[(1, b"\0"), (2, b"\0")]))]), 3, DUPLICATE),
        ("KV/Compact", field(1, 1 << 40), 11, FUTURE),
        ("Lease/LeaseGrant", field(1, 9_000_000_001), 11, "etcdserver: too large lease TTL"),
        ("Lease/LeaseRevoke", field(1, 77), 5, NO_LEASE),
        ("Maintenance/HashKV", field(1, 1 << 40), 11, FUTURE),
    ];
    all_refused(target, &cases)
}

fn malformed(target: &Target) -> Result<String> {
    const BAD: &str = "grpc: error unmarshalling request: …";
    let varint_without_end = [0x08].iter().chain([0xff; 11].iter()).copied().collect();
    #[rustfmt::skip]
    let cases = [
        // Field number 0, an invalid wire type, and the end of a group that was never started.
        ("KV/Range", vec![0x00, 0x00], 13, BAD),
        ("KV/Range", vec![0x0f], 13, BAD),
        ("KV/Range", vec![0x0c], 13, BAD),
        ("KV/Range", varint_without_end, 13, BAD),
        // A number as key, text as limit, and a length beyond the end of the message.
        ("KV/Range", field(1, 5), 13, BAD),
        ("KV/Range", bytes_field(3, b"1"), 13, BAD),
        ("KV/Put", vec![0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f, b'x'], 13, BAD),
        ("KV/Put", vec![0x0a, 0x05, b'x'], 13, BAD),
        // Deeply nested groups in an unknown field.
        ("KV/Range", [0x7b].repeat(1 << 20), 13, BAD),
        // A name that is not UTF-8.
        ("Maintenance/Downgrade", bytes_field(2, b"\xff\xfe"), 13, "…"),
        ("Lease/LeaseGrant", bytes_field(1, b"soon"), 13, "…"),
    ];
    let refused = all_refused(target, &cases)?;
    // Unknown fields are ignored.
    let unknown = [bytes_field(1, b"k"), bytes_field(500_000_000, b"?")].concat();
    let found = target.call("KV/Range", &framed(&unknown))?;
    matches(&found, 0, "")?;
    Ok(refused)
}

fn frames(target: &Target) -> Result<String> {
    const NOT_ONE: &str = "the request must contain exactly one message";
    const COMPRESSED: &str = "grpc: compressed flag set with identity or empty encoding";
    let valid = framed(&bytes_field(1, b"k"));
    #[rustfmt::skip]
    let cases: [(&[u8], i32, &str); 9] = [
        (b"", 13, "the request contains no message"),
        (b"\0\0\0", 13, "the request contains no message"),
        (&valid[..valid.len() - 1], 13, NOT_ONE),
        (&[&valid[..], b"x"].concat(), 13, NOT_ONE),
        (&valid.repeat(2), 13, NOT_ONE),
        (&valid.repeat(10_000), 13, NOT_ONE),
        (b"\0\xff\xff\xff\xff", 8, "grpc: received message larger than max (4294967295 vs. 2097152)"),
        (&[&[1], &valid[1..]].concat(), 13, COMPRESSED),
        (&[&[0xff], &valid[1..]].concat(), 13, "grpc: received unexpected payload format 255"),
    ];
    for (body, code, text) in &cases {
        let found = target.call("KV/Range", body)?;
        matches(&found, *code, text).with_context(|| excerpt(body))?;
        // Only the refusal is checked, not its text.
        let (other, text) = target.call("Lease/LeaseRevoke", body)?;
        ensure!(other != 0, "LeaseRevoke {} succeeded: {text}", excerpt(body));
    }
    Ok(format!("{} answered as they should be", cases.len() * 2))
}

fn oversized(target: &Target) -> Result<String> {
    const TOO_LARGE: &str = "etcdserver: request is too large";
    const TOO_LONG: &str = "grpc: received message larger than max …";
    let put = |value: usize| message(&[(1, b"big"), (2, &vec![b'x'; value])]);
    let key = |key: usize| bytes_field(1, &vec![b'k'; key]);
    #[rustfmt::skip]
    let cases = [
        ("KV/Put", put(1_572_864), 3, TOO_LARGE),
        ("KV/Put", key(1_572_864), 3, TOO_LARGE),
        ("KV/Txn", txn(&[bytes_field(2, &put(800_000)), bytes_field(2, &put(800_001))]), 3, DUPLICATE),
        ("KV/Txn", txn(&[bytes_field(2, &put(800_000)), bytes_field(2, &key(800_000))]), 3, TOO_LARGE),
        ("KV/Put", put(2_097_152), 8, TOO_LONG),
        ("KV/Put", put(50 << 20), 8, TOO_LONG),
        ("KV/Range", key(3 << 20), 8, TOO_LONG),
        ("Lease/LeaseGrant", bytes_field(9, &vec![0; 3 << 20]), 8, TOO_LONG),
        // Large but allowed.
        ("KV/Put", put(1_500_000), 0, ""),
        ("KV/Put", key(1_000_000), 0, ""),
        ("KV/DeleteRange", message(&[(1, &vec![b'k'; 1_000_000])]), 0, ""),
        ("KV/DeleteRange", message(&[(1, b"big")]), 0, ""),
    ];
    all_refused(target, &cases)
}

fn unknown_numbers(target: &Target) -> Result<String> {
    const SORT: &str = "etcdserver: invalid sort option";
    let key = |more: Vec<u8>| [bytes_field(1, b"kept"), more].concat();
    let huge = u64::MAX;
    let compare = |more: Vec<u8>| bytes_field(1, &[bytes_field(3, b"kept"), more].concat());
    #[rustfmt::skip]
    let cases = [
        ("KV/Range", key(field(5, 3)), 3, SORT),
        ("KV/Range", key(field(5, 1 << 31)), 3, SORT),
        ("KV/Txn", compare(field(1, 99)), 0, ""),
        ("KV/Txn", compare(field(2, 99)), 0, ""),
        ("KV/Txn", compare([field(1, huge), field(2, huge)].concat()), 0, ""),
        ("Maintenance/Downgrade", field(1, 99), 2, "etcdserver: unknown method"),
        // Extreme numbers.
        ("KV/Range", key(field(3, 1 << 63)), 0, ""),
        ("KV/Range", key([field(10, huge), field(11, 1 << 63)].concat()), 0, ""),
        ("KV/Range", key(field(4, huge)), 0, ""),
        ("KV/Compact", field(1, huge), 11, "etcdserver: mvcc: required revision has been compacted"),
        ("Lease/LeaseTimeToLive", field(1, huge), 0, ""),
        ("Lease/LeaseGrant", [field(1, huge), field(2, huge)].concat(), 0, ""),
        ("Lease/LeaseRevoke", field(1, huge), 0, ""),
    ];
    let known = all_refused(target, &cases)?;
    // Any response is accepted.
    for number in [3, 99, huge] {
        let both = [field(1, 1), field(3, number)].concat();
        for message in [field(1, number), field(3, number), both] {
            let (code, _) = target.call("Maintenance/Alarm", &framed(&message))?;
            ensure!(matches!(code, 0 | 2 | 3), "Alarm {number}: code {code}");
        }
    }
    let (_, alarms) = target.call("Maintenance/Alarm", &framed(b""))?;
    ensure!(alarms.is_empty(), "an alarm of an unknown kind was raised");
    Ok(known)
}

fn nested(target: &Target) -> Result<String> {
    let put = bytes_field(2, &bytes_field(1, b"deep"));
    let deep = |levels: usize| {
        (0..levels).fold(txn(std::slice::from_ref(&put)), |inner, _| txn(&[bytes_field(4, &inner)]))
    };
    let wide: Vec<_> =
        (0..60).map(|_| bytes_field(4, &txn(&vec![bytes_field(4, b""); 60]))).collect();
    let cases = [
        ("KV/Txn", deep(1_000), 3, TOO_MANY_OPS),
        ("KV/Txn", deep(50_000), 3, TOO_MANY_OPS),
        ("KV/Txn", deep(100), 3, TOO_MANY_OPS),
        ("KV/Txn", deep(40), 0, ""),
        ("KV/Txn", txn(&wide), 0, ""),
    ];
    all_refused(target, &cases)
}

/// The methods of every service, implemented or not.
#[rustfmt::skip]
const METHODS: [(&str, &str); 5] = [
    ("KV", "Range RangeStream Put DeleteRange Txn Compact"),
    ("Lease", "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases"),
    ("Cluster", "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote"),
    ("Maintenance", "Status Hash HashKV MoveLeader Downgrade"),
    ("Auth", "AuthStatus Authenticate UserAdd RoleAdd RoleGrantPermission"),
];

fn noise(target: &Target) -> Result<String> {
    let (mut refused, mut sent) = (0, 0);
    for (service, methods) in METHODS {
        for (method, round) in methods.split(' ').flat_map(|name| (0..12).map(move |n| (name, n))) {
            let bytes = random(sent, [0, 1, 7, 100, 5_000][round % 5]);
            let body = if round < 10 { framed(&bytes) } else { bytes };
            let (code, _) = target.call(&format!("{service}/{method}"), &body)?;
            refused += u64::from(code != 0);
            sent += 1;
        }
    }
    ensure!(refused > sent / 2, "only {refused} of {sent} were refused");
    Ok(format!("{sent} messages, {refused} refused"))
}

/// The server may answer a message, end the stream, or ignore it, but must not crash.
fn watches(target: &Target) -> Result<String> {
    let create = |fields: Vec<u8>| bytes_field(1, &fields);
    let cancel = |id: u64| bytes_field(2, &field(1, id));
    let mut messages = vec![
        vec![],
        create(vec![]),
        create([bytes_field(1, b"a"), field(3, u64::MAX)].concat()),
        create([bytes_field(1, b"a"), field(3, 1 << 62)].concat()),
        create(message(&[(1, b"b"), (2, b"a")])),
        create([bytes_field(1, b"a"), field(7, 5)].concat()),
        create([bytes_field(1, b"a"), field(7, 5)].concat()),
        create([bytes_field(1, b"a"), field(7, u64::MAX)].concat()),
        create([bytes_field(1, b"a"), field(5, 9), field(5, 9)].concat()),
        cancel(5),
        cancel(5),
        cancel(77),
        cancel(u64::MAX),
        bytes_field(3, b""),
        [create(bytes_field(1, b"a")), cancel(0)].concat(),
    ];
    messages.extend((0..500).map(|_| bytes_field(3, b"")));
    let response_bytes = target.runtime.block_on(watch(target.client, messages))?;
    ensure!(response_bytes > 9, "only {response_bytes} answers");
    for seed in 0..20 {
        let _ = target.call("Watch/Watch", &framed(&random(seed, 50)));
    }
    Ok(format!("{response_bytes} bytes and more of answers"))
}

async fn watch(port: u16, messages: Vec<Vec<u8>>) -> Result<usize> {
    let request = grpc::request("/etcdserverpb.Watch/Watch").body(())?;
    let mut sender = grpc::connect(port).await?;
    let (response, mut stream) = sender.send_request(request, false)?;
    for message in messages {
        stream.send_data(framed(&message).into(), false)?;
    }
    // A valid request after all invalid ones.
    let last = bytes_field(1, &[bytes_field(1, b"z"), field(7, 4_711)].concat());
    stream.send_data(framed(&last).into(), false)?;
    let mut body = response.await?.into_body();
    let mut received = Vec::new();
    let expected = field(2, 4_711);
    while !received.windows(expected.len()).any(|found| found == expected) {
        let data = tokio::time::timeout(super::END_LIMIT, body.data()).await?;
        let data = data.context("the stream ended before the last watch was answered")??;
        body.flow_control().release_capacity(data.len())?;
        received.extend_from_slice(&data);
    }
    Ok(received.len())
}

fn paths(target: &Target) -> Result<String> {
    let call = |path: &str, metadata: &[(&str, &[u8])]| {
        let range = framed(&bytes_field(1, b"k"));
        let response = grpc::call(target.client, path, &range, metadata);
        target.runtime.block_on(response)
    };
    let long = format!("/etcdserverpb.KV/{}", "R".repeat(20_000));
    #[rustfmt::skip]
    let cases = [
        ("/etcdserverpb.KV/Rang", "unknown method Rang for service etcdserverpb.KV"),
        ("/etcdserverpb.Kv/Range", "unknown service etcdserverpb.Kv"),
        ("/etcdserverpb.KV/Range/x", "unknown service etcdserverpb.KV/Range"),
        ("/x", "…"),
        ("/", "…"),
        (&long, "…"),
    ];
    for (path, text) in cases {
        matches(&call(path, &[])?, 12, text).with_context(|| path.to_owned())?;
    }
    let of = |name, value| call("/etcdserverpb.KV/Range", &[(name, value)]);
    let version = of("client-api-version", b"\xff")?;
    matches(&version, 3, "etcdserver: invalid client api version")?;
    matches(&of("hasleader", b"true")?, 0, "")?;
    for (name, value) in [
        ("grpc-timeout", &b"99999999999999999999H"[..]),
        ("grpc-timeout", b"soon"),
        ("grpc-encoding", b"zip"),
        ("token", b"\xff\xfe"),
        ("authorization", b"Bearer"),
    ] {
        of(name, value).with_context(|| name.to_owned())?;
    }
    Ok(format!("{} answered as they should be", cases.len() + 7))
}
