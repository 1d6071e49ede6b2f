//! `keyward principal`: manages principals and their certificates. Private keys are generated here,
//! and never leave this machine.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use keyward_client::{Client, DetailedError};
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, objects, outln, print_done, print_fields, print_list,
};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::{Value, json};

use super::access::PrincipalSearchArgs;
use super::all_regions;
use super::certificate_files::CertificateFiles;

/// The commands of `keyward principal`.
#[derive(Subcommand)]
pub enum PrincipalCommand {
    /// Create a principal and issue its first certificate
    #[command(after_help = "Examples:
  keyward principal create arn:aws:iam::111122223333:user/orders --kind user --out orders
      writes orders.pem and orders.key
  keyward principal create arn:aws:iam::111122223333:user/ada --kind administrator --kind user --out ada
  keyward principal create arn:aws:iam::111122223333:user/carol --kind operator --csr carol.csr --out carol
      Carol has made the key (keyward certificate request)
  keyward principal create arn:aws:iam::111122223333:role/ci --kind user --outside
      an outside authority issues the certificate (keyward authority)")]
    Create {
        /// ARN of the principal, which contains its account
        arn: String,
        /// What the principal may do: manage the Region (operator), manage keys (administrator),
        /// use keys (user), run `keyward backup run` (backup). Can be given several times, to combine
        /// administrator and user
        #[arg(long = "kind", required = true, value_parser = ["operator", "administrator", "user", "backup"])]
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
        /// Certify the key of this signing request, from `keyward certificate request`, and write
        /// only PREFIX.pem
        #[arg(long, value_name = "FILE", conflicts_with = "outside")]
        csr: Option<PathBuf>,
    },
    /// Issue a new certificate for an existing principal
    Renew {
        /// ARN of the principal
        arn: String,
        /// Write the certificate to PREFIX.pem and the private key to PREFIX.key
        #[arg(long, value_name = "PREFIX")]
        out: PathBuf,
        /// Certify the key of this signing request, from `keyward certificate request`, and write
        /// only PREFIX.pem
        #[arg(long, value_name = "FILE")]
        csr: Option<PathBuf>,
        /// Lifetime of the certificate in days (1 to 397)
        #[arg(long, default_value_t = 90)]
        days: u32,
    },
    /// List the principals and their certificates
    List,
    /// Find principals by name and kind. Also for callers with iam:ListUsers or iam:ListRoles
    Search(PrincipalSearchArgs),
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
                 belongs to one Region only, and so does a backup identity"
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

pub async fn principal(
    connect: &ConnectArgs,
    format: Format,
    command: PrincipalCommand,
) -> Result<(), Failure> {
    let client = &match command {
        PrincipalCommand::Search(_) => connect.operator_or_caller()?,
        _ => connect.operator()?,
    };
    match command {
        PrincipalCommand::Search(args) => args.run(connect).await?,
        PrincipalCommand::Create { arn, kinds, out, days, csr, outside: _ } => {
            let files = out.map(|out| CertificateFiles::open(&out, csr.as_deref())).transpose()?;
            let request = v1::CreatePrincipalRequest {
                arn,
                kinds,
                certificate_signing_request: files.as_ref().map(|files| files.request.clone()),
                validity_in_days: Some(days),
            };
            let created = client.call(request).await.map_err(|error| match &files {
                Some(files) => files.rejected(error),
                None => error.into(),
            })?;
            if let (Some(files), Some(der)) = (files, created.certificate) {
                let done = files.write(&der)?;
                if format == Format::Table {
                    outln!("{done}");
                }
            }
            print_principal(format, &created.principal.unwrap_or_default());
        }
        PrincipalCommand::Renew { arn, out, csr, days } => {
            let files = CertificateFiles::open(&out, csr.as_deref())?;
            let request = v1::IssueCertificateRequest {
                arn,
                certificate_signing_request: files.request.clone(),
                validity_in_days: Some(days),
            };
            let issued = client.call(request).await.map_err(|error| files.rejected(error))?;
            print_done(format, &files.write(&issued.certificate)?);
        }
        PrincipalCommand::List => {
            let principals = all_principals(client).await?;
            let mut columns = vec!["Arn", "Kinds", "State", "Home"];
            let rows: Vec<_> = match format {
                Format::Json => {
                    columns.push("Certificates");
                    let whole = |one| [row(one), vec![certificates(one)]].concat();
                    principals.iter().map(whole).collect()
                }
                Format::Table => {
                    columns.extend(["SerialNumber", "NotAfter", "Revoked"]);
                    principals.iter().flat_map(row_of_each_certificate).collect()
                }
            };
            print_list(format, "Principals", &columns, &rows);
        }
        PrincipalCommand::Certificates { arn } => {
            let request = v1::ListCertificateFamiliesRequest { arn };
            let response = client.call(request).await?;
            print_families(format, &response.families);
        }
        PrincipalCommand::Disable { arn, wait } => {
            let request = v1::DisablePrincipalRequest { arn };
            let response = client.call(request).await?;
            wait.report(client, format, &response.change, "disabled").await?;
        }
        PrincipalCommand::Enable { arn, wait } => {
            let request = v1::EnablePrincipalRequest { arn };
            let response = client.call(request).await?;
            wait.report(client, format, &response.change, "enabled").await?;
        }
        PrincipalCommand::Revoke { arn, serial, wait } => {
            let request = v1::RevokeCertificateRequest { arn, serial_number: serial };
            let response = client.call(request).await?;
            wait.report(client, format, &response.change, "revoked").await?;
        }
    }
    Ok(())
}

pub async fn all_principals(client: &Client) -> Result<Vec<v1::Principal>, DetailedError> {
    let (mut principals, mut marker) = (Vec::new(), None);
    loop {
        let request = v1::ListPrincipalsRequest { limit: Some(1000), marker };
        let page = client.call(request).await?;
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
    ]
}

fn row_of_each_certificate(principal: &v1::Principal) -> Vec<Vec<Value>> {
    let cells = |one: &v1::Certificate| {
        vec![json!(one.serial_number), json!(date(one.not_after.as_ref())), json!(one.revoked)]
    };
    let mut certificates: Vec<_> = principal.certificates.iter().map(cells).collect();
    if certificates.is_empty() {
        certificates.push(vec![Value::Null; 3]);
    }
    certificates.into_iter().map(|cells| [row(principal), cells].concat()).collect()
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
        vec![
            json!(family.serial_number),
            json!(family.issued_by),
            json!(issued),
            json!(family.holders),
        ]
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
        Format::Json => &["SerialNumber", "IssuedBy", "Issued", "Holders", "Certificates"],
        Format::Table => {
            &["SerialNumber", "NotAfter", "Revoked", "Family", "IssuedBy", "Issued", "Holders"]
        }
    };
    print_list(format, "Families", columns, &rows);
}
