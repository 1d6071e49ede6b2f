//! `keyward principal`: manages principals and their certificates. Private keys are generated here,
//! and never leave this machine.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use keyward_client::{Client, DetailedError};
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, outln, print_columns, print_done, print_fields, print_json,
};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields};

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
    /// renewals
    #[command(after_help = "Example:
  keyward principal certificates arn:aws:iam::111122223333:user/orders")]
    Certificates {
        /// ARN of the principal
        arn: String,
    },
    /// Disable a principal. Returns once every node rejects it, also in linked Regions
    #[command(after_help = "Example:
  keyward principal disable arn:aws:iam::111122223333:user/ada
      reports for each linked Region whether it has disabled her, and fails if one has not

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
    /// Revoke a certificate of a principal, and all others of its family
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
    /// Wait until every linked Region has applied the change, and print a report for each. That is the
    /// default for a change that ends access
    #[arg(long)]
    all_regions: bool,
    /// Return once this Region has applied the change. Linked Regions still receive it
    #[arg(long, conflicts_with = "all_regions")]
    no_wait: bool,
    /// How long to wait for the other Regions, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, conflicts_with = "no_wait")]
    wait: u64,
}

impl WaitArgs {
    /// Returns whether to wait for every linked Region.
    pub fn all_regions(self) -> bool {
        self.all_regions
    }

    /// Like [`Self::report`], for a change that ends access. That is not done while a linked Region lacks it.
    pub(super) async fn report_end(
        self,
        client: &Client,
        format: Format,
        change: &str,
        result: &str,
    ) -> Result<(), Failure> {
        // If the links are unknown, waiting for them says so.
        let has_links = async || {
            crate::regions::status(client, None).await.ok().is_none_or(|it| !it.links.is_empty())
        };
        let all_regions =
            self.all_regions || (!self.no_wait && !change.is_empty() && has_links().await);
        Self { all_regions, ..self }.report(client, format, change, result).await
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
                 belongs to one Region only, and so do a backup identity and a local access key"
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
        PrincipalCommand::List => print_principals(format, &all_principals(client).await?),
        PrincipalCommand::Certificates { arn } => {
            let request = v1::ListCertificateFamiliesRequest { arn };
            let response = client.call(request).await?;
            print_families(format, &response.families);
        }
        PrincipalCommand::Disable { arn, wait } => {
            let request = v1::DisablePrincipalRequest { arn };
            let response = client.call(request).await?;
            wait.report_end(client, format, &response.change, "disabled").await?;
        }
        PrincipalCommand::Enable { arn, wait } => {
            let request = v1::EnablePrincipalRequest { arn };
            let response = client.call(request).await?;
            wait.report(client, format, &response.change, "enabled").await?;
        }
        PrincipalCommand::Revoke { arn, serial, wait } => {
            let request = v1::RevokeCertificateRequest { arn, serial_number: serial };
            let response = client.call(request).await?;
            wait.report_end(client, format, &response.change, "revoked").await?;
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

fn certificates(all: &[v1::Certificate]) -> Vec<Fields> {
    let shown = |one: &v1::Certificate| {
        fields![
            SerialNumber = one.serial_number,
            NotAfter = date(one.not_after.as_ref()),
            Revoked = one.revoked
        ]
    };
    all.iter().map(shown).collect()
}

/// In a table, each certificate has a row.
fn print_principals(format: Format, principals: &[v1::Principal]) {
    let mut rows = Vec::new();
    for one in principals {
        let state = if one.disabled { "disabled" } else { "enabled" };
        let own = fields![
            Arn = one.arn,
            Kinds = one.kinds,
            State = state,
            Home = one.home_region.as_deref().unwrap_or("here")
        ];
        match (format, certificates(&one.certificates)) {
            (Format::Json, all) => rows.push(own.and(fields![Certificates = all])),
            (Format::Table, all) if all.is_empty() => rows.push(own),
            (Format::Table, all) => rows.extend(all.into_iter().map(|it| own.clone().and(it))),
        }
    }
    match format {
        Format::Json => print_json(fields![Principals = rows]),
        Format::Table => print_columns(
            &["Arn", "Kinds", "State", "Home", "SerialNumber", "NotAfter", "Revoked"],
            &rows,
        ),
    }
}

fn print_principal(format: Format, principal: &v1::Principal) {
    print_fields(
        format,
        &fields![
            Arn = principal.arn,
            Kinds = principal.kinds,
            Disabled = principal.disabled,
            Certificates = certificates(&principal.certificates)
        ],
    );
}

fn print_families(format: Format, families: &[v1::CertificateFamily]) {
    let mut rows = Vec::new();
    for one in families {
        let issued = one.issue_date.as_ref().map(|at| date(Some(at)));
        let origin = fields![IssuedBy = one.issued_by, Issued = issued, Holders = one.holders];
        match (format, certificates(&one.certificates)) {
            (Format::Json, all) => {
                rows.push(origin.and(fields![SerialNumber = one.serial_number, Certificates = all]))
            }
            (Format::Table, all) => {
                let origin = origin.and(fields![Family = one.serial_number]);
                rows.extend(all.into_iter().map(|it| it.and(origin.clone())));
            }
        }
    }
    match format {
        Format::Json => print_json(fields![Families = rows]),
        Format::Table => print_columns(
            &["SerialNumber", "NotAfter", "Revoked", "Family", "IssuedBy", "Issued", "Holders"],
            &rows,
        ),
    }
}
