//! `keyward kmip certificate`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_authority::fingerprint;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, print_fields};
use keyward_terminal::{Failure, NewFile, fields, pem};

use crate::waiting;

/// The options of a new certificate.
#[derive(Args)]
pub struct Names {
    /// Add these host names and addresses to those of the certificate [default: those of the members]
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    names: Vec<String>,
    /// Remove these
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    remove_names: Vec<String>,
}

impl Names {
    /// Returns all names of the new certificate, or none if the Region should choose.
    async fn resolve(self, operator: &Client) -> Result<Vec<String>, Failure> {
        if self.names.is_empty() && self.remove_names.is_empty() {
            return Ok(Vec::new());
        }
        let mut all = operator.call(v1::GetKmipCertificateRequest {}).await?.names;
        if let Some(absent) = self.remove_names.iter().find(|it| !all.contains(it)) {
            return Err(Failure::usage(format!("the certificate has no name {absent}"))
                .next("`keyward kmip certificate show` lists them"));
        }
        all.retain(|it| !self.remove_names.contains(it) && !self.names.contains(it));
        // The first name is also the common name.
        all.splice(..0, self.names);
        if all.is_empty() {
            Err(Failure::usage("the certificate needs a name").next("add one with --names"))
        } else {
            Ok(all)
        }
    }
}

/// The commands of `keyward kmip certificate`.
#[derive(Subcommand)]
pub enum CertificateCommand {
    /// Show the certificate's names and its end, and whether it is exposed
    #[command(after_help = "Example:\n  keyward kmip certificate show --ca-out ca.pem")]
    Show {
        /// Also write the certificate of its authority, which clients trust, to this new file
        #[arg(long, value_name = "FILE")]
        ca_out: Option<PathBuf>,
    },
    /// Issue a new certificate with the same authority. Only clients that pin the certificate notice
    #[command(
        after_help = "Example:\n  keyward kmip certificate renew --names kmip.example.com,10.0.0.5"
    )]
    Renew(Names),
    /// Replace the authority too. No client connects again until it has the new CA file
    #[command(after_help = "Example:\n  keyward kmip certificate replace --ca-out ca.pem")]
    Replace {
        #[command(flatten)]
        names: Names,
        /// Write the certificate of the new authority to this new file
        #[arg(long, value_name = "FILE")]
        ca_out: PathBuf,
    },
}

impl CertificateCommand {
    pub(super) async fn run(self, operator: &Client, format: Format) -> Result<(), Failure> {
        let (change, ca_out) = match self {
            Self::Show { ca_out } => (None, ca_out),
            Self::Renew(names) => (Some((names, false)), None),
            Self::Replace { names, ca_out } => (Some((names, true)), Some(ca_out)),
        };
        let file = ca_out.map(|path| NewFile::open(&path, 0o644)).transpose()?;
        let it = match change {
            Some((names, new_authority)) => {
                let names = names.resolve(operator).await?;
                waiting(operator.call(v1::ReplaceKmipCertificateRequest { names, new_authority }))
                    .await?
            }
            None => waiting(operator.call(v1::GetKmipCertificateRequest {})).await?,
        };
        file.map_or(Ok(()), |file| {
            file.write(pem::encode("CERTIFICATE", &it.authority_certificate).as_bytes())
        })?;
        let shown = fields![
            Names = it.names,
            NotAfter = date(it.not_after.as_ref()),
            Exposed = it.exposed,
            Fingerprint = hex::encode(fingerprint(&it.certificate)),
            AuthorityFingerprint = hex::encode(fingerprint(&it.authority_certificate))
        ];
        print_fields(format, &shown);
        Ok(())
    }
}
