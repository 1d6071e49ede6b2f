//! What a link grants: the options of `region add` and `region trust`, and their output.

use clap::Args;
use keyward_model::AccountId;
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_fields, print_list};
use keyward_terminal::{Fields, fields, row};

/// The options that make a link narrow.
#[derive(Args)]
pub struct TrustOptions {
    /// Accounts in which the other Region's principals count here
    #[arg(long, value_delimiter = ',', value_name = "ACCOUNT")]
    accounts: Vec<AccountId>,
    /// Keys that these principals can reach: those that their Region has too, or all keys of the
    /// accounts [default: replicated]
    #[arg(long, requires = "accounts", value_parser = ["replicated", "all"])]
    keys: Option<String>,
}

impl TrustOptions {
    /// Returns what the options name. `None` if none was given.
    pub(super) fn into_message(self) -> Option<v1::LinkTrust> {
        (!self.accounts.is_empty()).then(|| v1::LinkTrust {
            accounts: self.accounts.iter().map(ToString::to_string).collect(),
            keys: self.keys.unwrap_or_else(|| "replicated".to_owned()),
        })
    }
}

/// Returns the JSON fields that describe what a link grants.
pub(super) fn fields(
    trust: Option<&v1::LinkTrust>,
    exposed: Option<&v1::ExposedAccessKeys>,
) -> Fields {
    let entries = exposed.iter().flat_map(|exposed| &exposed.entries);
    let entries = entries.map(|key| fields![AccessKeyId = key.access_key_id, Arn = key.arn]);
    fields![
        Trust = trust.map(|trust| fields![Accounts = trust.accounts, Keys = trust.keys]),
        AccessKeysToReplace = entries.collect::<Vec<_>>(),
        AccessKeysToReplaceCount = exposed.map_or(0, |exposed| exposed.count)
    ]
}

/// Returns what an operator should do about a link, if anything.
pub(super) fn warning(
    region: &str,
    trust: Option<&v1::LinkTrust>,
    exposed: Option<&v1::ExposedAccessKeys>,
) -> Option<String> {
    if trust.is_none() {
        return Some(format!(
            "the link with {region} is wide: that Region can act in every account here, and gets \
             the secrets of all access keys that are not local. To narrow it: keyward region trust \
             {region} --accounts ACCOUNT --keys replicated"
        ));
    }
    exposed.filter(|exposed| exposed.count > 0).map(|exposed| {
        format!(
            "{region} may know the secrets of {} access keys and sessions from when the link was \
             wide. Replace them: keyward access-key create, then keyward access-key delete",
            exposed.count
        )
    })
}

/// Prints what a link grants, and the access keys to replace.
pub(super) fn print(
    format: Format,
    region: &str,
    trust: Option<&v1::LinkTrust>,
    exposed: Option<&v1::ExposedAccessKeys>,
) {
    if format == Format::Json {
        let all = fields![Region = region].and(fields(trust, exposed));
        return print_fields(format, &all);
    }
    if let Some(v1::LinkTrust { accounts, keys }) = trust {
        outln!("Principals of {region} count here for {keys} keys, in {}.", accounts.join(", "));
    }
    if let Some(warning) = warning(region, trust, exposed) {
        outln!("Warning: {warning}");
    }
    if let Some(exposed) = exposed.filter(|exposed| exposed.count > 0) {
        let row = |key: &v1::ExposedAccessKey| row![AccessKeyId = key.access_key_id, Arn = key.arn];
        let rows: Vec<_> = exposed.entries.iter().map(row).collect();
        print_list(format, "AccessKeysToReplace", &rows);
        if exposed.count > rows.len() as u64 {
            outln!("`keyward region status` lists the next ones once these are deleted.");
        }
    }
}
