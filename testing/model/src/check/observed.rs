//! The reference store from the clients' view: responses, lists and events.

use std::collections::BTreeMap;

use quorate_store::command::{Command, Operation, RequestId};
use quorate_store::{Action, ClusterTime, Reply, Requester, UnixMs};

use crate::history::{Change, Nodes, Observation, ObservedNode};
use crate::model::{Dir, Model, Name, Times, is_below, key_value};

/// The nodes in a response.
pub(super) fn observed(reply: &Reply) -> Nodes {
    let kvs = match reply {
        Reply::Put { prev } => prev.as_slice(),
        Reply::Deleted { prev, .. } => prev,
        Reply::Range(range) => &range.kvs,
        Reply::Tree(event) => {
            let file = event.previous.iter().filter(|node| !node.dir);
            return file.map(|node| (node.path.to_vec(), ObservedNode::from(node))).collect();
        }
        _ => &[],
    };
    kvs.iter().map(|kv| (kv.key.to_vec(), ObservedNode::from(kv))).collect()
}

/// The nodes that v2 lists at a path: the file, or everything below the directory.
pub(super) fn list(model: &Model, path: &[u8]) -> Nodes {
    let mut nodes = BTreeMap::new();
    for (key, file) in model.files.iter().filter(|(key, _)| *key == path || is_below(key, path)) {
        let observed = ObservedNode {
            version: None,
            lease: None,
            ..ObservedNode::from(&key_value(key, file))
        };
        nodes.insert(key.clone(), observed);
        let above = (path.len() + 1..key.len()).filter(|at| key[*at] == b'/');
        nodes.extend(above.filter_map(|at| Some((key[..at].to_vec(), dir(model, &key[..at])?))));
    }
    let dirs = model.dirs.keys().filter(|dir| is_below(dir, path));
    nodes.extend(dirs.filter_map(|name| Some((name.clone(), dir(model, name)?))));
    nodes.into_iter().collect()
}

fn dir(model: &Model, path: &[u8]) -> Option<ObservedNode> {
    let Dir { created, modified, .. } = model.dir(path)?;
    Some(ObservedNode { value: None, created, modified, version: None, lease: None })
}

pub(super) fn nodes_match(found: &Nodes, expected: &Nodes) -> bool {
    let same =
        |((key, found), (name, expected)): (&(Name, ObservedNode), &(Name, ObservedNode))| {
            key == name && found.matches(expected)
        };
    found.len() == expected.len() && found.iter().zip(expected).all(same)
}

/// The changes in a model's logs, in v3 and in v2.
pub(super) fn changes(model: &Model) -> [Vec<(Name, Change)>; 2] {
    let keys = model.file_log.iter().map(|(_, key, file)| {
        let put = |file| Change::Put(ObservedNode::from(&key_value(key, file)));
        (key.clone(), file.as_ref().map_or(Change::Delete, put))
    });
    let nodes = model.tree_log.iter().map(|event| {
        let is_gone =
            matches!(event.action, Action::Delete | Action::CompareAndDelete | Action::Expire);
        let change =
            if is_gone { Change::Delete } else { Change::Put(ObservedNode::from(&event.node)) };
        (event.node.path.to_vec(), change)
    });
    [keys.collect(), nodes.collect()]
}

/// Applies a command and returns its response as clients see it.
pub(super) fn perform(model: &mut Model, operation: &Operation) -> Observation {
    let command = Command {
        format: quorate_store::command::FORMAT,
        id: RequestId { counter: 1, ..RequestId::default() },
        time: ClusterTime(0),
        wall: UnixMs(0),
        requester: Requester::Anonymous,
        operation: operation.clone(),
    };
    let outcome = model.apply(&command, Times::default());
    let (succeeded, results) = match &outcome.result {
        Ok(Reply::Txn(txn)) => {
            (txn.succeeded, txn.responses.iter().map(|(_, reply)| observed(reply)).collect())
        }
        Ok(reply) => (true, vec![observed(reply)]),
        Err(_) => (false, Vec::new()),
    };
    Observation { revision: model.revision, succeeded, results }
}
