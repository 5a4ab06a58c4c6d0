//! Runs every command of our own on a cluster in which all names have control characters.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use quorate_proto::text::is_control;
use quorate_testkit::{Member, Output, base64, program, program_path, run, wait_until};
use serde_json::{Value, json};

const NAME: &str = "x\x1b[31m\nforged\u{9b}\u{202e} 'y\"";

/// Their output is etcdctl's.
const OF_ETCDCTL: &str = "alarm auth check compaction defrag del downgrade elect endpoint get \
    lease lock make-mirror member move-leader put role snapshot txn user watch";

/// Whether the output of a command must contain [`NAME`]. If not, its check proves little.
#[derive(Clone, Copy, PartialEq)]
enum Shows {
    Name,
    Nothing,
}

/// Commands in the order in which they run. [`Site::expand`] replaces the placeholders.
const WHILE_RUNNING: &[(Shows, &str)] = &[
    (Shows::Name, "quoratectl status"),
    (Shows::Nothing, "quoratectl doctor"),
    (Shows::Name, "quoratectl top --once --interval=10ms"),
    (Shows::Name, "quoratectl du"),
    (Shows::Name, "quoratectl du --write-out=table"),
    (Shows::Name, "quoratectl clients"),
    (Shows::Name, "quoratectl clients --write-out=fields"),
    (Shows::Name, "quoratectl clients close 1 --member=other"),
    (Shows::Name, "quoratectl history /$NAME"),
    (Shows::Name, "quoratectl changes --all"),
    (Shows::Name, "quoratectl changes --deleted"),
    (Shows::Name, "quoratectl changes --from-backup=$BACKUP/$NAME"),
    (Shows::Name, "quoratectl undo"),
    (Shows::Name, "quoratectl undo --to=1 --prefix / --dry-run"),
    (Shows::Name, "quoratectl recover --namespace=$NAME"),
    (Shows::Name, "quoratectl reboot-lock set-max 2"),
    (Shows::Name, "quoratectl reboot-lock status"),
    (Shows::Name, "quoratectl reboot-lock lock --machine=$NAME"),
    (Shows::Name, "quoratectl reboot-lock run --machine=$NAME true"),
    (Shows::Name, "quoratectl reboot-lock unlock --machine=$NAME"),
    (Shows::Name, "quoratectl backup status"),
    (Shows::Nothing, "quoratectl backup list"),
    (Shows::Nothing, "quoratectl backup verify"),
    (Shows::Nothing, "quoratectl backup acknowledge"),
    (Shows::Nothing, "quoratectl upgrade check"),
    (Shows::Nothing, "quoratectl upgrade finish"),
    (Shows::Nothing, "quoratectl cluster resize 1"),
    (Shows::Nothing, "quoratectl cluster rollout run $NAME 1"),
    (Shows::Nothing, "quoratectl cluster rollout status $NAME"),
    (Shows::Nothing, "quoratectl cluster rollout repair $NAME 1 --timeout=1s"),
    (Shows::Nothing, "quoratectl version"),
    (Shows::Nothing, "quoratectl options"),
    (Shows::Nothing, "quoratectl completion bash"),
    (Shows::Name, "quorate rescue --data-dir=$DATA"),
    (Shows::Name, "quorate restore --data-dir=$DATA --from=$NAME.db"),
    (Shows::Nothing, "quorate restore --list --from=$BACKUP"),
    (Shows::Name, "quorate migrate --from=$URL --to=$URL --to-user=a --to-password-file=$NAME"),
    (Shows::Nothing, "quorate util reset-root-password --data-dir=$DATA"),
];

/// As [`WHILE_RUNNING`].
const WHILE_STOPPED: &[(Shows, &str)] = &[
    (Shows::Name, "quorate init --dir=$NAME.init --hosts=127.0.0.1 --backup-to=s3://bucket"),
    (Shows::Name, "quorate restore --data-dir=$NAME.1 --from=$BACKUP --name=$NAME"),
    (Shows::Name, "quorate demo --cluster-size=$NAME"),
    (Shows::Name, "quorate test-server --quota-backend-bytes=$NAME"),
    (Shows::Name, "quorate util certificates $NAME.certificates admin"),
    (Shows::Name, "quorate util secret $NAME.secret"),
    (Shows::Name, "quorate util variables print $NAME.missing"),
    (Shows::Name, "quorate util variables copy $NAME.missing $NAME.copy"),
    (Shows::Nothing, "quorate util completion bash"),
    (Shows::Nothing, "quorate util snapshot status $NAME.db"),
    (Shows::Name, "quorate util snapshot restore $NAME.db --data-dir=$NAME.2 --name=$NAME"),
    (Shows::Name, "quorate util import $NAME.db --data-dir=$NAME.3 --confirm-retention"),
    (Shows::Nothing, "quorate util verify $DATA"),
    (Shows::Name, "quorate util export $DATA $NAME.export"),
    (Shows::Name, "quorate util revert --data-dir=$NAME.3"),
    (Shows::Name, "quorate util force-new-cluster --data-dir=$DATA"),
    (Shows::Name, "quorate util move-aside --data-dir=$NAME.2"),
];

/// A member, and the shell of its operator.
struct Site {
    member: Member,
}

impl Site {
    fn start() -> Self {
        let [member] = Member::named(crate::PROGRAM.as_ref(), [NAME]);
        let mut site = Self { member };
        let flags = ["--data-dir=$DATA", "--backup-to=$BACKUP", "--bcrypt-cost=4"];
        let flags = flags.map(|flag| site.expand(flag));
        site.member.start(&flags.each_ref().map(String::as_str));
        site.member.wait_ready();
        site
    }

    fn expand(&self, word: &str) -> String {
        let path = |suffix| self.member.path(&format!("{NAME}.{suffix}")).display().to_string();
        word.replace("$NAME", NAME)
            .replace("$DATA", &path("data"))
            .replace("$BACKUP", &path("backup/"))
            .replace("$URL", &self.member.url())
    }

    fn run_command(&self, command: &mut Command) -> Output {
        let mut directories = Vec::new();
        for name in ["quorate", "quoratectl"] {
            directories.extend(program_path(name).parent().map(ToOwned::to_owned));
        }
        directories.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
        command.env("PATH", std::env::join_paths(directories).expect("valid paths"));
        command.env("ETCDCTL_ENDPOINTS", self.member.url()).env_remove("KUBERNETES_SERVICE_HOST");
        if self.member.token.is_some() {
            command.env("ETCDCTL_USER", format!("{NAME}:password"));
        }
        run(command.current_dir(self.member.path("")))
    }

    fn run(&self, line: &str) -> Output {
        let mut words = line.split(' ').map(|word| self.expand(word));
        self.run_command(program(&words.next().expect("a program")).args(words))
    }

    fn paste(&self, shell: &str, line: &str) {
        assert!(!line.contains(is_control), "{line:?}");
        self.run_command(Command::new(shell).args(["-c", line])).success();
    }

    /// Adds a user, a role, a lock holder, a key and Kubernetes objects that are called [`NAME`].
    fn fill(&mut self) {
        for line in [
            "user add root:password",
            "user add $NAME:password",
            "role add $NAME",
            "user grant-role $NAME $NAME",
            "user grant-role $NAME root",
            "auth enable",
        ] {
            self.run(&format!("quoratectl {line}")).success();
        }
        self.member.log_in(NAME, "password");
        self.run("quoratectl reboot-lock lock --machine=$NAME").success();
        self.member.put(&format!("/{NAME}"), NAME);
        let managers = [json!({"manager": NAME, "operation": "Update"})];
        let metadata = json!({"name": NAME, "namespace": NAME, "managedFields": managers});
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {NAME: NAME}
        });
        let key = format!("/registry/configmaps/{NAME}/{NAME}");
        self.member.put(&key, &object.to_string());
        self.member.call("kv/deleterange", json!({"key": base64(key)}));
        wait_until("a backup", || self.run("quoratectl backup status").code == Some(0));
    }

    /// Returns what is wrong with the output of each command.
    fn check(&self, commands: &[(Shows, &str)]) -> Vec<String> {
        let mut problems = Vec::new();
        for (shows, line) in commands {
            let text = self.run(line).text;
            if text.split('\n').any(|line| line.contains(is_control) || line.starts_with("forged"))
            {
                problems.push(format!("`{line}` prints a control character: {text:?}"));
            } else if text.contains("try '--help'") {
                problems.push(format!("`{line}` has wrong arguments: {text:?}"));
            } else if *shows == Shows::Name && !text.contains("forged") {
                problems.push(format!("`{line}` prints no name: {text:?}"));
            } else if text.replace("\\nforged", "").contains("\\n") && !line.contains("completion")
            {
                problems.push(format!("`{line}` escapes a newline of its own: {text:?}"));
            }
        }
        problems
    }
}

/// Adds the commands below `command` that have no subcommands, or need none.
fn list_commands(path: &str, command: &clap::Command, paths: &mut Vec<String>) {
    for subcommand in command.get_subcommands() {
        let name = subcommand.get_name();
        if path == "quoratectl" && OF_ETCDCTL.split(' ').any(|imitation| imitation == name) {
            continue;
        }
        let path = format!("{path} {name}");
        list_commands(&path, subcommand, paths);
        if !subcommand.is_subcommand_required_set() {
            paths.push(path);
        }
    }
}

#[test]
fn every_command_of_our_own_has_an_entry() {
    let mut paths = Vec::new();
    list_commands("quoratectl", &quorate_ctl::command_line(), &mut paths);
    list_commands("quorate", &quorate::command_line(), &mut paths);
    for (_, line) in WHILE_RUNNING.iter().chain(WHILE_STOPPED) {
        paths.retain(|path| !format!("{line} ").starts_with(&format!("{path} ")));
    }
    assert!(paths.is_empty(), "add {paths:?} to WHILE_RUNNING or WHILE_STOPPED");
}

#[test]
fn print_1_only_the_commands_of_etcdctl_print_names_as_they_are() {
    let mut site = Site::start();
    site.fill();
    assert_eq!(site.run("quoratectl get /$NAME").success(), format!("/{NAME}\n{NAME}\n"));
    for command in ["member list", "user list", "role list"] {
        assert!(site.run(&format!("quoratectl {command}")).success().contains(NAME), "{command}");
    }
    let json = site.run("quoratectl status --write-out=json").success();
    assert!(!json.trim_end().contains(is_control), "{json:?}");
    assert_eq!(json.parse::<Value>().unwrap()["members"][0]["name"], NAME);

    site.run("quoratectl snapshot save $NAME.db").success();
    let mut problems = site.check(WHILE_RUNNING);
    site.member.stop();
    problems.extend(site.check(WHILE_STOPPED));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn shell_1_the_commands_that_undo_and_a_plan_print_can_be_pasted() {
    let mut site = Site::start();
    let key = [b"-\xff", NAME.as_bytes(), b"\n"].concat();
    let read =
        |member: &Member| member.call("kv/range", json!({"key": base64(&key)}))["kvs"].take();
    site.member.call("kv/put", json!({"key": base64(&key), "value": base64("v")}));
    for shell in ["sh", "bash"] {
        let mut undo = program("quoratectl");
        undo.args(["undo", "--to=1", "--yes", "--"]).arg(OsStr::from_bytes(&key));
        let text = site.run_command(&mut undo).success();
        assert!(read(&site.member).is_null());
        site.paste(shell, &with_yes(&text));
        assert!(read(&site.member).is_array());
    }

    site.run("quoratectl snapshot save 12:00@$NAME.db").success();
    let lost_keys = ["/users/sip:ann@example.com", "/cache/https://host/page?id=1"];
    lost_keys.iter().for_each(|key| _ = site.member.put(key, "v"));
    let plan = site.run("quorate restore --data-dir=$DATA --from=12:00@$NAME.db").success();
    assert!(lost_keys.iter().all(|key| plan.contains(key)), "{plan}");
    site.paste("sh", plan.lines().last().unwrap());
    site.member.wait_ready();
    assert_eq!(site.member.get(lost_keys[0]), None);
    // It now has a note about the old files.
    assert_eq!(site.check(&[(Shows::Name, "quoratectl doctor")]), [""; 0]);
}

/// The command that reverts an undo, without its question.
fn with_yes(output: &str) -> String {
    let (_, command) = output.split_once("to revert this: ").expect("a command");
    command.trim_end().replacen("quoratectl undo", "quoratectl undo --yes", 1)
}
