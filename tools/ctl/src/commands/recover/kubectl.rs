//! Reaches the API server by running `kubectl`, which knows every kind of kubeconfig and login.
//!
//! Objects are passed through pipes, so no Secret appears in a file or in a command line.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_kubernetes::{ApiError, ApiErrorKind, ApiRequest, ApiServer};
use serde_json::Value;

use crate::message::go_json;

const REQUEST_TIMEOUT: &str = "--request-timeout=60s";
/// kubectl's exit code is always 1, and only its message has the API server's reason.
const REASONS: [(&str, ApiErrorKind); 6] = [
    ("Error from server (NotFound)", ApiErrorKind::NotFound),
    ("Error from server (AlreadyExists)", ApiErrorKind::Conflict),
    ("Error from server (Conflict)", ApiErrorKind::Conflict),
    ("Error from server (Invalid)", ApiErrorKind::Invalid),
    ("Error from server", ApiErrorKind::Refused),
    (" is invalid", ApiErrorKind::Invalid),
];

/// The flags that select the Kubernetes cluster.
#[derive(clap::Args)]
pub(super) struct Kubectl {
    /// Same as kubectl's --kubeconfig.
    #[arg(long, value_name = "FILE", requires = "apply")]
    kubeconfig: Option<PathBuf>,
    /// Same as kubectl's --context.
    #[arg(long, value_name = "NAME", requires = "apply")]
    context: Option<String>,
}

impl Kubectl {
    /// Checks the connection, and returns the name of the context. All later requests use that
    /// context, even if the current one is switched meanwhile.
    pub(super) fn connect(&mut self) -> Result<String, Failure> {
        if self.context.is_none()
            && let Ok(output) = self.run(&["config", "current-context"], None)
            && output.status.success()
        {
            self.context = Some(String::from_utf8_lossy(&output.stdout).trim().into());
        }
        match self.send("/api", ApiRequest::Get) {
            Ok(_) => Ok(self.context.clone().unwrap_or("(none)".into())),
            Err(error) => Err(Failure::connection(format!("cannot reach Kubernetes: {error}"))),
        }
    }

    fn run(&self, arguments: &[&str], body: Option<&Value>) -> io::Result<Output> {
        let mut command = Command::new("kubectl");
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        if let Some(path) = &self.kubeconfig {
            command.arg("--kubeconfig").arg(path);
        }
        // In a pod without a kubeconfig, a timeout would make kubectl ignore the service account.
        if let Some(context) = &self.context {
            command.args(["--context", context, REQUEST_TIMEOUT]);
        }
        let Some(body) = body else {
            return command.spawn()?.wait_with_output();
        };
        let mut child = command.arg("--filename=-").stdin(Stdio::piped()).spawn()?;
        let mut input = child.stdin.take().expect("it is piped");
        std::thread::scope(|scope| {
            // If kubectl stops reading, its message says why.
            // Escape as Go does: controllers compare the JSON in a ControllerRevision byte by byte.
            scope.spawn(move || input.write_all(go_json(body).as_bytes()));
            child.wait_with_output()
        })
    }
}

impl ApiServer for Kubectl {
    fn send(&mut self, path: &str, request: ApiRequest<'_>) -> Result<Value, ApiError> {
        let unreachable = |message| ApiError { kind: ApiErrorKind::Unreachable, message };
        // Without `--raw`, kubectl rewrites the last-applied annotation.
        let output = match request {
            ApiRequest::Get => self.run(&["get", "--raw", path], None),
            ApiRequest::Create(body) => self.run(&["create", "--raw", path], Some(body)),
            ApiRequest::Replace(body) => {
                self.run(&["replace", "--validate=false", "--raw", path], Some(body))
            }
        };
        let output = output.map_err(|error| {
            unreachable(format!("cannot run kubectl, which must be in PATH: {error}"))
        })?;
        if output.status.success() {
            let object = serde_json::from_slice(&output.stdout).map(Value::Object);
            return object.map_err(|error| unreachable(format!("invalid response: {error}")));
        }
        let message = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
        Err(match REASONS.into_iter().find(|(text, _)| message.contains(text)) {
            Some((_, kind)) => ApiError { kind, message },
            None => unreachable(format!("kubectl failed ({}): {message}", output.status)),
        })
    }

    fn sleep(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }
}
