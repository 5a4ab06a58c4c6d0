//! The container images, the Helm chart and the compose file, with real engines.
//!
//! Each test starts its own Kubernetes or Docker with the scripts in `testdata/pods`. They need
//! root and version 1 of control groups, and run one at a time. With `--nocapture`, they print how
//! long each event took.
//!
//! | variable | effect |
//! |---|---|
//! | `QUORATE_IMAGE_ARCHIVE` | an archive of `packaging/image.sh` to test, instead of a new one |
//! | `QUORATE_ETCD_IMAGE_ARCHIVE` | the same for `packaging/image.sh --etcd` |
//! | `QUORATE_LOST_VOLUMES` | how often a pod is deleted with its volume; default: 3 |

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod chart;
mod compose;
mod events;
mod features;
mod kubeadm;
mod node;
mod release;
mod repairs;
mod sandbox;
mod writers;
