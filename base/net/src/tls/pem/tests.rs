//! Each kind of file, as editors and shells leave it.

use rcgen::{CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair};

use super::*;
use crate::tls::fixtures;

type Save = fn(&str) -> Vec<u8>;
type Read = fn(&Pem) -> Result<Vec<Vec<u8>>, PemError>;

const SAVES: [(&str, Save); 13] = [
    ("unchanged", |text| text.into()),
    ("CRLF", |text| text.replace('\n', "\r\n").into()),
    ("CR", |text| text.replace('\n', "\r").into()),
    ("byte order mark", |text| format!("\u{feff}{text}").into()),
    ("trailing spaces", |text| text.replace('\n', " \t\n").into()),
    ("indentation", |text| format!("  {}", text.replace('\n', "\n\t ")).into()),
    ("no last newline", |text| text.trim_end().into()),
    ("one line", |text| text.replace('\n', " ").into()),
    ("lower case", |text| text.lines().map(lowercase_marker).collect::<String>().into()),
    ("comments", |text| [b"Zo\xeb's: 0\n-----\n", text.as_bytes(), b"# end\n"].concat()),
    ("final zero", |text| format!("{text}\0").into()),
    ("UTF-16LE", |text| utf_16(text, u16::to_le_bytes)),
    ("UTF-16BE", |text| utf_16(text, u16::to_be_bytes)),
];

fn lowercase_marker(line: &str) -> String {
    if line.starts_with("-----") { line.to_lowercase() + "\n" } else { format!("{line}\n") }
}

fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect()
}

fn certificates(pem: &Pem) -> Result<Vec<Vec<u8>>, PemError> {
    Ok(pem.certificates()?.iter().map(|der| der.to_vec()).collect())
}

fn lists(pem: &Pem) -> Result<Vec<Vec<u8>>, PemError> {
    Ok(pem.revocation_lists()?.into_iter().map(<[u8]>::to_vec).collect())
}

fn private_key(pem: &Pem) -> Result<Vec<Vec<u8>>, PemError> {
    Ok(vec![pem.private_key()?.secret_der().to_vec()])
}

fn public_key(pem: &Pem) -> Result<Vec<Vec<u8>>, PemError> {
    Ok(vec![pem.public_key()?])
}

/// One entry.
struct Sample {
    text: String,
    der: Vec<u8>,
}

fn certificate() -> Sample {
    let key = KeyPair::generate().expect("a key");
    let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
    Sample { text: certificate.pem(), der: certificate.der().to_vec() }
}

fn list() -> Sample {
    let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().expect("a key"));
    let params = CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2026, 1, 1),
        next_update: rcgen::date_time_ymd(2060, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = params.signed_by(&issuer).expect("a list");
    Sample { text: list.pem().expect("PEM"), der: list.der().to_vec() }
}

fn key() -> Sample {
    let key = KeyPair::generate().expect("a key");
    Sample { text: key.serialize_pem(), der: key.serialize_der() }
}

fn bundles() -> [(Read, [Sample; 2]); 2] {
    [(certificates, [certificate(), certificate()]), (lists, [list(), list()])]
}

#[track_caller]
fn assert_error(read: Read, file: impl AsRef<[u8]>, cause: &str) {
    let error = read(&Pem::parse(file.as_ref())).expect_err(cause).to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn every_kind_of_file_reads_the_same_however_it_was_saved() {
    let pair = KeyPair::generate().unwrap();
    let point = rcgen::PublicKeyData::der_bytes(&pair).to_vec();
    let kinds: [(Read, Sample); 4] = [
        (certificates, certificate()),
        (lists, list()),
        (private_key, key()),
        (public_key, Sample { text: pair.public_key_pem(), der: point }),
    ];
    for (read, sample) in kinds {
        for (name, save) in SAVES {
            let found = read(&Pem::parse(&save(&sample.text))).expect(name);
            assert_eq!(found, std::slice::from_ref(&sample.der), "{name}");
        }
    }
}

/// `cat` can leave a marker in the middle of a line (PEM-1).
#[test]
fn joined_files_yield_both_entries_or_name_the_cause() {
    for (read, [first, second]) in bundles() {
        for (first_name, save_first) in SAVES {
            for (second_name, save_second) in SAVES {
                let file = [save_first(&first.text), save_second(&second.text)].concat();
                let has_utf_16 = [first_name, second_name].concat().contains("UTF-16");
                if has_utf_16 && first_name != second_name {
                    assert_error(read, &file, "mixes UTF-16");
                    continue;
                }
                let found = read(&Pem::parse(&file));
                let found = found.unwrap_or_else(|error| panic!("{first_name}: {error}"));
                let expected = [first.der.clone(), second.der.clone()];
                assert_eq!(found, expected, "{first_name}, {second_name}");
            }
        }
    }
}

/// PEM-1. Up to five dashes could be a comment.
#[test]
fn a_truncated_bundle_is_refused() {
    for (read, [first, second]) in bundles() {
        for length in "-----B".len()..second.text.trim_end().len() {
            let part = &second.text[..length];
            assert_error(read, format!("{}{part}", first.text), "may be truncated");
            let file = format!("{part}{}", first.text);
            assert!(read(&Pem::parse(file.as_bytes())).is_err(), "{file}");
        }
        assert_error(read, format!("{}{}", first.text, &second.text[3..]), "no valid BEGIN line");
    }
}

/// A skipped revocation list would let clients in (PEM-1).
#[test]
fn an_unreadable_entry_fails_the_whole_bundle() {
    for (read, [first, second]) in bundles() {
        let label = first.text["-----BEGIN ".len()..].split('-').next().unwrap();
        let line = first.text.lines().count() + 1;
        for (entry, cause) in [
            (encode(label, &second.der[..100]), "the entry cannot be parsed"),
            (encode(label, &second.der.repeat(2)), "the entry has extra data"),
            (encode("OLD", &second.der), "the entry has an unknown label"),
            (second.text.replacen("\nM", "\n*", 1), "the entry is not valid base64"),
            (format!("# end of file{}", second.text), "other text precedes the BEGIN marker"),
            (fixtures::text("pkcs7.pem"), "the entry is PKCS #7"),
        ] {
            assert_error(read, first.text.clone() + &entry, &format!("line {line}: {cause}"));
        }
        let unmarked = second.text.replace("-----", "—–");
        let cause = "base64 data has no valid BEGIN and END lines";
        assert_error(read, first.text.clone() + &unmarked, &format!("line {}: {cause}", line + 1));
        assert_error(read, unmarked + &first.text, &format!("line 2: {cause}"));
        assert_error(read, [first.text.as_bytes(), &second.der].concat(), "mixes PEM and DER");
        assert_error(read, [&second.der, first.text.as_bytes()].concat(), "mixes PEM and DER");
    }
    assert_error(lists, format!("{}#{}", list().text, list().text), "other text precedes");
    assert_error(certificates, fixtures::text("trust-settings.pem"), "trust settings");
}

/// Operators disable a CA by commenting it out (PEM-2).
#[test]
fn comments_do_not_count() {
    let old = certificate();
    let current = certificate();
    for comment in [
        old.text.lines().map(|line| format!("# {line}\n")).collect(),
        old.text.lines().map(|line| format!("// {line}\n")).collect(),
        format!("#{}", old.text),
        "Paste between -----BEGIN CERTIFICATE----- and -----END CERTIFICATE-----\n".to_owned(),
        "Each entry begins with -----BEGIN CERTIFICATE-----\n".to_owned(),
        "-----BEGIN TEAM A-----\n".to_owned(),
    ] {
        let file = format!("{comment}{}-----END TEAM A-----\n", current.text);
        let found = certificates(&Pem::parse(file.as_bytes())).expect(&comment);
        assert_eq!(found, std::slice::from_ref(&current.der), "{comment}");
    }
}

#[test]
fn one_file_may_have_entries_of_all_kinds() {
    let samples = [key(), certificate(), list()];
    let mut file = encode("DH PARAMETERS", &[0x30, 0]) + &fixtures::text("encrypted-sec1.key");
    file.extend(samples.iter().map(|sample| sample.text.as_str()));
    let pem = Pem::parse(file.as_bytes());
    for (read, sample) in [private_key, certificates, lists].into_iter().zip(samples) {
        assert_eq!(read(&pem).unwrap(), [sample.der]);
    }
}

#[test]
fn revocation_lists_may_be_der() {
    let first = list().der;
    let second = list().der;
    let file = [&first[..], b"\n", &second, b"\r\n"].concat();
    assert_eq!(lists(&Pem::parse(&file)).unwrap(), [first.clone(), second.clone()]);
    for file in [&file[..file.len() - 3], &first[..100]] {
        assert_error(lists, file, "incomplete or invalid revocation list");
    }
}

#[test]
fn older_labels_of_certificates_count() {
    let Sample { text, der } = certificate();
    assert_eq!(encode("CERTIFICATE", &der), text);
    for label in ["X509 CERTIFICATE", "X.509 CERTIFICATE", "TRUSTED CERTIFICATE"] {
        let found = certificates(&Pem::parse(encode(label, &der).as_bytes())).unwrap();
        assert_eq!(found, std::slice::from_ref(&der));
    }
}

#[test]
fn the_label_of_a_key_does_not_decide_its_encoding() {
    for name in ["rsa-2048.key", "rsa-2048-pkcs1.key", "version-1.key"] {
        let key = Pem::parse(fixtures::text(name).as_bytes()).private_key().unwrap();
        for label in ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY"] {
            let found = Pem::parse(encode(label, key.secret_der()).as_bytes()).private_key();
            let found = found.unwrap();
            assert_eq!(found, key);
            rustls::crypto::aws_lc_rs::sign::any_supported_type(&found).unwrap();
        }
    }
}

#[test]
fn files_in_other_formats_are_named() {
    let pkcs_7 = entry::scan(&fixtures::text("pkcs7.pem")).remove(0).content.unwrap();
    assert_error(certificates, pkcs_7, "PKCS #7");
    assert_error(certificates, certificate().der, "is DER, not PEM");
    assert_error(certificates, &utf_16(&certificate().text, u16::to_le_bytes)[2..], "UTF-16");
    assert_error(certificates, key().text, "no PEM certificate found");
    assert_error(lists, "", "no certificate revocation list found");
    assert_error(private_key, key().der, "is DER, not PEM");
    assert_error(private_key, &key().text[..100], "may be truncated");
    assert_error(private_key, fixtures::text("encrypted.key"), "is encrypted");
    assert_error(private_key, fixtures::text("encrypted-sec1.key"), "is encrypted");
    assert_error(private_key, fixtures::text("rsa-1024.key"), "RSA key of 1024 bits");
    assert_error(public_key, fixtures::text("rsa-1024.crt"), "RSA key of 1024 bits");
    assert_error(public_key, key().text, "no PEM public key found");
}
