//! Converts a CustomResourceDefinition from `v1beta1`, in which it is stored, to `v1`.
//!
//! `v1beta1` has settings that all versions share once, in `spec`. `v1` has them in each version.

use serde_json::{Map, Value, json};

/// Converts in place. Leaves parts alone that do not have the expected shape.
pub(crate) fn convert_to_v1(object: &mut Value) {
    object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let Some(Value::Object(spec)) = object.get_mut("spec") else {
        return;
    };
    spec.remove("version");
    // `v1` refuses this setting in a new definition, but has the same for a schema.
    let preserves_unknown = spec.remove("preserveUnknownFields") == Some(true.into());
    let shared = [
        ("schema", "validation"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ];
    let shared = shared.map(|(new_name, old_name)| (new_name, spec.remove(old_name)));
    for version in objects(spec.get_mut("versions")) {
        for (name, value) in &shared {
            if let Some(value) = value {
                version.entry(*name).or_insert_with(|| value.clone());
            }
        }
        for column in objects(version.get_mut("additionalPrinterColumns")) {
            rename(column, "JSONPath", "jsonPath");
        }
        if preserves_unknown {
            let schema = version.entry("schema");
            let schema = schema.or_insert(json!({"openAPIV3Schema": {"type": "object"}}));
            if let Some(Value::Object(root)) = schema.get_mut("openAPIV3Schema") {
                root.insert("x-kubernetes-preserve-unknown-fields".into(), true.into());
            }
        }
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        let versions = conversion.remove("conversionReviewVersions");
        if let Some(client) = conversion.remove("webhookClientConfig") {
            let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
            conversion.insert("webhook".into(), webhook);
        }
    }
}

fn objects(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let items = list.and_then(Value::as_array_mut).into_iter().flatten();
    items.filter_map(Value::as_object_mut)
}

fn rename(object: &mut Map<String, Value>, old: &str, new: &str) {
    if let Some(value) = object.remove(old) {
        object.insert(new.into(), value);
    }
}
