//! `keyward key policy`, and the input and output of policy documents.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use keyward_client::Client;
use keyward_input::{Input, Kind};
use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_proto::v1;
use keyward_terminal::output::{Format, print_done, print_line};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::Value;

use super::input::if_too_long;
use super::replicas::{RegionsArgs, id_of};
use crate::waiting;

/// The `Id` of the policy that closes a key. Keys are stored with it, so it never changes.
const CLOSED_POLICY_ID: &str = "keyward-closed-1";

/// The commands of `keyward key policy`.
#[derive(Subcommand)]
pub enum KeyPolicyCommand {
    /// Print the key policy
    Show {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Replace the key policy
    #[command(after_help = "Example:
  keyward key policy show 1234abcd-... > policy.json      then edit the file
  keyward policy lint --file policy.json
  keyward key policy put 1234abcd-... policy.json")]
    Put {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Key policy; - for standard input
        file: PathBuf,
        /// Accept a policy that does not let you change it again
        #[arg(long)]
        bypass_lockout_check: bool,
        #[command(flatten)]
        regions: RegionsArgs,
    },
}

impl KeyPolicyCommand {
    pub(super) const fn key(&mut self) -> &mut String {
        let (Self::Show { key_id } | Self::Put { key_id, .. }) = self;
        key_id
    }

    pub(super) const fn policy_file(&self) -> Option<&PathBuf> {
        match self {
            Self::Put { file, .. } => Some(file),
            Self::Show { .. } => None,
        }
    }

    pub(super) async fn run(self, connect: &ConnectArgs, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Show { key_id } => {
                let request = v1::GetKeyPolicyRequest { key_id, policy_name: None };
                print_policy(&waiting(client.call(request)).await?.policy);
            }
            Self::Put { key_id, file, bypass_lockout_check, regions } => {
                let policy = read_policy(&file)?;
                let put = async |client: &Client, key_id, policy| {
                    let request = v1::PutKeyPolicyRequest {
                        key_id,
                        policy_name: None,
                        policy,
                        bypass_policy_lockout_safety_check: bypass_lockout_check,
                    };
                    waiting(client.call(request)).await?;
                    Ok::<_, Failure>("the key policy was replaced, on every node".to_owned())
                };
                match regions.chosen(client, &key_id).await? {
                    None => print_done(connect.output, &put(client, key_id, policy).await?),
                    Some(regions) => {
                        let put = async |client: &Client, replica: &v1::KeyReplica| {
                            put(client, id_of(replica), regions.policy_for(&policy, replica)).await
                        };
                        regions.change(connect, client, put).await?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Replaces the policy of a closed key, and enables it.
pub(super) async fn reopen(
    client: &Client,
    format: Format,
    key_id: String,
    file: &Path,
) -> Result<(), Failure> {
    let policy = read_policy(file)?;
    let request = v1::GetKeyPolicyRequest { key_id: key_id.clone(), policy_name: None };
    let current = serde_json::from_str::<Value>(&waiting(client.call(request)).await?.policy);
    if !current.is_ok_and(|current| current["Id"] == CLOSED_POLICY_ID) {
        return Err(Failure::new(format!("{key_id} is not closed, and nothing was changed")).next(
            "`keyward region history` lists the closed keys. Change others with `keyward key policy \
             put` and `keyward key enable`",
        ));
    }
    let request = v1::PutKeyPolicyRequest {
        key_id: key_id.clone(),
        policy_name: None,
        policy,
        bypass_policy_lockout_safety_check: false,
    };
    waiting(client.call(request)).await?;
    let enabled: Result<_, Failure> =
        async { Ok(waiting(client.call(v1::EnableKeyRequest { key_id })).await?) }.await;
    enabled.map_err(|failure| {
        failure.next("the key has the new policy, and is not enabled yet: run `keyward key enable`")
    })?;
    print_done(format, "the key has the new policy, and is enabled on every node");
    Ok(())
}

/// Reads a policy document from a file, or from standard input if the path is `-`.
pub fn read_policy(path: &Path) -> Result<String, Failure> {
    let next = format!("pass JSON of at most {POLICY_BYTES_MAX} bytes");
    let input = Input::argument(path, Kind::POLICY).map_err(if_too_long(&next))?;
    let text = input.text().map_err(|error| Failure::usage(error.to_string()))?;
    if text.len() > POLICY_BYTES_MAX {
        let error = input.error(format!("this is not a policy: it has {} bytes", text.len()));
        return Err(Failure::usage(error.to_string()).next(next));
    }
    // The Region would reject these with a regular expression, and without a position.
    let is_allowed = |c: char| matches!(c, '\t' | '\n' | ' '..='\u{ff}');
    let error = match text.char_indices().find(|(_, c)| !is_allowed(*c)) {
        _ if text.trim().is_empty() => input.error("it is empty"),
        Some((at, c)) => text.error_at(at, format!(
            "a policy cannot have the character U+{:04X}: use plain quotes and hyphens, and only Latin-1",
            u32::from(c)
        )),
        // The Region's parser would name only what it expected there.
        None => match serde_json::from_str::<serde::de::IgnoredAny>(&text) {
            Err(error)
                if let at = text.offset_of(error.line(), error.column())
                    && keyward_input::suspect(&text, Some(at)).is_some() =>
            {
                text.error_at(at, "this is not JSON")
            }
            _ => return Ok(text.to_owned()),
        },
    };
    Err(Failure::usage(error.to_string()))
}

/// Prints a policy document. Replaces tabs and carriage returns, which would be escaped and make
/// the JSON invalid.
pub fn print_policy(document: &str) {
    print_line(&document.trim_end().replace('\t', "  ").replace('\r', ""));
}
