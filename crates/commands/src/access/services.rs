//! `keyward service`: registers service principals.

use clap::Subcommand;
use keyward_client::{Client, Retry};
use keyward_console::Failure;
use keyward_console::output::{Format, check_secret_output, print_list};
use keyward_model::{PrincipalArn, SERVICE_ARN_PREFIX};
use keyward_proto::v1;
use serde_json::json;

use crate::{access_keys, principals};

/// The commands of `keyward service`.
#[derive(Subcommand)]
pub enum ServiceCommand {
    /// Register a service, and print its first access key. The secret is shown only once
    #[command(after_help = r#"Example:
  keyward service register backup.example

A key policy names it as {"Service": "backup.example"}. `keyward access-key` and `keyward principal disable` take its ARN.

Under the two-person rule, this command needs two approvals: repeat it after each."#)]
    Register {
        /// DNS name of the service
        #[arg(value_name = "NAME", value_parser = parse_service)]
        arn: String,
    },
    /// List the services
    List,
}

fn parse_service(name: &str) -> Result<String, &'static str> {
    let arn = format!("{SERVICE_ARN_PREFIX}{name}");
    arn.parse::<PrincipalArn>()
        .map_err(|_| "expected a DNS name in lower case, such as backup.example")?;
    Ok(arn)
}

impl ServiceCommand {
    pub(super) async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let known = principals::all_principals(client).await?;
        let Self::Register { arn } = self else {
            let row = |principal: &v1::Principal| {
                let name = principal.arn.strip_prefix(SERVICE_ARN_PREFIX)?;
                let state = if principal.disabled { "disabled" } else { "enabled" };
                Some(vec![
                    json!(name),
                    json!(principal.arn),
                    json!(state),
                    json!(principal.home_region),
                ])
            };
            let rows: Vec<_> = known.iter().filter_map(row).collect();
            print_list(format, "Services", &["Name", "Arn", "State", "HomeRegion"], &rows);
            return Ok(());
        };
        check_secret_output()?;
        // An earlier run may have created the principal. Trying that again would need an approval.
        if known.iter().all(|principal| principal.arn != arn) {
            let request = v1::CreatePrincipalRequest {
                arn: arn.clone(),
                kinds: vec!["service".to_owned()],
                ..Default::default()
            };
            client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.create_principal(r).await
                })
                .await?;
        } else if !access_keys::all_access_keys(client, Some(arn.clone())).await?.is_empty() {
            return Err(Failure::new("the service is already registered")
                .next(format!("for another access key: keyward access-key create {arn}")));
        }
        access_keys::create(client, format, arn, false).await
    }
}
