//! Checks that an import in place loses no history and no clients unasked, while etcd can still
//! start.

use quorate_etcd_files::ImportRisk;
use quorate_member::AutoCompaction;

use super::error::Cause;
use crate::config::Config;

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

/// Refuses to lock out clients whose certificates only etcd can verify. `unsupported` has the
/// warnings about the files for client URLs.
pub(super) fn check_certificates(config: &Config, unsupported: &[String]) -> Result<(), Cause> {
    if !config.tls.clients.requires_certificates() {
        return Ok(());
    }
    tracing::warn!(
        "the import checks only the certificates in this server's files, and cannot see those of \
         its clients. If a client is refused, this log names the cause, and `quorate util revert` \
         returns the data to etcd"
    );
    if unsupported.is_empty() || config.import_confirms_certificates {
        return Ok(());
    }
    Err(Cause::Certificates(unsupported.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_certificates_stop_the_import_if_clients_need_certificates() {
        let unsupported = ["ca.crt: cause".to_owned()];
        let mut config = Config::default();
        check_certificates(&config, &unsupported).unwrap();
        config.tls.clients.trusted_ca_file = Some("ca.crt".into());
        check_certificates(&config, &[]).unwrap();
        let error = check_certificates(&config, &unsupported).unwrap_err().to_string();
        assert!(error.contains("ca.crt: cause"), "{error}");
        config.import_confirms_certificates = true;
        check_certificates(&config, &unsupported).unwrap();
    }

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
