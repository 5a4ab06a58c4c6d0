//! Tests of applications that use a cluster, with real processes: machines that reboot under a
//! lock.
//!
//! Cluster members are killed meanwhile, one at a time. The checks use only what the machines' own
//! commands leave behind, never what the tools under test report.

mod reboots;
