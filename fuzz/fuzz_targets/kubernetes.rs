//! Two values as Kubernetes stores them: each is printed or refused, and they can be compared.
#![no_main]

use quorate_kubernetes::{Summary, View, decode};

/// The beginnings of values, so that most inputs get past the envelope.
const HEADS: [&[u8]; 5] = [
    b"",
    b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12",
    b"k8s\0\x0a\x38\x0a\x1capiextensions.k8s.io/v1beta1\x12\x18CustomResourceDefinition\x12",
    br#"{"apiVersion":"v1","kind":"Secret","data":"#,
    b"\xd9\xd9\xf7\xa3\x4aapiVersion\x42v1\x44kind\x41W\x41a",
];

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let [pick, split, rest @ ..] = bytes else {
        return;
    };
    let head = HEADS[usize::from(*pick) % HEADS.len()];
    let (first, second) = rest.split_at(rest.len().min(usize::from(*split)));
    let [first, second] = [first, second].map(|rest| decode(&[head, rest].concat())?.ok());
    for object in first.iter().chain(&second) {
        let yaml = object.yaml(1, View::default()).unwrap_or_default();
        assert!(!yaml.contains(|c: char| c.is_control() && c != '\n'));
        let _ = (object.is_generated(), object.manifest(true));
    }
    if let Some((first, second)) = first.zip(second) {
        let summary = Summary::of(Some(&first), &second);
        assert!(!summary.text.contains(char::is_control));
    }
});
