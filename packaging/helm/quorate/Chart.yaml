apiVersion: v2
name: quorate
description: A distributed key-value store that is compatible with etcd
type: application
# Both are the version in Cargo.toml.
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
