//! The user commands: they change units and show their state, from any machine.

use std::collections::BTreeSet;
use std::io::{self, Write as _, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::{Client, Compare, Op, Txn};
use tokio::time::timeout;

use crate::fleet::{Fleet, Run, State, key, wait_for_change};
use crate::unit::{Instance, InvalidUnit, Unit, json, name};

/// How long `start` and `stop` wait for the result.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes units from files; `web.json` becomes the unit `web`.
pub(crate) async fn submit(client: &Client, files: &[PathBuf]) -> Result<(), Failure> {
    let read = |file: &Path| -> Result<(String, Unit), InvalidUnit> {
        let name = name(&file.file_stem().unwrap_or_default().to_string_lossy())?;
        Ok((name, std::fs::read_to_string(file)?.parse()?))
    };
    let units = files.iter().map(|file| {
        read(file).map_err(|error| Failure::error(format!("{}: {error}", file.display())))
    });
    // If one file is invalid, no unit is written.
    let units = units.collect::<Result<Vec<_>, _>>()?;
    let plan = Fleet::read(client).await?.plan;
    for (name, unit) in units {
        // If the stored unit is invalid, it counts as started if the plan contains instances of it.
        let has_work = plan.keys().any(|instance| instance.unit == name);
        change(client, &name, |old| {
            let started = unit.started || old.map_or(has_work, |old| old.started);
            let unit = unit.clone();
            Ok(Some(Unit { started, ..unit }))
        })
        .await?;
    }
    Ok(())
}

/// Starts or stops units, and waits until they run or have stopped.
pub(crate) async fn set(client: &Client, names: &[String], started: bool) -> Result<(), Failure> {
    for name in names {
        change(client, name, |old| {
            let unit = old.ok_or_else(|| unknown(name))?;
            Ok(Some(Unit { started, ..unit }))
        })
        .await?;
    }
    settle(client, names).await
}

pub(crate) async fn destroy(client: &Client, names: &[String]) -> Result<(), Failure> {
    for name in names {
        if !change(client, name, |_| Ok(None)).await? {
            note!("unit {name} not found");
        }
    }
    settle(client, names).await
}

fn unknown(name: &str) -> Failure {
    Failure::error(format!("unit {name} is missing or invalid: submit it"))
}

/// Changes a unit, and retries after a conflict with another user. Returns false if it did not
/// exist.
async fn change(
    client: &Client,
    name: &str,
    edit: impl Fn(Option<Unit>) -> Result<Option<Unit>, Failure>,
) -> Result<bool, Failure> {
    let key = key("units", name);
    let get = Op::Get(key.clone());
    let mut response = client.idempotent_txn(&Txn::always(get.clone())).await?;
    loop {
        let row = response.rows.first().cloned().flatten();
        let read_at = row.as_ref().map_or(0, |row| row.modified);
        let old = row.and_then(|row| std::str::from_utf8(&row.value).ok()?.parse().ok());
        let op = match edit(old)? {
            Some(unit) => Op::put(&key, json(&unit), 0),
            None => Op::Delete(key.clone()),
        };
        let txn = Txn {
            when: vec![Compare::Modified(key.clone(), read_at)],
            then: vec![op],
            otherwise: vec![get.clone()],
        };
        response = client.idempotent_txn(&txn).await?;
        if response.succeeded {
            return Ok(read_at > 0);
        }
    }
}

/// Waits until all units are in the desired state, and prints their status.
async fn settle(client: &Client, names: &[String]) -> Result<(), Failure> {
    let mut fleet = Fleet::read(client).await?;
    let settled = async {
        while !names.iter().all(|name| fleet.is_settled(name)) {
            wait_for_change(client, &["runs", "work"], fleet.revision + 1).await?;
            fleet = Fleet::read(client).await?;
        }
        Ok(())
    };
    let settled = timeout(SETTLE_TIMEOUT, settled).await;
    for name in names {
        fleet.print_status(name)?;
    }
    settled.unwrap_or_else(|_| {
        let text = format!("timed out after {SETTLE_TIMEOUT:?}; still trying in the background");
        Err(Failure::error(text))
    })?;
    let mut runs = fleet.runs.iter();
    match runs.find(|(instance, run)| names.contains(&instance.unit) && run.state.is_failure()) {
        Some((instance, _)) => Err(Failure::error(format!(
            "{instance} failed: check its output with `journal {instance}`, then fix and resubmit \
             the unit"
        ))),
        None => Ok(()),
    }
}

fn describe(run: &Run) -> String {
    let machine = &run.machine;
    let restarts = run.restarts;
    let result = match &run.state {
        State::Starting => return format!("is starting on {machine}"),
        State::Running => return format!("is running on {machine} (restarts: {restarts})"),
        State::Exited { code } => format!("exited on {machine} with code {code}"),
        State::Failed { error } => {
            format!("failed on {machine}: {}", error.replace(char::is_control, " "))
        }
    };
    if run.is_final {
        result
    } else {
        format!("{result}; will be restarted (restarts: {restarts})")
    }
}

impl Fleet {
    /// Whether enough instances run or have ended, all with their current assignments, or none if
    /// none is desired.
    fn is_settled(&self, name: &str) -> bool {
        let runs: Vec<_> = self.runs.iter().filter(|(instance, _)| instance.unit == name).collect();
        let desired = self.desired(name);
        if desired == 0 {
            return runs.is_empty();
        }
        runs.len() >= desired
            && runs.into_iter().all(|(instance, run)| {
                self.tokens.get(instance) == Some(&run.token)
                    && self.is_current(instance)
                    && run.state != State::Starting
            })
    }

    /// Whether the engine has assigned the instance according to the latest version of its unit.
    fn is_current(&self, instance: &Instance) -> bool {
        match (self.units.get(&instance.unit), self.plan.get(instance)) {
            (Some(Some(unit)), Some(work)) => unit.on(&work.machine) == *work,
            // The instances of an invalid unit keep their assignments.
            (Some(None), Some(_)) => true,
            (None, _) | (_, None) => false,
        }
    }

    /// The minimum number of instances that should run.
    fn desired(&self, name: &str) -> usize {
        match self.units.get(name) {
            Some(Some(unit)) if !unit.started => 0,
            Some(Some(unit)) if unit.one_per_machine => 1,
            Some(Some(unit)) => unit.count as usize,
            _ => 0,
        }
    }

    /// Prints the state of each instance, or why it does not run.
    fn print_status(&self, name: &str) -> io::Result<()> {
        let desired = Instance::first(name, self.desired(name) as u32);
        let scheduled = self.runs.keys().chain(self.plan.keys());
        let scheduled = scheduled.filter(|instance| instance.unit == name).cloned();
        let instances: BTreeSet<_> = desired.chain(scheduled).collect();
        if instances.is_empty() {
            writeln!(stdout(), "{name} is stopped")?;
        } else if !self.is_led {
            writeln!(stdout(), "no engine is running, so nothing is scheduled")?;
        }
        for instance in instances {
            let status = match (self.runs.get(&instance), self.plan.get(&instance)) {
                (Some(run), Some(_))
                    if self.is_current(&instance)
                        && self.tokens.get(&instance) == Some(&run.token) =>
                {
                    describe(run)
                }
                (Some(run), Some(_)) => format!("{} (an earlier version)", describe(run)),
                (Some(run), None) => format!("is stopping on {}", run.machine),
                (None, Some(work)) => format!("is starting on {}", work.machine),
                (None, None) => "is waiting for an eligible machine".to_owned(),
            };
            writeln!(stdout(), "{instance} {status}")?;
        }
        Ok(())
    }
}

pub(crate) async fn list_units(client: &Client) -> Result<(), Failure> {
    let fleet = Fleet::read(client).await?;
    let mut rows = vec![["UNIT", "DESIRED", "RUNNING", "COMMAND"].map(str::to_owned)];
    for (name, unit) in &fleet.units {
        let runs = fleet.runs.iter();
        let runs =
            runs.filter(|(instance, run)| instance.unit == *name && run.state == State::Running);
        let desired = match unit {
            None => "?".to_owned(),
            Some(unit) if unit.started && unit.one_per_machine => "each".to_owned(),
            Some(_) => fleet.desired(name).to_string(),
        };
        let command = unit.as_ref().map(|unit| unit.command.join(" "));
        let command = command.unwrap_or_else(|| "invalid: resubmit the unit".to_owned());
        // Keeps multi-line scripts in one row of the table.
        let command = command.replace(char::is_control, " ");
        rows.push([name.clone(), desired, runs.count().to_string(), command]);
    }
    Ok(print(&rows)?)
}

pub(crate) async fn list_machines(client: &Client) -> Result<(), Failure> {
    let fleet = Fleet::read(client).await?;
    let mut rows = vec![["MACHINE", "RUNNING", "LABELS"].map(str::to_owned)];
    for (id, labels) in &fleet.machines {
        let runs = fleet.runs.values();
        let runs = runs.filter(|run| run.machine == *id && run.state == State::Running);
        let labels = labels.iter().map(|(name, value)| format!("{name}={value}"));
        let labels = labels.collect::<Vec<_>>().join(",");
        rows.push([id.clone(), runs.count().to_string(), labels]);
    }
    Ok(print(&rows)?)
}

pub(crate) async fn status(client: &Client, name: &str) -> Result<(), Failure> {
    let fleet = Fleet::read(client).await?;
    if !fleet.units.contains_key(name) {
        return Err(unknown(name));
    }
    Ok(fleet.print_status(name)?)
}

/// Prints the end of an instance's output, from whichever machine runs it.
pub(crate) async fn journal(client: &Client, instance: &Instance) -> Result<(), Failure> {
    let fleet = Fleet::read(client).await?;
    if !fleet.plan.contains_key(instance) {
        let text = format!("{instance} is not running: its output is in its last agent's --dir");
        return Err(Failure::error(text));
    }
    let session = client.session(Duration::from_secs(10)).await?;
    // Its expiry ends the wait for an agent that does not respond.
    session.stop_renewing();
    let output = timeout(SETTLE_TIMEOUT, output(client, instance, session.lease())).await;
    session.close().await?;
    let output = output.unwrap_or_else(|_| {
        Err(Failure::error(format!("the agent running {instance} is not responding")))
    });
    Ok(stdout().write_all(&output?)?)
}

/// Requests the end of an instance's output from its agent, which writes it to a key.
async fn output(client: &Client, instance: &Instance, lease: i64) -> Result<Bytes, Failure> {
    let below = format!("asks/{instance}");
    let key = key(&below, format!("{lease:x}"));
    let put = Op::put(&key, Bytes::new(), lease);
    let request = Txn::only_if(Compare::Created(key.clone(), 0), put);
    let mut revision = client.idempotent_txn(&request).await?.revision;
    let get = Txn::always(Op::Get(key));
    loop {
        wait_for_change(client, &[&below], revision + 1).await?;
        let response = client.idempotent_txn(&get).await?;
        revision = response.revision;
        match response.rows.into_iter().next().flatten() {
            Some(row) if row.modified > row.created => return Ok(row.value),
            Some(_) => {}
            None => {
                return Err(Failure::error("the lease expired before the agent responded"));
            }
        }
    }
}

fn print<const N: usize>(rows: &[[String; N]]) -> io::Result<()> {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<_> = (0..N).filter_map(width).collect();
    for row in rows {
        let padded = |(cell, width): (&String, &usize)| format!("{cell:width$}  ");
        let line: String = row.iter().zip(&widths).map(padded).collect();
        writeln!(stdout(), "{}", line.trim_end())?;
    }
    Ok(())
}
