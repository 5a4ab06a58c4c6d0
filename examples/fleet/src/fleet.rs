//! The data of a fleet in the cluster, read at one revision.
//!
//! | key below `/fleet/` | value | written by |
//! |---|---|---|
//! | `units/NAME` | a [`Unit`](crate::unit::Unit) | users |
//! | `machines/ID/LEASE` | labels | the machine's agent; deleted with its lease |
//! | `work/NAME/N` | [`Work`](crate::schedule::Work); its mod revision is the fencing token | the leading engine |
//! | `runs/NAME/N/LEASE` | [`Run`]; also the lock for running the instance | the agent, with its lease |
//! | `asks/NAME/N/LEASE` | empty, then the end of the output | the client that requests the output; the agent |
//! | `engine/LEASE` | election of the leading engine | engines |

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_client::mvccpb::KeyValue;
use quorate_client::{Client, Watcher, prefix_end};
use serde::{Deserialize, Serialize};

use crate::schedule::{Plan, Units};
use crate::unit::{Instance, Labels};

/// Returns a key below `/fleet/`.
pub(crate) fn key(below: &str, name: impl std::fmt::Display) -> Bytes {
    format!("/fleet/{below}/{name}").into()
}

/// The state of an instance.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Run {
    pub(crate) machine: String,
    /// Fencing token of its assignment.
    pub(crate) token: i64,
    pub(crate) restarts: u32,
    #[serde(flatten)]
    pub(crate) state: State,
    /// Whether the command has ended and will not be restarted.
    pub(crate) is_final: bool,
}

/// What an instance's command does. After a restart, the last result stays until it runs again.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(crate) enum State {
    Starting,
    /// It was started, and has not exited at once.
    Running,
    Exited {
        code: u8,
    },
    /// It could not be started.
    Failed {
        error: String,
    },
}

impl State {
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            Self::Starting | Self::Running => false,
            Self::Exited { code } => *code != 0,
            Self::Failed { .. } => true,
        }
    }
}

#[derive(Default)]
pub(crate) struct Fleet {
    pub(crate) revision: i64,
    /// Whether there is a leading engine.
    pub(crate) is_led: bool,
    pub(crate) units: Units,
    pub(crate) machines: BTreeMap<String, Labels>,
    pub(crate) plan: Plan,
    /// Tokens of all assignments, including invalid ones, which `plan` omits.
    pub(crate) tokens: BTreeMap<Instance, i64>,
    pub(crate) runs: BTreeMap<Instance, Run>,
    pub(crate) output_requests: Vec<OutputRequest>,
}

/// A client's request for the end of an instance's output, which the agent writes to `key`.
pub(crate) struct OutputRequest {
    pub(crate) instance: Instance,
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
}

impl Fleet {
    pub(crate) async fn read(client: &Client) -> Result<Self, Failure> {
        let key = Bytes::from_static(b"/fleet/");
        let request = RangeRequest { range_end: prefix_end(&key), key, ..RangeRequest::default() };
        let mut response = client.read(request).await?;
        // If several agents compete for a machine id or an instance, the oldest key wins.
        response.kvs.sort_by_key(|kv| kv.create_revision);
        let mut fleet = Self {
            revision: response.header.map_or(0, |header| header.revision),
            ..Self::default()
        };
        for kv in &response.kvs {
            let path = std::str::from_utf8(&kv.key).unwrap_or_default();
            fleet.add(&path.split('/').skip(2).collect::<Vec<_>>(), kv);
        }
        Ok(fleet)
    }

    /// Adds a key. Invalid values are ignored, except for units.
    fn add(&mut self, path: &[&str], kv: &KeyValue) {
        let instance = |unit: &str, number: &str| {
            let name = format!("{unit}/{number}");
            let instance: Instance = name.parse().ok()?;
            // Reject `01` as another name for 1.
            (instance.to_string() == name).then_some(instance)
        };
        match *path {
            ["engine", _] => self.is_led = true,
            ["units", name] => {
                let text = std::str::from_utf8(&kv.value).unwrap_or_default();
                self.units.insert(name.to_owned(), text.parse().ok());
            }
            ["machines", id, _] => {
                let labels = || serde_json::from_slice(&kv.value).unwrap_or_default();
                self.machines.entry(id.to_owned()).or_insert_with(labels);
            }
            ["work", unit, number] => {
                if let Some(instance) = instance(unit, number) {
                    self.tokens.insert(instance.clone(), kv.mod_revision);
                    let work = serde_json::from_slice(&kv.value).ok();
                    self.plan.extend(work.map(|work| (instance, work)));
                }
            }
            ["runs", unit, number, _] => {
                if let Some(instance) = instance(unit, number)
                    && let Ok(run) = serde_json::from_slice(&kv.value)
                {
                    self.runs.entry(instance).or_insert(run);
                }
            }
            ["asks", unit, number, _] if kv.version == 1 => {
                if let Some(instance) = instance(unit, number) {
                    let request = OutputRequest { instance, key: kv.key.clone(), lease: kv.lease };
                    self.output_requests.push(request);
                }
            }
            _ => {}
        }
    }
}

/// Waits for a change below one of these keys at revision `from` or later.
pub(crate) async fn wait_for_change(
    client: &Client,
    below: &[&str],
    from: i64,
) -> Result<(), Failure> {
    let mut watcher = Watcher::new(client);
    for below in below {
        let key = key(below, "");
        watcher.add(WatchCreateRequest {
            range_end: prefix_end(&key),
            key,
            start_revision: from,
            ..WatchCreateRequest::default()
        });
    }
    // Any response means a change, even an error after a compaction.
    watcher.next().await?;
    Ok(())
}
