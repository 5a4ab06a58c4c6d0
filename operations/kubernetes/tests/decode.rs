//! Formats, limits and differences. The interop tests compare every kind with a real API server.

use quorate_kubernetes::{DecodeLimits, Error, Object, Omission, Summary, View, decode, is_object};
use serde_json::{Value, json};

fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 128 {
        bytes.push(value as u8 | 128);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

/// Encodes a field of protobuf that has a length.
fn field(number: usize, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [&varint(number << 3 | 2), &varint(content.len()), content].concat()
}

fn protobuf(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let names = [field(1, api_version), field(2, kind)].concat();
    [b"k8s\0", &field(1, names)[..], &field(2, object)].concat()
}

/// A Deployment with a name, a creation time, `replicas: 0` and an empty `paused`.
fn deployment() -> Vec<u8> {
    let metadata = [field(1, "web"), field(2, ""), field(8, [8, 60, 16, 0])];
    let object = [field(1, metadata.concat()), field(2, [8, 0, 56, 0])];
    protobuf("apps/v1", "Deployment", &object.concat())
}

fn yaml(value: &[u8]) -> Result<String, Error> {
    let object = decode(value).expect("it is from Kubernetes")?;
    object.yaml(7, View::default())
}

fn object(kind: &str, mut fields: Value) -> Object {
    (fields["apiVersion"], fields["kind"]) = ("v1".into(), kind.into());
    let object = decode(fields.to_string().as_bytes()).expect("it is from Kubernetes");
    object.expect("it is valid")
}

fn changes(kind: &str, before: Value, after: Value, view: View) -> Vec<String> {
    let changes = object(kind, after).changes_since(&object(kind, before), view);
    let changes = changes.expect("they are small");
    changes.iter().map(ToString::to_string).collect()
}

#[test]
fn a_zero_is_shown_only_where_it_has_a_meaning() {
    let expected = r#"apiVersion: apps/v1
kind: Deployment
metadata:
  creationTimestamp: "1970-01-01T00:01:00Z"
  name: web
  resourceVersion: "7"
spec:
  replicas: 0
"#;
    assert_eq!(yaml(&deployment()).unwrap(), expected);
}

/// DECODE-2.
#[test]
fn unknown_kinds_and_fields_are_shown_by_number() {
    let object = [field(1, field(1, "web")), field(2, "a"), field(2, [255])].concat();
    let expected = "'#1':\n  '#1': web\n'#2':\n- a\n- (base64) /w==\n";
    let text = yaml(&protobuf("apps.example.com/v1", "Deployment", &object)).unwrap();
    assert!(text.starts_with(expected), "{text}");

    // A new field, a known one with another type, and both in a volume, whose source is flat.
    let volume = [field(99, "outer"), field(2, field(99, "inner")), vec![8, 1]];
    let pod = protobuf("v1", "Pod", &field(2, field(1, volume.concat())));
    let expected = "  volumes:\n  - '#1': 1\n    '#99': outer\n    (#2)#99: inner\n";
    assert!(yaml(&pod).unwrap().ends_with(expected));
}

#[test]
fn cbor_has_text_as_bytes_and_short_floats() {
    let value =
        b"\xd9\xd9\xf7\xa4\x4aapiVersion\x42v1\x44kind\x41W\x41f\xf9\x3e\x00\x41b\xd6\x41\xff";
    let expected = "apiVersion: v1\nb: /w==\nf: 1.5\nkind: W\n";
    assert_eq!(yaml(value).unwrap(), expected);
}

#[test]
fn json_keeps_integers_beyond_the_precision_of_floats() {
    let text = yaml(b"{\"a\":9007199254740993,\"apiVersion\":\"v1\",\"kind\":\"W\"}\n");
    assert!(text.unwrap().starts_with("a: 9007199254740993\n"));
}

#[test]
fn an_encrypted_value_names_its_provider_and_key() {
    let error = yaml(b"k8s:enc:kms:v2:vault\x1b:\xff:\0").unwrap_err();
    let expected = r#"encrypted by provider "kms" with key "vault\u{1b}""#;
    assert_eq!(error.to_string(), expected);
    let endless = yaml(&[&b"k8s:enc:"[..], &[b'a'; 100_000]].concat());
    assert!(endless.unwrap_err().to_string().len() < 400);
}

#[test]
fn values_of_other_programs_are_left_alone() {
    for value in ["", "k8s", "text", "{", "[1]", r#"{"kind":"cat"}"#, r#"{"kind":"c"#] {
        assert!(decode(value.as_bytes()).is_none(), "{value}");
        assert!(!is_object(value.as_bytes()), "{value}");
    }
    assert!(is_object(&deployment()) && is_object(b"k8s:enc:"));
}

/// DECODE-1.
#[test]
fn damage_is_reported_and_causes_no_panic() {
    let json = br#"{"apiVersion":"v1","kind":"W","a":[1,"b"]}"#.to_vec();
    let cbor = b"\xd9\xd9\xf7\xa3\x4aapiVersion\x42v1\x44kind\x41W\x41a\x82\x01\x41b".to_vec();
    for value in [deployment(), json, cbor] {
        let cut = yaml(&value[..value.len() - 1]);
        assert!(matches!(cut, Err(Error::Damaged { .. })), "{cut:?}");
        let original = decode(&value).unwrap().unwrap();
        for (at, byte) in (0..value.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = value.clone();
            changed[at] = byte;
            if let Some(Ok(object)) = decode(&changed) {
                object.yaml(1, View::default()).unwrap();
                object.changes_since(&original, View::default()).unwrap();
                Summary::of(Some(&original), &object);
                let _ = object.manifest(true);
            }
        }
    }
}

/// DECODE-1.
#[test]
fn nesting_far_beyond_the_limit_is_refused() {
    const LEVELS: usize = 5_000;
    let nest = |number| (0..LEVELS).fold(Vec::new(), |inner, _| field(number, inner));
    // spec.validation.openAPIV3Schema.not.not…
    let definition = field(2, field(5, field(1, nest(28))));
    let group = "apiextensions.k8s.io/v1beta1";
    for value in [
        protobuf(group, "CustomResourceDefinition", &definition),
        format!(r#"{{"kind":"W","apiVersion":"v1","a":{}"#, "[".repeat(LEVELS)).into_bytes(),
        [&b"\xd9\xd9\xf7"[..], &[0x81; LEVELS], &[0]].concat(),
    ] {
        assert_eq!(yaml(&value), Err(Error::TooDeep));
    }
    // Without a schema, the rest need not be a message.
    assert!(yaml(&protobuf("v9", "W", &nest(1))).unwrap().contains("(base64)"));
}

/// DECODE-1.
#[test]
fn values_and_texts_far_beyond_the_limits_are_refused() {
    let large = protobuf("v1", "ConfigMap", &field(9, vec![0; 40 << 20]));
    assert_eq!(yaml(&large), Err(Error::TooLarge));

    let with_items = |item: &str| {
        let items = item.repeat(300_000);
        format!(r#"{{"apiVersion":"v1","kind":"W","a":[{items}0]}}"#)
    };
    let error = |value: &[u8]| decode(value).unwrap().err();
    assert_eq!(error(with_items("{},").as_bytes()), Some(Error::TooLarge));
    assert_eq!(error(with_items("0,").as_bytes()), Some(Error::TooLarge));
    assert_eq!(error(with_items("").replace('W', &r#"\"{,"#.repeat(300_000)).as_bytes()), None);
    // A list of 3,145,728 zeros, and a string of as many.
    for (head, expected) in [(0x9a, Some(Error::TooLarge)), (0x7a, None)] {
        let object = b"\xd9\xd9\xf7\xa3\x6aapiVersion\x62v1\x64kind\x61W\x61a";
        assert_eq!(
            error(&[object, &[head, 0, 0x30, 0, 0][..], &vec![0; 3 << 20]].concat()),
            expected
        );
    }
    let subsets = protobuf("v1", "Endpoints", &field(2, []).repeat(1_000_000));
    assert_eq!(error(&subsets), Some(Error::TooLarge));

    let indented = (0..120).fold(json!(vec![0; 200_000]), |inner, _| json!({"a": inner}));
    let text = object("W", indented).yaml(1, View::default());
    assert_eq!(text, Err(Error::TooLarge));
    let long_paths = object("W", json!({"k".repeat(1 << 20): vec![0; 100_000]}));
    let changes = long_paths.changes_since(&object("W", json!({})), View::default());
    assert_eq!(changes, Err(Error::TooLarge));
}

/// DECODE-3.
#[test]
fn the_data_of_a_secret_is_hidden_until_it_is_asked_for() {
    let secret = |text: &str| {
        let annotations = json!({"example.com/original": text});
        let data = json!({"same": "private", "key": text});
        json!({"data": data, "future": [text], "metadata": {"annotations": annotations}})
    };
    let (old, new) = (secret("private 1"), secret("private 2"));
    for secrets in [false, true] {
        let view = View { secrets, ..View::default() };
        let text = object("Secret", old.clone()).yaml(1, view).unwrap();
        assert_eq!(text.matches("private").count(), 4 * usize::from(secrets));
        let changes = changes("Secret", old.clone(), new.clone(), view);
        assert_eq!(changes.len(), 3);
        assert!(changes.iter().all(|change| change.contains("private") == secrets));
    }
}

#[test]
fn managed_fields_are_shown_on_request() {
    let [old, new] = [1, 2]
        .map(|time| json!({"metadata": {"managedFields": [{"manager": "kubectl", "time": time}]}}));
    let mut view = View::default();
    assert!(changes("W", old.clone(), new.clone(), view).is_empty());
    view.managed_fields = true;
    let expected = ["metadata.managedFields[kubectl].time 1 → 2"];
    assert_eq!(changes("W", old, new, view), expected);
}

#[test]
fn items_are_matched_by_name_unless_their_order_has_changed() {
    let list = |names: &[&str]| {
        let items: Vec<_> = names.iter().map(|name| json!({"name": name})).collect();
        json!({"l": items})
    };
    let changes = |before, after| changes("W", list(before), list(after), View::default());
    let expected = ["l[a].name a → (none)", "l[c].name (none) → c"];
    assert_eq!(changes(&["a", "b"], &["c", "b"]), expected);
    let expected = ["l[0].name a → b", "l[1].name b → a"];
    assert_eq!(changes(&["a", "b"], &["b", "a"]), expected);
    assert_eq!(changes(&["a"], &["a", "a"]), ["l[1].name (none) → a"]);
}

#[test]
fn empty_values_and_changes_of_type_are_differences() {
    let before = json!({"a": {}, "b": 1, "c": {}, "d.e": "1"});
    let after = json!({"a": [], "b": {"x": 1}, "c": {"x": null}, "d.e": 1, "f": {}});
    let expected = [
        "a {} → []",
        "b 1 → (none)",
        "b.x (none) → 1",
        "c.x (none) → null",
        r#"["d.e"] "1" → 1"#,
        "f (none) → {}",
    ];
    assert_eq!(changes("W", before, after, View::default()), expected);
}

#[test]
fn conditions_are_matched_by_type_in_any_order() {
    let conditions = |list: [(&str, &str); 2]| json!({"conditions": list.map(|(name, status)| json!({"type": name, "status": status}))});
    let since_first =
        |after| changes("W", conditions([("A", "a"), ("B", "b")]), after, View::default());
    let updated = since_first(conditions([("B", "b"), ("A", "c")]));
    assert_eq!(updated, ["conditions[A].status a → c"]);
    assert_eq!(since_first(conditions([("B", "b"), ("A", "a")])).len(), 4);
}

fn summary(kind: &str, before: Value, after: Value) -> Summary {
    Summary::of(Some(&object(kind, before)), &object(kind, after))
}

#[test]
fn a_summary_begins_with_the_spec_and_leaves_out_derived_fields() {
    let version = |number: u32| {
        let metadata = json!({"generation": number, "labels": {"a": number}});
        json!({"metadata": metadata, "spec": {"replicas": number}, "status": {"ready": number}})
    };
    let text = "spec.replicas 3 → 0, status.ready 3 → 0, metadata.labels.a 3 → 0";
    assert_eq!(summary("W", version(3), version(0)).text, text);
    let created = Summary::of(None, &object("W", version(3)));
    assert_eq!(created.text, "created W");
    let terminating = json!({"metadata": {"deletionTimestamp": "now"}});
    let text = summary("W", version(3), terminating).text;
    assert_eq!(text, "deletion requested");
    let [old, new] = ["old", "new"].map(|text| json!({"data": {"a": text}}));
    let text = summary("Secret", old, new).text;
    assert_eq!(text, "data.a (hidden) → (hidden, changed)");
}

#[test]
fn a_summary_far_beyond_the_limits_is_one_short_line() {
    let long = "é\n".repeat(10_000);
    let text = summary("W", json!({}), json!({long.clone(): long})).text;
    assert!(text.chars().count() < 300 && !text.contains('\n'));
    let text = summary("W", json!({}), json!({"a": vec![1; 10_000]})).text;
    assert!(text.ends_with("a[2] (none) → 1, and 9997 more"), "{text}");
}

#[test]
fn only_a_new_renewal_time_is_a_renewal() {
    let lease = |holder, time| json!({"spec": {"holderIdentity": holder, "renewTime": time}});
    assert!(summary("Lease", lease("a", 1), lease("a", 2)).is_renewal);
    assert!(!summary("Lease", lease("a", 1), lease("b", 2)).is_renewal);
    assert!(!summary("W", lease("a", 1), lease("a", 2)).is_renewal);
}

#[test]
fn the_manager_is_the_latest_owner_of_a_changed_field() {
    let version = |times: [&str; 2], replicas, image| {
        let containers = json!({r#"k:{"name":"web"}"#: {"f:image": {}}});
        let entries = json!([
            {"manager": "scaler", "time": times[0], "fieldsV1": {"f:replicas": {}}},
            {"manager": "helm", "time": times[1], "fieldsV1": {"f:containers": containers}},
        ]);
        let containers = json!([{"name": "web", "image": image}]);
        let metadata = json!({"managedFields": entries});
        json!({"metadata": metadata, "replicas": replicas, "containers": containers})
    };
    let manager = |after| summary("W", version(["1", "1"], 3, "a"), after).manager;
    assert_eq!(manager(version(["2", "1"], 0, "a")), "scaler");
    // Within the same second, no entry changes.
    assert_eq!(manager(version(["1", "1"], 0, "a")), "scaler");
    assert_eq!(manager(version(["1", "1"], 3, "b")), "helm");
    assert_eq!(manager(version(["1", "1"], 0, "b")), "");
    let mut labelled = version(["1", "1"], 3, "a");
    labelled["metadata"]["labels"] = json!({"a": "b"});
    assert_eq!(manager(labelled), "");
}

#[test]
fn the_search_for_a_manager_ends_after_a_limited_number_of_fields() {
    let version = |last: u32| {
        let names = (10_000..40_000).map(|at| (format!("f:{at}"), json!({})));
        let entry = json!({"manager": "m", "time": "1", "fieldsV1": names.collect::<Value>()});
        json!({"metadata": {"managedFields": [entry]}, "39999": last})
    };
    assert_eq!(summary("W", version(1), version(2)).manager, "");
}

fn manifest(kind: &str, fields: Value) -> (String, String) {
    let manifest = object(kind, fields).manifest(true).expect("it has one");
    (manifest.yaml, manifest.warnings.join("\n"))
}

/// MANIFEST-1.
#[test]
fn a_manifest_has_no_fields_of_the_server() {
    let (yaml, warnings) = manifest(
        "Service",
        json!({
            "metadata": {
                "name": "web", "namespace": "shop", "uid": "1", "managedFields": [{}],
                "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"},
                "finalizers": ["orphan", "example.com/keep"],
                "ownerReferences": [{"kind": "App", "name": "shop"}],
            },
            "spec": {
                "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"],
                "ports": [{"port": 80, "nodePort": 30080}],
            },
            "status": {},
        }),
    );
    let expected = "apiVersion: v1
kind: Service
metadata:
  finalizers:
  - example.com/keep
  name: web
  namespace: shop
spec:
  ports:
  - port: 80
";
    assert_eq!(yaml, expected);
    assert!(warnings.contains("instead of 30080") && warnings.contains("App shop"));
    let chosen = json!({
        "metadata": {"managedFields": [{"fieldsV1": {"f:spec": {"f:clusterIP": {}}}}]},
        "spec": {
            "clusterIP": "10.0.0.10", "allocateLoadBalancerNodePorts": false,
            "ports": [{"port": 53, "nodePort": 30053}],
        },
    });
    let (yaml, warnings) = manifest("Service", chosen);
    assert!(yaml.contains("30053") && warnings.contains("clusterIP (previously 10.0.0.10)"));
    let (headless, _) = manifest("Service", json!({"spec": {"clusterIP": "None"}}));
    assert!(headless.contains("clusterIP: None"));
    let (_, warnings) = manifest("ConfigMap", json!({"data": {"a": "a".repeat(1 << 20)}}));
    assert!(warnings.contains("--server-side"));
    let claim = json!({"spec": {"volumeName": "pv-1"}});
    let (yaml, warnings) = manifest("PersistentVolumeClaim", claim);
    assert!(yaml.contains("pv-1") && warnings.contains("Pending until volume pv-1"));
}

#[test]
fn a_job_keeps_only_a_manual_selector() {
    let job = |is_manual| {
        let template = json!({"metadata": {"labels": {"controller-uid": "uid-1", "a": "b"}}});
        let selector = json!({"matchLabels": {"controller-uid": "uid-1"}});
        let spec = json!({"manualSelector": is_manual, "selector": selector, "template": template});
        manifest("Job", json!({"spec": spec})).0
    };
    assert!(!job(false).contains("uid-1") && job(false).contains("a: b"));
    assert_eq!(job(true).matches("uid-1").count(), 2);
}

fn stored_manifest(api_version: &str, kind: &str, object: &[u8]) -> String {
    let object = decode(&protobuf(api_version, kind, object)).expect("it is from Kubernetes");
    object.expect("it is valid").manifest(false).expect("it has one").yaml
}

#[test]
fn a_csi_driver_with_the_defaults_of_1_37_has_a_manifest() {
    let object = [field(1, field(1, "disks")), field(2, [8, 1, 11 << 3, 0])].concat();
    let yaml = stored_manifest("storage.k8s.io/v1", "CSIDriver", &object);
    let spec = "spec:\n  attachRequired: true\n  preventPodSchedulingIfMissing: false\n";
    assert!(yaml.ends_with(spec), "{yaml}");
}

#[test]
fn a_mutating_admission_policy_has_a_manifest_in_a_version_that_is_served() {
    let group = "admissionregistration.k8s.io";
    let mutation = [field(2, "JSONPatch"), field(4, field(1, "patches"))].concat();
    let spec = "spec:
  mutations:
  - jsonPatch:
      expression: patches
    patchType: JSONPatch
";
    // As in Kubernetes 1.37, 1.36 and 1.35.
    for (stored, written) in [("v1", "v1"), ("v1beta1", "v1"), ("v1beta1", "v1beta1")] {
        let metadata = field(17, field(3, format!("{group}/{written}")));
        let object = [field(1, metadata), field(2, field(4, &mutation))].concat();
        let yaml =
            stored_manifest(&format!("{group}/{stored}"), "MutatingAdmissionPolicy", &object);
        assert!(yaml.starts_with(&format!("apiVersion: {group}/{written}\n")), "{yaml}");
        assert!(yaml.ends_with(spec), "{yaml}");
    }
}

#[test]
fn a_kind_that_a_newer_version_has_removed_still_has_a_manifest() {
    let object = field(1, field(1, "old"));
    for (api_version, kind) in [
        ("storagemigration.k8s.io/v1alpha1", "StorageVersionMigration"),
        ("scheduling.k8s.io/v1alpha2", "Workload"),
    ] {
        assert!(stored_manifest(api_version, kind, &object).contains("name: old"), "{kind}");
    }
}

/// MANIFEST-2.
#[test]
fn an_object_with_hidden_or_unknown_fields_has_no_manifest() {
    let secret = object("Secret", json!({"data": {"a": "b"}}));
    assert_eq!(secret.manifest(false).unwrap_err(), Omission::Secret);
    assert!(secret.manifest(true).unwrap().yaml.contains("a: b"));
    let with_unknown_field_in = |number| {
        let value = protobuf("apps/v1", "Deployment", &field(number, field(99, "x")));
        decode(&value).unwrap().unwrap().manifest(false)
    };
    let omission = Omission::UnknownField("spec.#99".into());
    assert_eq!(with_unknown_field_in(2).unwrap_err(), omission);
    // The status is not part of a manifest.
    assert!(with_unknown_field_in(3).is_ok());
    assert!(manifest("W", json!({"#99": 1})).0.contains("#99"));
}

#[test]
fn a_definition_is_converted_to_v1() {
    let stored = json!({
        "apiVersion": "apiextensions.k8s.io/v1beta1",
        "kind": "CustomResourceDefinition",
        "spec": {
            "version": "v1",
            "versions": [{"name": "v1"}],
            "preserveUnknownFields": false,
            "validation": {"openAPIV3Schema": {"type": "object"}},
            "additionalPrinterColumns": [{"JSONPath": ".spec.size"}],
            "conversion": {"webhookClientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]},
        },
    });
    let expected = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
spec:
  conversion:
    webhook:
      clientConfig:
        url: u
      conversionReviewVersions:
      - v1
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.size
    name: v1
    schema:
      openAPIV3Schema:
        type: object
";
    let object = decode(stored.to_string().as_bytes()).unwrap().unwrap();
    assert_eq!(object.manifest(false).unwrap().yaml, expected);
}

#[test]
fn objects_that_controllers_create_are_recognised() {
    let is_generated = |kind, metadata| object(kind, json!({"metadata": metadata})).is_generated();
    let owned = |is_controller| json!({"ownerReferences": [{"controller": is_controller}]});
    assert!(is_generated("Pod", owned(true)) && !is_generated("Pod", owned(false)));
    assert!(!is_generated("PersistentVolumeClaim", owned(true)));
    assert!(is_generated("Event", json!({})));
    let automatic = json!({"labels": {"kube-aggregator.kubernetes.io/automanaged": "true"}});
    assert!(is_generated("APIService", automatic) && !is_generated("APIService", json!({})));
    assert!(is_generated("ServiceAccount", json!({"name": "default"})));
    let annotated = json!({"name": "default", "annotations": {"role": "a"}});
    assert!(!is_generated("ServiceAccount", annotated));
    assert!(!is_generated("Endpoints", json!({"name": "external"})));
}

#[test]
fn a_long_key_is_marked_as_a_key() {
    let key = "a".repeat(100_000);
    let (yaml, _) = manifest("W", json!({key.clone(): 1}));
    assert!(yaml.starts_with(&format!("? {key}\n: 1\n")));
}

#[test]
fn a_custom_resource_keeps_a_status_that_is_no_subresource() {
    let has_status = |subresource: Value| {
        let entry = json!({"subresource": subresource, "fieldsV1": {"f:status": {}}});
        let metadata = json!({"managedFields": [entry]});
        let cat =
            json!({"apiVersion": "x.io/v1", "kind": "Cat", "metadata": metadata, "status": 1});
        let object = decode(cat.to_string().as_bytes()).unwrap().unwrap();
        object.manifest(false).unwrap().yaml.contains("status")
    };
    assert!(has_status(Value::Null) && !has_status("status".into()));
}

/// The decoder stays within the memory that its caller allows (DECODE-1).
#[test]
fn less_memory_lowers_the_limits_of_decoding_and_of_showing_an_object() {
    let limits = DecodeLimits::for_memory(24_000);
    let many_fields = protobuf("v1", "W", &[8, 0].repeat(100));
    assert_eq!(limits.decode(&many_fields).unwrap().unwrap_err(), Error::TooLarge);
    assert!(decode(&many_fields).unwrap().is_ok());
    let value = json!({"apiVersion": "v1", "kind": "W", "a": "x".repeat(3_000)}).to_string();
    let object = limits.decode(value.as_bytes()).unwrap().unwrap();
    assert_eq!(object.yaml(1, View::default()), Err(Error::TooLarge));
    assert!(yaml(value.as_bytes()).is_ok());
}
