//! Recognizes the objects of a Helm release, and the records in which Helm keeps its revisions.
//!
//! Source: the behaviour of Helm 4.2.

use crate::object::Object;

impl Object {
    /// Returns the namespace and the name of the release that has this object or record.
    pub fn helm_release(&self) -> Option<(&str, &str)> {
        let metadata = &self.fields["metadata"];
        if self.helm_status().is_some() {
            return (metadata["namespace"].as_str()).zip(metadata["labels"]["name"].as_str());
        }
        let annotation = |name: &str| metadata["annotations"][name].as_str();
        annotation("meta.helm.sh/release-namespace").zip(annotation("meta.helm.sh/release-name"))
    }

    /// Returns the status of a release record, such as `deployed`; `None` for other objects.
    pub fn helm_status(&self) -> Option<&str> {
        let labels = &self.fields["metadata"]["labels"];
        let is_record = labels["owner"] == "helm" && ["Secret", "ConfigMap"].contains(&self.kind());
        if is_record { labels["status"].as_str() } else { None }
    }

    /// Whether `helm uninstall` has marked this record, which it does before it deletes anything.
    pub fn is_uninstalled(&self) -> bool {
        matches!(self.helm_status(), Some("uninstalling" | "uninstalled"))
    }
}
