//! Checks that an import in place loses no history unasked, while etcd can still start.

use quorate_etcd_files::ImportRisk;
use quorate_member::AutoCompaction;

/// Refuses the first risk that the server's settings do not accept.
pub(super) fn check(
    risks: &[ImportRisk],
    compaction: AutoCompaction,
    may_drop_history: bool,
) -> Result<(), String> {
    let has_default_retention =
        matches!(compaction, AutoCompaction::Periodic { keeps_cheap_history: true, .. });
    for risk in risks {
        let advice = match risk {
            ImportRisk::NeverCompacted if has_default_retention => {
                "To compact it, set that flag to a duration, such as 1h"
            }
            ImportRisk::V2Keys(_) | ImportRisk::Memory(_) if !may_drop_history => {
                "To accept that, set --import-drop-history"
            }
            ImportRisk::NeverCompacted | ImportRisk::V2Keys(_) | ImportRisk::Memory(_) => continue,
            // Its log has removed the others, or the import would not have begun.
            ImportRisk::OtherMembers { .. } => continue,
        };
        return Err(format!("{risk}. {advice}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn only_an_explicit_setting_accepts_a_loss_of_history() {
        let default = Config::default().member.auto_compaction;
        check(&[ImportRisk::NeverCompacted], default, true).unwrap_err();
        check(&[ImportRisk::NeverCompacted], AutoCompaction::Never, false).unwrap();
        for risk in [ImportRisk::V2Keys(7), ImportRisk::Memory(7)] {
            check(&[risk], AutoCompaction::Off, false).unwrap_err();
            check(&[risk], default, true).unwrap();
        }
    }
}
