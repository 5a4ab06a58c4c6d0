//! The tree of all input sequences that the members have received, with the output of each.
//!
//! Most steps of a schedule give a member an input that it has already had after the same history,
//! in another schedule. Such a step is a lookup. Only a new one needs a process.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use super::action::Id;
use super::message::Messages;
use super::process::{Output, Process, Stimulus};
use super::scenario::Scenario;
use crate::disk::SimDisk;

/// The inputs that one member has received since its first start. They determine its state.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct History(u32);

struct Node {
    /// The history before the last input, and that input; `None` at the first start.
    origin: Option<(History, Stimulus)>,
    output: Rc<Output>,
}

pub(super) struct Histories {
    scenario: &'static Scenario,
    pub(super) messages: Messages,
    /// The first ones are the first starts of the members.
    nodes: Vec<Node>,
    successors: HashMap<(History, Stimulus), History>,
    /// Few outputs differ, so the nodes share them.
    outputs: HashSet<Rc<Output>>,
    /// The histories that end with a restart, by the hash of the files; `None` without pruning. A
    /// new process knows nothing else about the past.
    restarts: Option<HashMap<u64, History>>,
    /// The last process of each member, and the inputs that it has received.
    processes: Vec<(History, Process)>,
}

impl Histories {
    pub(super) fn new(scenario: &'static Scenario, prunes: bool) -> Self {
        let mut histories = Self {
            scenario,
            messages: Messages::default(),
            nodes: Vec::new(),
            successors: HashMap::new(),
            outputs: HashSet::new(),
            restarts: prunes.then(HashMap::new),
            processes: Vec::new(),
        };
        for id in scenario.ids() {
            let mut process = Process::start(scenario, id, &SimDisk::new());
            let output = process.output(&mut histories.messages);
            let history = histories.add(None, output);
            histories.processes.push((history, process));
        }
        histories
    }

    /// The history of a member that has just started for the first time.
    pub(super) fn first(id: Id) -> History {
        History(id.position() as u32)
    }

    /// The output of the last step of a history.
    pub(super) fn output(&self, history: History) -> &Output {
        &self.nodes[history.0 as usize].output
    }

    /// Appends an input to a history of member `id`.
    pub(super) fn extend(&mut self, id: Id, history: History, stimulus: Stimulus) -> History {
        if let Some(successor) = self.successors.get(&(history, stimulus)) {
            return *successor;
        }
        self.replay(id, history);
        let (_, process) = &mut self.processes[id.position()];
        process.step(stimulus, &self.messages);
        let output = process.output(&mut self.messages);
        // The files include the member's id and its number of starts.
        let files = process.initial_files;
        let mut successor = self.add(Some((history, stimulus)), output);
        if let Some(restarts) = &mut self.restarts
            && matches!(stimulus, Stimulus::Restart(_))
        {
            successor = *restarts.entry(files).or_insert(successor);
        }
        self.successors.insert((history, stimulus), successor);
        self.processes[id.position()].0 = successor;
        successor
    }

    fn add(&mut self, origin: Option<(History, Stimulus)>, output: Output) -> History {
        let output = self.outputs.get(&output).cloned().unwrap_or_else(|| {
            let output = Rc::new(output);
            self.outputs.insert(output.clone());
            output
        });
        let history = History(self.nodes.len().try_into().expect("the memory is full before"));
        self.nodes.push(Node { origin, output });
        history
    }

    /// Brings the process of member `id` to the end of `target`.
    fn replay(&mut self, id: Id, target: History) {
        let (current, process) = &mut self.processes[id.position()];
        let mut missing_steps = Vec::new();
        let mut history = target;
        while history != *current {
            let node = &self.nodes[history.0 as usize];
            let Some((parent, stimulus)) = node.origin else {
                // The process has received inputs that `target` lacks.
                *process = Process::start(self.scenario, id, &SimDisk::new());
                process.output(&mut self.messages);
                break;
            };
            missing_steps.push((stimulus, &node.output));
            history = parent;
        }
        for (stimulus, expected) in missing_steps.into_iter().rev() {
            process.step(stimulus, &self.messages);
            let output = process.output(&mut self.messages);
            assert_eq!(output, **expected, "EXPLORE-1: a replay of {id} differs at {stimulus:?}");
        }
        *current = target;
    }
}
