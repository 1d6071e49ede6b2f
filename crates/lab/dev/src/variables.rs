//! `keyward dev env`: the variables that connect commands and SDKs to a Region.

use std::path::Path;

use keyward_terminal::output::{Format, outln, print_json};
use keyward_terminal::{Failure, shell_word};
use serde_json::Value;

use crate::region::SavedAccessKey;
use crate::{DevRegion, DevRegions, directory, s3};

pub(crate) async fn print(
    data: &Path,
    region: Option<String>,
    principal: Option<String>,
    format: Format,
) -> Result<(), Failure> {
    directory::wait_for_start(data).await;
    let all = DevRegions::open(data)?;
    let first = &all.regions[0];
    let region = all.region(data, region.as_ref().filter(|_| !all.is_single).unwrap_or(first))?;
    let aws = region.aws_environment()?;
    let mut variables =
        [&region.environment()[..], &aws, &s3::environment(data, &region.config)?].concat();
    variables.extend(region.kmip_endpoint().map(|it| ("KEYWARD_KMIP_ENDPOINT", it)));
    if let Some(name) = principal {
        let own = credentials(&all.region(data, first)?, &name)?;
        variables.retain(|(name, _)| own.iter().all(|(replaced, _)| name != replaced));
        variables.extend(own);
    }
    // `eval` must get commands, also in a shell that sets KEYWARD_OUTPUT.
    if format == Format::Json && keyward_terminal::has_option("--output") {
        print_json(variables.into_iter().collect::<Value>());
        return Ok(());
    }
    for (name, value) in variables {
        outln!("export {name}={}", shell_word(value));
    }
    // SDKs would send the session token of earlier credentials with this access key.
    if !aws.is_empty() {
        outln!("unset AWS_SESSION_TOKEN AWS_SECURITY_TOKEN");
    }
    Ok(())
}

fn credentials(home: &DevRegion, name: &str) -> Result<[(&'static str, String); 4], Failure> {
    let file = |extension: &str| home.pki(&format!("{name}.{extension}")).display().to_string();
    let saved = std::fs::read(file("access-key.json")).map_err(|_| {
        Failure::usage(format!("the seed has no principal {name}")).next("add it as [[principal]]")
    })?;
    let key: SavedAccessKey = serde_json::from_slice(&saved).map_err(Failure::from_error)?;
    Ok([
        ("KEYWARD_CERT", file("pem")),
        ("KEYWARD_KEY", file("key")),
        ("AWS_ACCESS_KEY_ID", key.access_key_id),
        ("AWS_SECRET_ACCESS_KEY", key.secret_access_key),
    ])
}
