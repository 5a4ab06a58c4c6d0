//! The scheduler: a pure function of the units, the machines, and the current plan.
//!
//! SCHEDULE-1: An instance stays on its machine as long as it is allowed there.
//! SCHEDULE-2: No machine gets an instance that its labels or a conflict forbid.
//! SCHEDULE-3: The instances of an invalid unit keep running as before.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::unit::{Environment, Instance, Labels, Restart, Unit};

/// An instance's machine, with everything that the machine needs to run it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Work {
    pub(crate) machine: String,
    pub(crate) command: Vec<String>,
    pub(crate) restart: Restart,
    pub(crate) user: Option<String>,
    pub(crate) directory: Option<PathBuf>,
    #[serde(default)]
    pub(crate) environment: Environment,
    #[serde(default)]
    pub(crate) login: bool,
}

/// Units by name; `None` for an invalid one.
pub(crate) type Units = BTreeMap<String, Option<Unit>>;

/// The machine of each instance.
pub(crate) type Plan = BTreeMap<Instance, Work>;

/// Returns the new plan. It omits instances that are not wanted or that no machine can run.
pub(crate) fn schedule(units: &Units, machines: &BTreeMap<String, Labels>, current: &Plan) -> Plan {
    let machine = |(id, labels)| (id, Machine { labels, units: Vec::new() });
    let mut machines: BTreeMap<&String, Machine<'_>> = machines.iter().map(machine).collect();
    let mut plan = Plan::new();
    let mut unassigned = Vec::new();
    // First keep each instance where it runs, if it is still allowed there (SCHEDULE-1).
    for (name, unit) in units {
        for instance in instances(name, unit.as_ref(), machines.len(), current) {
            let work = current.get(&instance);
            let machine = work.and_then(|work| machines.get_mut(&work.machine));
            match (unit, work, machine) {
                // The unit is invalid, so its instance keeps running (SCHEDULE-3).
                (None, Some(work), machine) => {
                    machine.into_iter().for_each(|machine| machine.units.push(name));
                    plan.insert(instance, work.clone());
                }
                (Some(unit), Some(work), Some(machine)) if machine.allows(name, unit, units) => {
                    machine.units.push(name);
                    plan.insert(instance, unit.on(&work.machine));
                }
                (Some(unit), ..) => unassigned.push((instance, name, unit)),
                (None, None, _) => {}
            }
        }
    }
    // Then give each other instance to the least loaded machine that allows it (SCHEDULE-2).
    for (instance, name, unit) in unassigned {
        let allowed = machines.iter_mut().filter(|(_, machine)| machine.allows(name, unit, units));
        if let Some((id, machine)) = allowed.min_by_key(|(_, machine)| machine.units.len()) {
            machine.units.push(name);
            let replaced = plan.insert(instance, unit.on(id));
            assert!(replaced.is_none(), "SCHEDULE-1: an instance that stays is not moved");
        }
    }
    plan
}

/// The instances that a unit should have; for an invalid unit, the current ones.
fn instances(
    name: &str,
    unit: Option<&Unit>,
    machines: usize,
    current: &Plan,
) -> BTreeSet<Instance> {
    let present = current.keys().filter(|instance| instance.unit == name).cloned();
    let first = |count| Instance::first(name, count);
    match unit {
        None => present.collect(),
        Some(unit) if !unit.started => BTreeSet::new(),
        // Current instances keep their numbers when another machine fails.
        Some(unit) if unit.one_per_machine => first(machines as u32).chain(present).collect(),
        Some(unit) => first(unit.count).collect(),
    }
}

/// A machine and its units, one entry per instance.
struct Machine<'a> {
    labels: &'a Labels,
    units: Vec<&'a String>,
}

impl Machine<'_> {
    fn allows(&self, name: &String, unit: &Unit, units: &Units) -> bool {
        let has = |(label, value)| self.labels.get(label) == Some(value);
        let conflicts = |other: &&String| {
            unit.conflicts.contains(*other)
                || unit.one_per_machine && *other == name
                || matches!(&units[*other], Some(other) if other.conflicts.contains(name))
        };
        unit.labels.iter().all(has) && !self.units.iter().any(conflicts)
    }
}

impl Unit {
    pub(crate) fn on(&self, machine: &str) -> Work {
        Work {
            machine: machine.to_owned(),
            command: self.command.clone(),
            restart: self.restart,
            user: self.user.clone(),
            directory: self.directory.clone(),
            environment: self.environment.clone(),
            login: self.login,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Plan, Units, schedule};
    use crate::unit::Labels;

    /// Units are written as `name {json}`, machines as `id label=value`.
    struct World {
        units: Units,
        machines: BTreeMap<String, Labels>,
        plan: Plan,
    }

    impl World {
        fn new(units: &[(&str, &str)], machines: &[&str]) -> Self {
            let mut world =
                Self { units: Units::new(), machines: BTreeMap::new(), plan: Plan::new() };
            for (name, fields) in units {
                world.submit(name, fields);
            }
            machines.iter().for_each(|machine| world.join(machine));
            world
        }

        fn submit(&mut self, name: &str, fields: &str) {
            let text = format!(r#"{{"command": ["run"], "started": true, {fields}}}"#);
            self.units.insert(name.to_owned(), text.parse().ok());
        }

        fn join(&mut self, machine: &str) {
            let mut words = machine.split(' ');
            let id = words.next().unwrap().to_owned();
            let label =
                |word: &str| word.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
            self.machines.insert(id, words.filter_map(label).collect());
        }

        /// Updates the plan and returns it as text: `web/1:m1 web/2:m2`.
        fn run(&mut self) -> String {
            self.plan = schedule(&self.units, &self.machines, &self.plan);
            let runs = self.plan.iter();
            let runs = runs.map(|(instance, work)| format!("{instance}:{}", work.machine));
            runs.collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn instances_are_spread_across_machines() {
        let mut world =
            World::new(&[("a", r#""count": 4"#), ("b", r#""count": 2"#)], &["m1", "m2"]);
        assert_eq!(world.run(), "a/1:m1 a/2:m2 a/3:m1 a/4:m2 b/1:m1 b/2:m2");
    }

    #[test]
    fn instances_move_only_when_their_machine_fails() {
        let mut world = World::new(&[("a", r#""count": 3"#)], &["m1", "m2", "m3"]);
        assert_eq!(world.run(), "a/1:m1 a/2:m2 a/3:m3");
        world.machines.remove("m1");
        assert_eq!(world.run(), "a/1:m2 a/2:m2 a/3:m3");
        world.join("m1");
        assert_eq!(world.run(), "a/1:m2 a/2:m2 a/3:m3", "SCHEDULE-1");
        world.machines.clear();
        assert_eq!(world.run(), "");
    }

    #[test]
    fn labels_and_conflicts_are_respected() {
        let ssd = r#""labels": {"disk": "ssd"}, "count": 2"#;
        let units = [("a", ssd), ("b", r#""conflicts": ["a", "b"], "count": 3"#)];
        let mut world = World::new(&units, &["m1", "m2 disk=ssd", "m3"]);
        assert_eq!(world.run(), "a/1:m2 a/2:m2 b/1:m1 b/2:m3", "SCHEDULE-2");
        world.submit("c", r#""labels": {"disk": "tape"}"#);
        assert_eq!(world.run(), "a/1:m2 a/2:m2 b/1:m1 b/2:m3");
    }

    #[test]
    fn per_machine_units_follow_membership_changes() {
        let mut world = World::new(&[("log", r#""one_per_machine": true"#)], &["m1", "m2"]);
        assert_eq!(world.run(), "log/1:m1 log/2:m2");
        world.machines.remove("m1");
        assert_eq!(world.run(), "log/2:m2", "SCHEDULE-1");
        world.join("m3");
        world.join("m4");
        assert_eq!(world.run(), "log/1:m3 log/2:m2 log/3:m4");
    }

    #[test]
    fn an_invalid_unit_keeps_running() {
        let mut world = World::new(&[("a", r#""count": 2"#)], &["m1"]);
        let before = world.run();
        world.submit("a", "nonsense");
        assert_eq!(world.units["a"], None);
        assert_eq!(world.run(), before, "SCHEDULE-3");
        world.units.remove("a");
        assert_eq!(world.run(), "");
    }

    #[test]
    fn a_changed_command_is_reassigned_to_the_same_machine() {
        let mut world = World::new(&[("a", r#""count": 1"#)], &["m1", "m2"]);
        world.run();
        world.submit("a", r#""restart": "never""#);
        let before = world.plan.clone();
        assert_eq!(world.run(), "a/1:m1");
        assert_ne!(world.plan, before);
    }
}
