//! Empty: this package exists for the tests that it takes from the etcd-client crate.
