//! While an alarm is raised, the store refuses writes. Operators and members raise and clear
//! alarms.
//!
//! A member clears only alarms raised by members; an operator clears all. An alarm raised by both
//! counts as the operator's.
//!
//! Leases and v2 deadlines still expire during an alarm (P5).
//!
//! Source: docs/spec/v3-api.md §2.12.

use crate::wire;

/// An alarm about a member, which need not exist.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Alarm {
    /// The member.
    pub member: u64,
    /// The problem.
    pub kind: AlarmKind,
}

/// The problem that an alarm reports.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum AlarmKind {
    /// Out of space: commands that add a version or lease are refused.
    NoSpace = 1,
    /// The members' states differ: every write is refused.
    Corrupt = 2,
}

/// Who raises or clears an alarm. Members can clear only alarms raised by members.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AlarmBy {
    /// A client.
    Client = 0,
    /// The member that the alarm is about, or the leader on its behalf.
    Member = 1,
    // 2 is retired (020).
}

wire! { struct Alarm { member, kind } }
wire! { enum AlarmKind as u8 { NoSpace, Corrupt } else "alarm" }
wire! { enum AlarmBy as u8 { Client, Member } else "author of an alarm" }
