//! `keyward authority`: manages outside authorities, whose certificates are accepted beside
//! Keyward's own.

use std::path::PathBuf;

use clap::Subcommand;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, outln, print_list};
use keyward_terminal::{Columns, Failure, Row, pem, row};

use super::principals::WaitArgs;

/// The commands of `keyward authority`.
#[derive(Subcommand)]
pub enum AuthorityCommand {
    /// Trust an outside authority: a certificate authority of your own, which certifies principals
    /// of this Region
    #[command(after_help = "Example:
  keyward authority add corporate-ca.pem --all-regions
  keyward principal create arn:aws:iam::111122223333:role/ci --kind user --outside
      accepts every certificate of that authority whose URI name is this ARN

The authority can certify the principals that this Region creates with --outside. It can never certify nodes, or
principals of another Region. The other Regions receive the change, and then accept the authority's certificates,
too.")]
    Add {
        /// Certificate of the authority (PEM)
        file: PathBuf,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// List the outside authorities of all Regions
    List,
    /// Stop trusting an outside authority. Returns once linked Regions reject its certificates too
    #[command(after_help = "Example:
  keyward authority list
  keyward authority remove 5f3c...

Any Region may remove an authority, even while the Region that has added it is lost.")]
    Remove {
        /// Fingerprint from `keyward authority list`
        fingerprint: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

pub async fn authority(
    client: &Client,
    format: Format,
    command: AuthorityCommand,
) -> Result<(), Failure> {
    match command {
        AuthorityCommand::Add { file, wait } => {
            let request = v1::AddAuthorityRequest { certificate: pem::certificate(&file)? };
            let added = client.call(request).await?;
            if format == Format::Table {
                outln!("fingerprint {}", added.fingerprint);
            }
            wait.report(client, format, &added.change, "trusted").await
        }
        AuthorityCommand::List => {
            let request = v1::ListAuthoritiesRequest {};
            let response = client.call(request).await?;
            let rows: Vec<_> = response.authorities.iter().map(row).collect();
            print_list(format, "Authorities", &rows);
            Ok(())
        }
        AuthorityCommand::Remove { fingerprint, wait } => {
            let request = v1::RemoveAuthorityRequest { fingerprint };
            let removed = client.call(request).await?;
            wait.report_end(client, format, &removed.change, "no longer trusted").await
        }
    }
}

fn row(authority: &v1::OutsideAuthority) -> Row<impl Columns + use<>> {
    row![
        Fingerprint = authority.fingerprint,
        Subject = authority.subject,
        NotAfter = date(authority.not_after.as_ref()),
        Home = authority.home_region.as_deref().unwrap_or("here"),
        State = if authority.trusted { "trusted" } else { "removed" }
    ]
}
