//! `keyward alias`.

use clap::Subcommand;
use keyward_client::Client;
use keyward_model::AliasName;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, print_done, print_list};
use keyward_terminal::{Exit, Failure, row};

use super::by_alias;
use crate::waiting;

/// The commands of `keyward alias`.
#[derive(Subcommand)]
pub enum AliasCommand {
    /// Create an alias for a key
    #[command(after_help = "Example:\n  keyward alias create alias/app \
                            1234abcd-12ab-34cd-56ef-1234567890ab")]
    Create {
        /// Name of the alias: alias/NAME
        name: String,
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Point an alias to another key
    Update {
        /// Name of the alias: alias/NAME
        name: String,
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Delete an alias
    Delete {
        /// Name of the alias: alias/NAME
        name: String,
    },
    /// List aliases
    List {
        /// Only list the aliases of this key
        #[arg(long)]
        key_id: Option<String>,
    },
}

/// Parses the alias of a new key. An invalid alias is rejected here, before the key is created.
pub(super) fn parse_new_alias(text: &str) -> Result<String, String> {
    let name: AliasName = text.parse().map_err(|e| format!("it is {e}"))?;
    if name.is_reserved() {
        return Err("names that start with alias/aws/ are reserved".to_owned());
    }
    Ok(text.to_owned())
}

/// Fails if the alias exists. Otherwise, a key would be created and then left without an alias.
pub(super) async fn check_alias_is_free(client: &Client, alias: &str) -> Result<(), Failure> {
    let request = v1::DescribeKeyRequest { key_id: alias.to_owned(), ..Default::default() };
    let described = client.call(request);
    match described.await {
        Ok(response) => {
            let key = response.key_metadata.unwrap_or_default().key_id;
            Err(Failure::new(format!(
                "{alias} already exists, as an alias of {key}. No key was created"
            ))
            .with_exit(Exit::Rejected)
            .next(format!(
                "choose another name, or point the alias to another key: keyward alias update \
                 {alias} KEY"
            )))
        }
        Err(error) if error.code.as_deref() == Some("NotFoundException") => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub async fn alias(
    client: &Client,
    format: Format,
    mut command: AliasCommand,
) -> Result<(), Failure> {
    let key = match &mut command {
        AliasCommand::Create { key_id, .. } | AliasCommand::Update { key_id, .. } => Some(key_id),
        AliasCommand::List { key_id } => key_id.as_mut(),
        AliasCommand::Delete { .. } => None,
    };
    by_alias::resolve(client, format, key).await?;
    match command {
        AliasCommand::Create { name, key_id } => {
            let request = v1::CreateAliasRequest { alias_name: name, target_key_id: key_id };
            waiting(client.call(request)).await?;
            print_done(format, "created");
        }
        AliasCommand::Update { name, key_id } => {
            let request = v1::UpdateAliasRequest { alias_name: name, target_key_id: key_id };
            waiting(client.call(request)).await?;
            print_done(format, "updated, on every node");
        }
        AliasCommand::Delete { name } => {
            waiting(client.call(v1::DeleteAliasRequest { alias_name: name })).await?;
            print_done(format, "deleted");
        }
        AliasCommand::List { key_id } => {
            let mut rows = Vec::new();
            let mut marker = None;
            loop {
                let request =
                    v1::ListAliasesRequest { key_id: key_id.clone(), limit: Some(100), marker };
                let page = waiting(client.call(request)).await?;
                rows.extend(page.aliases.into_iter().map(|a| {
                    row![
                        AliasName = a.alias_name,
                        TargetKeyId = a.target_key_id,
                        LastUpdatedDate = date(a.last_updated_date.as_ref()),
                        AliasArn = a.alias_arn
                    ]
                }));
                marker = page.next_marker;
                if marker.is_none() {
                    break;
                }
            }
            print_list(format, "Aliases", &rows);
        }
    }
    Ok(())
}
