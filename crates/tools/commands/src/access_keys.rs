//! `keyward access-key`: manages access keys, with which principals sign their requests in AWS's
//! protocol.

use clap::Subcommand;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, check_secret_output, date, errln, format_fields, print_done, print_list, print_secret,
};
use keyward_terminal::row;
use keyward_terminal::{Failure, fields};

use crate::principals::WaitArgs;

/// The commands of `keyward access-key`.
#[derive(Subcommand)]
pub enum AccessKeyCommand {
    /// Create an access key for a principal. Its secret is shown only once
    #[command(after_help = "Example:
  keyward access-key create arn:aws:iam::111122223333:user/orders

The access key is valid here and in all linked Regions. It never expires, so replace it regularly: create a second
one, switch the program to it, and delete the first one when `keyward access-key list` shows that nobody uses it. A
principal has at most two access keys. Operators have none, because they use certificates only.")]
    Create {
        /// ARN of the principal, which must belong to this Region
        arn: String,
        /// Keep the access key in this Region: linked Regions do not receive its secret
        #[arg(long)]
        local: bool,
    },
    /// List the access keys of this Region and of linked Regions, and when each was last used here
    #[command(after_help = "Examples:
  keyward access-key list
  keyward access-key list arn:aws:iam::111122223333:user/orders")]
    List {
        /// List only the access keys of this principal
        arn: Option<String>,
    },
    /// Disable an access key. Returns once every node rejects it, also in linked Regions
    #[command(after_help = "Example:\n  keyward access-key disable AKIAIOSFODNN7EXAMPLE")]
    Disable {
        /// Id of the access key
        id: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Enable a disabled access key, in the Region that created it
    #[command(after_help = "Example:\n  keyward access-key enable AKIAIOSFODNN7EXAMPLE")]
    Enable {
        /// Id of the access key
        id: String,
    },
    /// Delete an access key. Returns once every node rejects it, also in linked Regions
    #[command(after_help = "Example:\n  keyward access-key delete AKIAIOSFODNN7EXAMPLE")]
    Delete {
        /// Id of the access key
        id: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

pub async fn access_key(
    client: &Client,
    format: Format,
    command: AccessKeyCommand,
) -> Result<(), Failure> {
    match command {
        AccessKeyCommand::Create { arn, local } => create(client, format, arn, local).await,
        AccessKeyCommand::List { arn } => list(client, format, arn).await,
        AccessKeyCommand::Disable { id, wait } => {
            wait.report_end(client, format, &set_status(client, id, "Inactive").await?, "disabled")
                .await
        }
        AccessKeyCommand::Enable { id } => {
            set_status(client, id, "Active").await?;
            print_done(format, "enabled, on every node of this Region");
            Ok(())
        }
        AccessKeyCommand::Delete { id, wait } => {
            let deleted = client.call(v1::DeleteAccessKeyRequest { access_key_id: id }).await?;
            wait.report_end(client, format, &deleted.change, "deleted").await
        }
    }
}

pub async fn create(
    client: &Client,
    format: Format,
    arn: String,
    local: bool,
) -> Result<(), Failure> {
    check_secret_output()?;
    let request = v1::CreateAccessKeyRequest { arn, local };
    let created = client.call(request).await?;
    let id = created.access_key_id;
    let fields = fields![AccessKeyId = id, SecretAccessKey = created.secret_access_key];
    print_secret(
        &format_fields(format, &fields),
        &format!(
            "the secret is lost, because it is shown only once. Delete the access key, and create \
             another one: keyward access-key delete {id}"
        ),
    )
}

pub async fn all_access_keys(
    client: &Client,
    arn: Option<String>,
) -> Result<Vec<v1::AccessKey>, Failure> {
    let (mut keys, mut marker) = (Vec::new(), None);
    loop {
        let request = v1::ListAccessKeysRequest { arn: arn.clone(), marker };
        let page = client.call(request).await?;
        keys.extend(page.access_keys);
        marker = page.next_marker;
        if marker.is_none() {
            return Ok(keys);
        }
    }
}

async fn list(client: &Client, format: Format, arn: Option<String>) -> Result<(), Failure> {
    let mut keys = all_access_keys(client, arn).await?;
    keys.sort_by(|a, b| (&a.arn, &a.access_key_id).cmp(&(&b.arn, &b.access_key_id)));
    let row = |key: &v1::AccessKey| {
        row![
            AccessKeyId = key.access_key_id,
            Arn = key.arn,
            Status = key.status,
            HomeRegion = key.home_region.as_deref().unwrap_or("local"),
            CreationDate = date(key.creation_date.as_ref()),
            LastUsedDate = key.last_used_date.as_ref().map(|used| date(Some(used))),
            EndReason = key.end_reason
        ]
    };
    let rows: Vec<_> = keys.iter().map(row).collect();
    print_list(format, "AccessKeys", &rows);
    errln!(
        "note: LastUsedDate does not cover other Regions, web identities, the last minute, or the \
         minute before a node crashed. `keyward audit query --principal` has every call"
    );
    Ok(())
}

/// Returns the change token.
async fn set_status(client: &Client, id: String, status: &str) -> Result<String, Failure> {
    let request = v1::SetAccessKeyStatusRequest { access_key_id: id, status: status.to_owned() };
    Ok(client.call(request).await?.change)
}
