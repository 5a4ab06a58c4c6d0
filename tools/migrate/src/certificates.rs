//! Reports the certificates of etcd that Quorate cannot verify, before any client depends on it.
//!
//! etcd's API shows neither its trusted CAs nor its clients' certificates. So the check covers only
//! what the connection to etcd uses, and says so.

use crate::command::Migrate;

const REFUSAL: &str = "the new cluster would refuse clients that depend on the certificates above. \
    Replace those certificates first, or add --confirm-certificates if no client needs them";

/// The result of the check, for a source with TLS.
pub(crate) struct Report<'a> {
    pub(crate) command: &'a Migrate,
    pub(crate) warnings: Vec<String>,
}

impl Report<'_> {
    /// The warnings, and what was not checked.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes: Vec<_> =
            self.warnings.iter().map(|warning| format!("warning: {warning}")).collect();
        let mut checked = vec!["the chain of one etcd member"];
        if self.command.from_cacert.is_some() {
            checked.push("--from-cacert");
        }
        if self.command.from_cert.is_some() {
            checked.push("--from-cert");
        }
        notes.push(format!(
            "checked these certificates: {}. This command cannot see etcd's --trusted-ca-file or \
             the certificates of other clients: if they use any, try a read from the new cluster \
             with each before the cut-over",
            checked.join(", ")
        ));
        notes
    }

    /// Refuses a cut-over that could lock clients out. If etcd has accepted this command without a
    /// certificate, its clients need none.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let Migrate { cut_over, confirm_certificates, from_cert, .. } = self.command;
        if *cut_over && !confirm_certificates && from_cert.is_some() && !self.warnings.is_empty() {
            return Err(REFUSAL);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn only_an_unconfirmed_cut_over_with_client_certificates_is_refused() {
        for (flags, warnings, is_refused) in [
            ("--from-cert=a --from-key=b --cut-over", 1, true),
            ("--from-cert=a --from-key=b --cut-over", 0, false),
            ("--from-cert=a --from-key=b --cut-over --confirm-certificates", 1, false),
            ("--from-cert=a --from-key=b", 1, false),
            ("--cut-over", 1, false),
        ] {
            let command = &Migrate::parse_from(format!("migrate --from=a {flags}").split(' '));
            let report = Report { command, warnings: vec!["cause".to_owned(); warnings] };
            assert_eq!(report.check().is_err(), is_refused, "{flags}");
            let notes = report.notes();
            assert_eq!(notes[..warnings], vec!["warning: cause"; warnings]);
            assert!(notes[warnings].contains("cannot see"), "{notes:?}");
        }
    }
}
