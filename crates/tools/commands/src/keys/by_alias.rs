//! As at AWS, most operations that manage a key take no alias. So the commands look it up first.

use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, print_resolved_key};

use super::import::ImportCommand;
use super::{DeletionCommand, KeyCommand};
use crate::waiting;

pub(crate) fn is_alias(key: &str) -> bool {
    key.starts_with("alias/") || key.contains(":alias/")
}

/// Replaces an alias with the ARN of its key, and says which key that is.
pub(crate) async fn resolve(
    client: &Client,
    format: Format,
    key: Option<&mut String>,
) -> Result<(), Failure> {
    let Some(key) = key.filter(|key| is_alias(key)) else { return Ok(()) };
    let request = v1::DescribeKeyRequest { key_id: key.clone(), ..Default::default() };
    let arn = waiting(client.call(request)).await?.key_metadata.unwrap_or_default().arn;
    print_resolved_key(format, key, &arn);
    *key = arn;
    Ok(())
}

impl KeyCommand {
    /// Returns the command's key argument if the client must resolve an alias in it. Otherwise the
    /// Region resolves the alias, so that policies can test it.
    pub(super) fn managed_key(&mut self) -> Option<&mut String> {
        match self {
            Self::Replicate { key_id, .. }
            | Self::UpdatePrimary { key_id, .. }
            | Self::Replication { key_id, .. }
            | Self::SetDescription { key_id, .. }
            | Self::Enable { key_id, .. }
            | Self::Reopen { key_id, .. }
            | Self::Disable { key_id, .. }
            | Self::ScheduleDeletion { key_id, .. }
            | Self::CancelDeletion { key_id, .. }
            | Self::Rotate { key_id, .. }
            | Self::LastUsage { key_id, .. }
            | Self::Rotations { key_id, .. }
            | Self::EnableRotation { key_id, .. }
            | Self::DisableRotation { key_id, .. }
            | Self::Tag { key_id, .. }
            | Self::Untag { key_id, .. }
            | Self::Tags { key_id, .. }
            | Self::Deletion(DeletionCommand::Status { key_id })
            | Self::Import(
                ImportCommand::Import { key_id, .. } | ImportCommand::DeleteMaterial { key_id, .. },
            ) => Some(key_id),
            Self::Policy(command) => Some(command.key()),
            Self::Create { .. }
            | Self::List { .. }
            | Self::Search(_)
            | Self::Describe { .. }
            | Self::WaitFor { .. }
            | Self::WhoCan(_)
            | Self::Access(_)
            | Self::Encryption(_)
            | Self::Signature(_)
            | Self::SharedSecret(_) => None,
        }
    }
}
