//! `keyward grant`: lets a principal use a key, without a change of any policy.

use clap::Subcommand;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, print_done, print_fields, print_list};
use keyward_terminal::{Columns, Failure, Row, fields, row};

use super::{context_map, parse_pair};
use crate::waiting;

/// The commands of `keyward grant`.
#[derive(Subcommand)]
pub enum GrantCommand {
    /// Allow a principal some operations on a key
    #[command(after_help = "Examples:
  keyward grant create 1234abcd-... arn:aws:iam::111122223333:user/ada Encrypt Decrypt --context dept=shop
  keyward grant create 1234abcd-... backup.example Decrypt --retiring-principal backup.example \\
    --source-arn arn:aws:backup:eu-west-1:111122223333:vault/a")]
    Create {
        /// Id, ARN or alias of the key
        key_id: String,
        /// ARN of the principal that gets the permission, or name of a service
        grantee: String,
        /// Operations, such as Decrypt or GenerateDataKey
        #[arg(required = true, value_name = "OPERATION")]
        operations: Vec<String>,
        /// Pair that the encryption context must contain. Can be given several times
        #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Allow no other pairs in the encryption context
        #[arg(long, requires = "context")]
        exact: bool,
        /// Resource for which the service must call. A grant for a service needs it, and a retiring
        /// principal
        #[arg(long, value_name = "ARN")]
        source_arn: Option<String>,
        /// Principal that may retire the grant, or name of a service
        #[arg(long, value_name = "ARN")]
        retiring_principal: Option<String>,
        /// Name of the grant. With a name, repeating the command creates no second grant
        #[arg(long)]
        name: Option<String>,
    },
    /// List the grants of a key, or those that a principal may retire
    List {
        /// Id, ARN or alias of the key
        #[arg(required_unless_present = "retiring_principal")]
        key_id: Option<String>,
        /// List the grants with this retiring principal, of all keys
        #[arg(long, value_name = "ARN", conflicts_with = "key_id")]
        retiring_principal: Option<String>,
    },
    /// Delete a grant, as an administrator of the key
    Revoke {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Id of the grant, from `keyward grant list`
        grant_id: String,
    },
    /// Delete a grant that lets you retire it
    #[command(after_help = "Examples:
  keyward grant retire arn:aws:kms:eu-west-1:111122223333:key/1234abcd-... 0c237476...
  keyward grant retire --token TOKEN")]
    Retire {
        /// ARN of the key
        #[arg(required_unless_present = "token")]
        key_id: Option<String>,
        /// Id of the grant
        #[arg(required_unless_present = "token")]
        grant_id: Option<String>,
        /// Grant token, from `keyward grant create`
        #[arg(long, conflicts_with = "key_id", allow_hyphen_values = true)]
        token: Option<String>,
    },
}

impl GrantCommand {
    pub async fn run(mut self, client: &Client, format: Format) -> Result<(), Failure> {
        let key = match &mut self {
            Self::Create { key_id, .. } | Self::Revoke { key_id, .. } => Some(key_id),
            Self::List { key_id, .. } | Self::Retire { key_id, .. } => key_id.as_mut(),
        };
        super::by_alias::resolve(client, format, key).await?;
        match self {
            Self::Create {
                key_id,
                grantee,
                operations,
                context,
                exact,
                source_arn,
                retiring_principal,
                name,
            } => {
                let (grantee_principal, grantee_service_principal) = principal_or_service(grantee);
                if source_arn.is_some() && grantee_service_principal.is_none() {
                    return Err(Failure::usage("only a service calls for a source ARN")
                        .next("omit --source-arn, or name a service as the grantee"));
                }
                let (retiring_principal, retiring_service_principal) =
                    retiring_principal.map(principal_or_service).unwrap_or_default();
                let context = context_map(context)?;
                let has_constraints = !context.is_empty() || source_arn.is_some();
                let none = v1::GrantConstraints { source_arn, ..Default::default() };
                let constraints = has_constraints.then_some(match exact {
                    true => v1::GrantConstraints { encryption_context_equals: context, ..none },
                    false => v1::GrantConstraints { encryption_context_subset: context, ..none },
                });
                let request = v1::CreateGrantRequest {
                    key_id,
                    grantee_principal: grantee_principal.unwrap_or_default(),
                    grantee_service_principal,
                    retiring_principal,
                    retiring_service_principal,
                    operations,
                    constraints,
                    name,
                    ..Default::default()
                };
                let grant = waiting(client.call(request)).await?;
                print_fields(
                    format,
                    &fields![GrantId = grant.grant_id, GrantToken = grant.grant_token],
                );
            }
            Self::List { key_id, retiring_principal } => {
                list(client, format, &key_id.unwrap_or_default(), retiring_principal).await?
            }
            Self::Revoke { key_id, grant_id } => {
                let request = v1::RevokeGrantRequest { key_id, grant_id, dry_run: false };
                waiting(client.call(request)).await?;
                print_done(format, "revoked, on every node");
            }
            Self::Retire { key_id, grant_id, token } => {
                let request =
                    v1::RetireGrantRequest { grant_token: token, key_id, grant_id, dry_run: false };
                waiting(client.call(request)).await?;
                print_done(format, "retired, on every node");
            }
        }
        Ok(())
    }
}

/// Returns the text as the first value, or as the second if it is the name of a service.
fn principal_or_service(text: String) -> (Option<String>, Option<String>) {
    match text.contains('.') && !text.contains([':', '/']) {
        true => (None, Some(text)),
        false => (Some(text), None),
    }
}

async fn list(
    client: &Client,
    format: Format,
    key_id: &str,
    retiring: Option<String>,
) -> Result<(), Failure> {
    let (mut rows, mut marker, limit) = (Vec::new(), None, Some(100));
    loop {
        let grants;
        (grants, marker) =
            if let Some((principal, service)) = retiring.clone().map(principal_or_service) {
                let request = v1::ListRetirableGrantsRequest {
                    retiring_principal: principal.unwrap_or_default(),
                    retiring_service_principal: service,
                    limit,
                    marker,
                };
                let page = waiting(client.call(request)).await?;
                (page.grants, page.next_marker)
            } else {
                let key_id = key_id.to_owned();
                let request = v1::ListGrantsRequest { key_id, limit, marker, ..Default::default() };
                let page = waiting(client.call(request)).await?;
                (page.grants, page.next_marker)
            };
        rows.extend(grants.into_iter().map(row));
        if marker.is_none() {
            break;
        }
    }
    print_list(format, "Grants", &rows);
    Ok(())
}

fn row(grant: v1::GrantListEntry) -> Row<impl Columns + use<>> {
    let constraints = grant.constraints.map(|all| {
        let members = fields![
            EncryptionContextEquals = all.encryption_context_equals,
            EncryptionContextSubset = all.encryption_context_subset,
            SourceArn = all.source_arn
        ];
        members.present().only(|_, value| value.as_object().is_none_or(|it| !it.is_empty()))
    });
    row![
        GrantId = grant.grant_id,
        GranteePrincipal = grant.grantee_service_principal.unwrap_or(grant.grantee_principal),
        Operations = grant.operations,
        Constraints = constraints,
        Name = grant.name,
        RetiringPrincipal = grant.retiring_service_principal.or(grant.retiring_principal),
        CreationDate = date(grant.creation_date.as_ref()),
        KeyId = grant.key_id
    ]
}
