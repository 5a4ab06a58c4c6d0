//! Logs the calls that are security events, and describes their requests for [`crate::audit`].
//!
//! In the audit log, a write gets its line where it is proposed. Only one that is refused for its
//! credentials gets it here.

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Value};
use quorate_auth::Caller;
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::{AuthenticateRequest, TxnResponse};
use quorate_proto::inspect::{BulkWriteRequest, UndoRequest};
use quorate_proto::method::{AuthMethod, InspectMethod, KvMethod, Method, UnaryMethod};
use quorate_store::Store;
use tonic::{Code, Status};

use super::Api;
use super::descriptors::input;
use super::policy::{Effect, Policy};
use super::response::UnaryResponse;
use super::status::is_learner_not_ready;
use super::unary::PREFIX_BYTES;
use crate::audit::{AuditEntry, Outcome, Source};

/// The fields that are logged. None of them can contain a value or a password.
const LOGGED: &[&str] = &[
    "ID",
    "TTL",
    "action",
    "alarm",
    "bypass_kubernetes",
    "delete_prefix",
    "id",
    "import_id",
    "isLearner",
    "is_enabled",
    "keep_newer",
    "key",
    "lease",
    "memberID",
    "member_id",
    "name",
    "newer_than_revision",
    "next_key",
    "no_password",
    "only_permitted_keys",
    "overwrite",
    "peerURLs",
    "permType",
    "range_end",
    "revert_operation_id",
    "revert_revision",
    "revision",
    "role",
    "roles",
    "shown_revision",
    "size",
    "source",
    "targetID",
    "to_revision",
    "to_time",
    "user",
    "version",
    "with_leased_keys",
];

impl Api {
    /// Whether a call is logged. A login is logged only if it fails.
    pub(super) fn is_audited(&self, method: Method) -> bool {
        self.source == Source::ConsoleChange || Policy::of(method).is_audited
    }

    /// Executes a unary call, and logs it with its outcome.
    pub(super) async fn execute_audited(
        &self,
        memory: &CallMemory<'_>,
        method: UnaryMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let name = Method::Unary(method).name();
        if method == UnaryMethod::Auth(AuthMethod::Authenticate) {
            // Only the name is needed here. `dispatch` reports a malformed message.
            let request = AuthenticateRequest::decode(message.clone()).unwrap_or_default();
            let mut entry = AuditEntry::new(self.source, name).with_audit_log(&self.node);
            entry.set_claimed_user(&request.name);
            let response = self.dispatch(memory, method, caller, message).await;
            match &response {
                Ok(_) => entry.discard(),
                // Authentication is disabled. Clients with a password try to log in anyway.
                Err(status) if status.code() == Code::FailedPrecondition => entry.discard(),
                Err(status) => entry.finish(outcome(status)).await,
            }
            return response;
        }
        let entry = AuditEntry::new(self.source, name);
        let is_security_event =
            Policy::of(Method::Unary(method)).is_audited && !is_preview(method, &message);
        let entry = if is_security_event {
            entry.with_audit_log(&self.node)
        } else if self.source == Source::ConsoleChange {
            entry
        } else {
            // An undo preview changes nothing. Merely dropping the entry would log it.
            entry.discard();
            return self.dispatch(memory, method, caller, message).await;
        };
        let mut entry = self.begin_audit(entry, caller).await;
        describe_request(&mut entry, Method::Unary(method), message.clone());
        let response = self.dispatch(memory, method, caller, message).await;
        // kubeadm and others repeat a promotion until the learner is ready.
        if response.as_ref().is_err_and(is_learner_not_ready) {
            entry = entry.only_audit_log(&self.node);
        }
        let is_txn = method == UnaryMethod::Kv(KvMethod::Txn);
        let outcome = match &response {
            Ok(response) if is_txn && has_failed(response) => Outcome::ComparisonFailed,
            Ok(_) => Outcome::Done,
            Err(status) => outcome(status),
        };
        entry.finish(outcome).await;
        response
    }

    /// Logs a call that was refused before its message was read.
    pub(super) async fn audit_unread(&self, method: Method, caller: &Caller, status: &Status) {
        let policy = Policy::of(method);
        let entry = || AuditEntry::new(self.source, method.name());
        let is_change = policy.effect != Effect::Read;
        let mut entry = if self.is_audited(method) {
            entry().with_audit_log(&self.node)
        } else if is_change {
            entry().only_audit_log(&self.node)
        } else {
            return;
        };
        self.identify(&mut entry, caller).await;
        entry.refuse(status.message());
    }

    /// Adds a write to the audit log that was refused for its credentials.
    pub(super) async fn audit_unauthorized(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
        status: &Status,
    ) {
        let policy = Policy::of(method);
        let log = self.node.process().audit_log();
        // A security event has its entry already.
        if log.is_some() && policy.effect != Effect::Read && !policy.is_audited {
            let mut entry = AuditEntry::new(self.source, method.name()).only_audit_log(&self.node);
            self.identify(&mut entry, caller).await;
            describe_request(&mut entry, method, message);
            entry.refuse(status.message());
        }
    }

    /// Sets the user of a call before it is executed, because the call may end the login.
    pub(super) async fn begin_audit(&self, mut entry: AuditEntry, caller: &Caller) -> AuditEntry {
        if self.identify(&mut entry, caller).await {
            return entry;
        }
        // Another member may have processed the login just now, so catch up and try again. If that
        // fails, the call itself reports the error.
        if self.requester(caller).await.is_ok() {
            self.identify(&mut entry, caller).await;
        }
        entry
    }

    /// Sets the user of an entry from this member's state. Returns false for an unknown token.
    async fn identify(&self, entry: &mut AuditEntry, caller: &Caller) -> bool {
        let identify = |store: &Store| {
            let requester = self.node.logins().identities().of(caller, store.auth())?;
            entry.set_requester(&requester, store.auth().rights(&requester).is_ok());
            Some(())
        };
        self.view(identify).await.is_some()
    }
}

/// The outcome of a call that has failed.
pub(super) fn outcome(status: &Status) -> Outcome<'_> {
    match status.code() {
        // A proposal that timed out may still be committed.
        Code::Unavailable => Outcome::Unknown(status.message()),
        _ => Outcome::Refused(status.message()),
    }
}

/// Whether the response to a transaction reports that its comparison failed.
fn has_failed(response: &UnaryResponse) -> bool {
    let UnaryResponse::Buffered(message) = response else {
        return false;
    };
    TxnResponse::decode(message.slice(PREFIX_BYTES..)).is_ok_and(|txn| !txn.succeeded)
}

/// Whether a call only shows what an undo or a bulk write would change.
fn is_preview(method: UnaryMethod, message: &Bytes) -> bool {
    let shown_revision = match method {
        UnaryMethod::Inspect(InspectMethod::Undo) => {
            UndoRequest::decode(message.clone()).map(|request| request.shown_revision)
        }
        UnaryMethod::Inspect(InspectMethod::BulkWrite) => {
            BulkWriteRequest::decode(message.clone()).map(|request| request.shown_revision)
        }
        _ => return false,
    };
    shown_revision.is_ok_and(|revision| revision <= 0)
}

fn describe_request(entry: &mut AuditEntry, method: Method, message: Bytes) {
    if let Ok(request) = DynamicMessage::decode(input(method).clone(), message) {
        describe(entry, "", &request);
    }
}

/// Adds the fields of a request that are [`LOGGED`], with their paths.
fn describe(entry: &mut AuditEntry, path: &str, message: &DynamicMessage) {
    for (field, value) in message.fields() {
        let path = format!("{path}{}", field.name());
        let values = match value {
            Value::List(values) => &values[..],
            value => std::slice::from_ref(value),
        };
        for value in values {
            match value {
                _ if entry.is_full() => return,
                // Comparisons change nothing.
                Value::Message(_) if field.name() == "compare" => {}
                Value::Message(inner) => describe(entry, &format!("{path}."), inner),
                // An allowlist, so that a field added later cannot leak a secret into the log.
                _ if !LOGGED.contains(&field.name()) => {}
                Value::Bytes(bytes) => {
                    entry.describe(format_args!("{path}={}", bytes.escape_ascii()))
                }
                Value::String(url) if field.name() == "peerURLs" => {
                    entry.describe(format_args!("{path}={:?}", quorate_net::redact(url)));
                }
                Value::String(string) => entry.describe(format_args!("{path}={string:?}")),
                Value::I64(number) => entry.describe(format_args!("{path}={number}")),
                Value::U32(number) => entry.describe(format_args!("{path}={number}")),
                Value::U64(number) => entry.describe(format_args!("{path}={number}")),
                Value::Bool(flag) => entry.describe(format_args!("{path}={flag}")),
                Value::EnumNumber(number) => {
                    let kind = field.kind();
                    let variant = kind.as_enum().and_then(|all| all.get_value(*number));
                    let name = variant.as_ref().map_or("invalid", |variant| variant.name());
                    entry.describe(format_args!("{path}={name}"));
                }
                other => entry.describe(format_args!("{path}={other:?}")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_reflect::{Kind, MessageDescriptor};
    use quorate_proto::etcdserverpb::{
        AuthUserAddRequest, Compare, PutRequest, RequestOp, TxnRequest, request_op::Request,
    };

    use super::*;
    use crate::grpc::descriptors::DESCRIPTOR_POOL;

    fn logged(name: &str, message: &impl Message) -> String {
        let descriptor = DESCRIPTOR_POOL.get_message_by_name(name).expect("a message");
        let message = DynamicMessage::decode(descriptor, &*message.encode_to_vec());
        let mut entry = AuditEntry::new(Source::ConsoleChange, "Test");
        describe(&mut entry, "", &message.expect("the same message"));
        entry.request().to_owned()
    }

    #[test]
    fn console_3_logs_keys_but_no_values() {
        let put = PutRequest {
            key: "/a b\n\u{202e}".into(),
            value: "secret".into(),
            lease: 7,
            ..PutRequest::default()
        };
        let escaped = "key=/a b\\n\\xe2\\x80\\xae lease=7";
        assert_eq!(logged("etcdserverpb.PutRequest", &put), escaped);
        let txn = TxnRequest {
            compare: vec![Compare { key: "/other".into(), ..Compare::default() }],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            ..TxnRequest::default()
        };
        let expected = "success.request_put.key=/a b\\n\\xe2\\x80\\xae success.request_put.lease=7";
        assert_eq!(logged("etcdserverpb.TxnRequest", &txn), expected);
        let user = AuthUserAddRequest {
            name: "alice".into(),
            password: "secret".into(),
            hashed_password: "secret".into(),
            ..AuthUserAddRequest::default()
        };
        assert_eq!(logged("etcdserverpb.AuthUserAddRequest", &user), "name=\"alice\"");
    }

    /// The fields of audited requests that are secret, or do not say what was changed.
    const NOT_LOGGED: &[&str] = &[
        "hashedPassword",
        "in_steps",
        "limit",
        "memory_bytes",
        "password",
        "quota_bytes",
        "token",
        "value",
    ];

    fn collect_fields(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
        for field in message.fields() {
            match field.kind() {
                Kind::Message(inner) => collect_fields(&inner, names),
                _ => _ = names.insert(field.name().to_owned()),
            }
        }
    }

    #[test]
    fn each_field_of_an_audited_request_is_logged_or_left_out_on_purpose() {
        let mut names = BTreeSet::new();
        for method in Method::ALL {
            if Policy::of(method).is_audited {
                collect_fields(input(method), &mut names);
            }
        }
        names.retain(|name| !LOGGED.contains(&name.as_str()));
        assert_eq!(names.iter().collect::<Vec<_>>(), NOT_LOGGED);
    }

    #[test]
    fn the_overrides_of_an_undo_are_logged() {
        let undo = UndoRequest {
            revision: 7,
            overwrite: true,
            bypass_kubernetes: true,
            with_leased_keys: true,
            ..UndoRequest::default()
        };
        let expected = "revision=7 overwrite=true bypass_kubernetes=true with_leased_keys=true";
        assert_eq!(logged("quorate.UndoRequest", &undo), expected);
    }
}
