//! `keyward principal`: manages principals and their certificates. Private keys are generated here,
//! and never leave this machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use keyward_client::{Client, Retry};
use keyward_console::output::{Format, date, objects, outln, print_done, print_fields, print_list};
use keyward_console::{Failure, NewFile, pem};
use keyward_proto::v1;
use serde_json::{Value, json};

use super::all_regions;

/// The commands of `keyward principal`.
#[derive(Subcommand)]
pub enum PrincipalCommand {
    /// Create a principal and issue its first certificate
    #[command(after_help = "Examples:
  keyward principal create arn:aws:iam::111122223333:user/orders --kind user --out orders
      writes orders.pem and orders.key
  keyward principal create arn:aws:iam::111122223333:user/ada --kind administrator --kind user --out ada
  keyward principal create arn:aws:iam::111122223333:role/ci --kind user --outside
      an outside authority issues the certificate (keyward authority)")]
    Create {
        /// ARN of the principal, which contains its account
        arn: String,
        /// What the principal may do: manage the Region (operator), manage keys (administrator),
        /// use keys (user). Can be given several times, to combine administrator and user
        #[arg(long = "kind", required = true, value_parser = ["operator", "administrator", "user"])]
        kinds: Vec<String>,
        /// Write the certificate to PREFIX.pem and the private key to PREFIX.key
        #[arg(long, value_name = "PREFIX", required_unless_present = "outside")]
        out: Option<PathBuf>,
        /// Lifetime of the certificate in days (1 to 397)
        #[arg(long, default_value_t = 90)]
        days: u32,
        /// Issue no certificate, because an outside authority does
        #[arg(long, conflicts_with = "out")]
        outside: bool,
    },
    /// Issue a new certificate for an existing principal
    Renew {
        /// ARN of the principal
        arn: String,
        /// Write the certificate to PREFIX.pem and the private key to PREFIX.key
        #[arg(long, value_name = "PREFIX")]
        out: PathBuf,
        /// Lifetime of the certificate in days (1 to 397)
        #[arg(long, default_value_t = 90)]
        days: u32,
    },
    /// List the principals and their certificates
    List,
    /// List a principal's certificates by family: each one that an operator obtained, with its
    /// renewals. Needs Region version 4
    #[command(after_help = "Example:
  keyward principal certificates arn:aws:iam::111122223333:user/orders")]
    Certificates {
        /// ARN of the principal
        arn: String,
    },
    /// Disable a principal. Every node rejects it from now on, other Regions as soon as they
    /// receive the change
    #[command(after_help = "Example:
  keyward principal disable arn:aws:iam::111122223333:user/ada --all-regions
      waits for the other Regions, and reports for each whether it has disabled her

Any Region may disable a principal, whichever Region has created it. All others apply the change. If the Region that
has created the principal is lost, it applies the change when it comes back.")]
    Disable {
        /// ARN of the principal
        arn: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Enable a disabled principal
    Enable {
        /// ARN of the principal
        arn: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Revoke a certificate of a principal, and all others of its family. Renewals join a family
    /// only if the Region has version 4 when they are made: revoke earlier ones one by one
    Revoke {
        /// ARN of the principal
        arn: String,
        /// Serial number from `keyward principal certificates ARN`, or from `keyward principal list
        /// --output json`
        serial: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

/// Whether to wait for other Regions.
#[derive(clap::Args, Clone, Copy)]
pub struct WaitArgs {
    /// Wait until every linked Region has applied the change, and print a report for each
    #[arg(long)]
    all_regions: bool,
    /// How long to wait for the other Regions, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "all_regions")]
    wait: u64,
}

impl WaitArgs {
    /// Returns whether to wait for every linked Region.
    pub fn all_regions(self) -> bool {
        self.all_regions
    }

    pub(super) async fn report(
        self,
        client: &Client,
        format: Format,
        change: &str,
        result: &str,
    ) -> Result<(), Failure> {
        if self.all_regions && change.is_empty() {
            return Err(Failure::new(format!(
                "{result} here, on every node; no other Region was notified, because an operator \
                 belongs to one Region only"
            ))
            .next("run the same command in each Region that has an operator with this ARN"));
        }
        if self.all_regions {
            let wait = Duration::from_secs(self.wait);
            return all_regions::wait_for_regions(client, format, change, result, wait).await;
        }
        print_done(format, &format!("{result}, on every node"));
        Ok(())
    }
}

/// The files for a certificate that is about to be issued.
struct CertificateFiles {
    certificate: NewFile,
    key: NewFile,
}

impl CertificateFiles {
    /// Creates PREFIX.pem and PREFIX.key. Fails if one of them exists, because a private key is
    /// never overwritten.
    fn open(prefix: &Path) -> Result<Self, Failure> {
        let with_suffix = |suffix: &str| {
            let mut name = prefix.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        };
        Ok(Self {
            certificate: NewFile::open(&with_suffix(".pem"), 0o644)?,
            key: NewFile::open(&with_suffix(".key"), 0o600)?,
        })
    }

    /// Writes both files. Returns a message for the user.
    fn write(self, private_key: &[u8], certificate: &[u8]) -> Result<String, Failure> {
        let message = format!(
            "wrote {} and {}",
            self.certificate.path().display(),
            self.key.path().display()
        );
        let written =
            self.key.write(pem::encode("PRIVATE KEY", private_key).as_bytes()).and_then(|()| {
                self.certificate.write(pem::encode("CERTIFICATE", certificate).as_bytes())
            });
        written.map_err(|failure| {
            failure.next(
                "the certificate was issued but not saved: `keyward principal renew ARN --out \
                 PREFIX` issues another one",
            )
        })?;
        Ok(message)
    }
}

pub async fn principal(
    client: &Client,
    format: Format,
    command: PrincipalCommand,
) -> Result<(), Failure> {
    match command {
        PrincipalCommand::Create { arn, kinds, out, days, outside: _ } => {
            let prepared = match &out {
                Some(prefix) => {
                    let files = CertificateFiles::open(prefix)?;
                    let request =
                        keyward_authority::signing_request().map_err(Failure::from_error)?;
                    Some((files, request))
                }
                None => None,
            };
            let request = v1::CreatePrincipalRequest {
                arn,
                kinds,
                certificate_signing_request: prepared.as_ref().map(|(_, (_, csr))| csr.clone()),
                validity_in_days: Some(days),
            };
            let created = client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.create_principal(r).await
                })
                .await?;
            if let (Some((files, (private_key, _))), Some(der)) = (prepared, created.certificate) {
                let done = files.write(&private_key, &der)?;
                if format == Format::Table {
                    outln!("{done}");
                }
            }
            print_principal(format, &created.principal.unwrap_or_default());
        }
        PrincipalCommand::Renew { arn, out, days } => {
            let files = CertificateFiles::open(&out)?;
            let (private_key, csr) =
                keyward_authority::signing_request().map_err(Failure::from_error)?;
            let request = v1::IssueCertificateRequest {
                arn,
                certificate_signing_request: csr,
                validity_in_days: Some(days),
            };
            let issued = client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.issue_certificate(r).await
                })
                .await?;
            print_done(format, &files.write(&private_key, &issued.certificate)?);
        }
        PrincipalCommand::List => {
            let rows: Vec<_> = all_principals(client).await?.iter().map(row).collect();
            print_list(
                format,
                "Principals",
                &["Arn", "Kinds", "State", "Home", "Certificates"],
                &rows,
            );
        }
        PrincipalCommand::Certificates { arn } => {
            let request = v1::ListCertificateFamiliesRequest { arn };
            let response = client
                .operator(Retry::Safe, request, |mut c, r| async move {
                    c.list_certificate_families(r).await
                })
                .await?;
            print_families(format, &response.families);
        }
        PrincipalCommand::Disable { arn, wait } => {
            let request = v1::DisablePrincipalRequest { arn };
            let response = client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.disable_principal(r).await
                })
                .await?;
            wait.report(client, format, &response.change, "disabled").await?;
        }
        PrincipalCommand::Enable { arn, wait } => {
            let request = v1::EnablePrincipalRequest { arn };
            let response = client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.enable_principal(r).await
                })
                .await?;
            wait.report(client, format, &response.change, "enabled").await?;
        }
        PrincipalCommand::Revoke { arn, serial, wait } => {
            let request = v1::RevokeCertificateRequest { arn, serial_number: serial };
            let response = client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.revoke_certificate(r).await
                })
                .await?;
            wait.report(client, format, &response.change, "revoked").await?;
        }
    }
    Ok(())
}

pub async fn all_principals(client: &Client) -> Result<Vec<v1::Principal>, Failure> {
    let (mut principals, mut marker) = (Vec::new(), None);
    loop {
        let request = v1::ListPrincipalsRequest { limit: Some(1000), marker };
        let page = client
            .operator(Retry::Safe, request, |mut c, r| async move { c.list_principals(r).await })
            .await?;
        principals.extend(page.principals);
        marker = page.next_marker;
        if marker.is_none() {
            return Ok(principals);
        }
    }
}

fn certificates(principal: &v1::Principal) -> Value {
    let shown = principal.certificates.iter().map(|certificate| {
        json!({
            "SerialNumber": certificate.serial_number,
            "NotAfter": date(certificate.not_after.as_ref()),
            "Revoked": certificate.revoked,
        })
    });
    Value::Array(shown.collect())
}

fn row(principal: &v1::Principal) -> Vec<Value> {
    let state = if principal.disabled { "disabled" } else { "enabled" };
    vec![
        json!(principal.arn),
        json!(principal.kinds),
        json!(state),
        json!(principal.home_region.as_deref().unwrap_or("here")),
        certificates(principal),
    ]
}

fn print_principal(format: Format, principal: &v1::Principal) {
    print_fields(
        format,
        &[
            ("Arn", json!(principal.arn)),
            ("Kinds", json!(principal.kinds)),
            ("Disabled", json!(principal.disabled)),
            ("Certificates", certificates(principal)),
        ],
    );
}

fn print_families(format: Format, families: &[v1::CertificateFamily]) {
    let columns = ["SerialNumber", "NotAfter", "Revoked"];
    let certificates = |family: &v1::CertificateFamily| -> Vec<Vec<Value>> {
        let row = |one: &v1::Certificate| {
            vec![json!(one.serial_number), json!(date(one.not_after.as_ref())), json!(one.revoked)]
        };
        family.certificates.iter().map(row).collect()
    };
    let origin = |family: &v1::CertificateFamily| {
        let issued = family.issue_date.as_ref().map(|at| date(Some(at)));
        vec![json!(family.serial_number), json!(family.issued_by), json!(issued)]
    };
    let mut rows = Vec::new();
    for family in families {
        let (origin, certificates) = (origin(family), certificates(family));
        match format {
            Format::Json => {
                rows.push([origin, vec![json!(objects(&columns, &certificates))]].concat())
            }
            Format::Table => {
                rows.extend(certificates.into_iter().map(|one| [one, origin.clone()].concat()));
            }
        }
    }
    let columns: &[&str] = match format {
        Format::Json => &["SerialNumber", "IssuedBy", "Issued", "Certificates"],
        Format::Table => &["SerialNumber", "NotAfter", "Revoked", "Family", "IssuedBy", "Issued"],
    };
    print_list(format, "Families", columns, &rows);
}
