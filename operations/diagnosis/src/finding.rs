//! The checks, and the constructors of their findings.

use quorate_proto::inspect::{Finding, Severity};

/// The subject of a finding. Operators know it by its [`Self::name`].
#[allow(missing_docs, reason = "docs/guide/monitoring.md lists them")]
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Check {
    Alarms,
    AuditLog,
    BackgroundWork,
    Backups,
    Certificates,
    Clocks,
    Configuration,
    Connections,
    Corruption,
    DiskLatency,
    FreeDiskSpace,
    Timeline,
    Members,
    Memory,
    Migration,
    Quarantine,
    Quota,
    Security,
    Timeouts,
    Versions,
}

impl Check {
    /// All checks.
    pub const ALL: [Self; 20] = [
        Self::Alarms,
        Self::AuditLog,
        Self::BackgroundWork,
        Self::Backups,
        Self::Certificates,
        Self::Clocks,
        Self::Configuration,
        Self::Connections,
        Self::Corruption,
        Self::DiskLatency,
        Self::FreeDiskSpace,
        Self::Timeline,
        Self::Members,
        Self::Memory,
        Self::Migration,
        Self::Quarantine,
        Self::Quota,
        Self::Security,
        Self::Timeouts,
        Self::Versions,
    ];

    /// Its name in findings, in the metric, and for `doctor --skip`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alarms => "alarms",
            Self::AuditLog => "audit log",
            Self::BackgroundWork => "background work",
            Self::Backups => "backups",
            Self::Certificates => "certificates",
            Self::Clocks => "clocks",
            Self::Configuration => "configuration",
            Self::Connections => "connections",
            Self::Corruption => "corruption",
            Self::DiskLatency => "disk latency",
            Self::FreeDiskSpace => "free disk space",
            Self::Timeline => "timeline",
            Self::Members => "members",
            Self::Memory => "memory",
            Self::Migration => "migration",
            Self::Quarantine => "quarantine",
            Self::Quota => "quota",
            Self::Security => "security",
            Self::Timeouts => "timeouts",
            Self::Versions => "versions",
        }
    }

    /// Whether a finding is from this check.
    pub fn has_found(self, finding: &Finding) -> bool {
        finding.check == self.name()
    }

    /// A finding about the whole cluster.
    pub fn finding(self, severity: Severity, problem: impl Into<String>, action: &str) -> Finding {
        Finding {
            check: self.name().to_owned(),
            problem: problem.into(),
            action: action.to_owned(),
            severity: severity.into(),
            member_id: 0,
        }
    }

    /// A finding about the whole cluster that does not affect its availability yet.
    pub fn warning(self, problem: impl Into<String>, action: &str) -> Finding {
        self.finding(Severity::Warning, problem, action)
    }
}

/// Whether one of these checks has made a finding.
pub(crate) fn is_from(checks: &[Check], finding: &Finding) -> bool {
    checks.iter().any(|check| check.has_found(finding))
}
