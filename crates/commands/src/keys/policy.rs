//! `keyward key policy`, and the input and output of policy documents.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyward_client::{Client, Retry};
use keyward_console::Failure;
use keyward_console::output::{Format, print_done, print_line};
use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_proto::v1;

use super::input::read_input;

/// The arguments of `keyward key policy`.
#[derive(Args)]
pub struct KeyPolicyArgs {
    #[command(subcommand)]
    command: Option<KeyPolicyCommand>,
    /// The old form of `show KEY`
    #[arg(hide = true, value_name = "COMMAND", value_parser = parse_old_key_id)]
    old_key_id: Option<String>,
}

/// Tells a key from a mistyped command: every key id has a hyphen.
fn parse_old_key_id(text: &str) -> Result<String, &'static str> {
    if text.contains('-') { Ok(text.to_owned()) } else { Err("expected show or put") }
}

impl KeyPolicyArgs {
    pub(super) async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let command = match (self.command, self.old_key_id) {
            (Some(command), None) => command,
            (None, Some(key_id)) => KeyPolicyCommand::Show { key_id },
            _ => return Err(Failure::usage("expected `show KEY` or `put KEY FILE`")),
        };
        command.run(client, format).await
    }
}

/// The commands of `keyward key policy`.
#[derive(Subcommand)]
pub enum KeyPolicyCommand {
    /// Print the key policy
    Show {
        /// Id or ARN of the key
        key_id: String,
    },
    /// Replace the key policy
    #[command(after_help = "Example:
  keyward key policy show 1234abcd-... > policy.json      then edit the file
  keyward policy lint --file policy.json
  keyward key policy put 1234abcd-... policy.json")]
    Put {
        /// Id or ARN of the key
        key_id: String,
        /// Key policy; - for standard input
        file: PathBuf,
        /// Accept a policy that does not let you change it again
        #[arg(long)]
        bypass_lockout_check: bool,
    },
}

impl KeyPolicyCommand {
    async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        match self {
            Self::Show { key_id } => {
                let request = v1::GetKeyPolicyRequest { key_id, policy_name: None };
                print_policy(&query!(client, get_key_policy, request).policy);
            }
            Self::Put { key_id, file, bypass_lockout_check } => {
                let request = v1::PutKeyPolicyRequest {
                    key_id,
                    policy_name: None,
                    policy: read_policy(&file)?,
                    bypass_policy_lockout_safety_check: bypass_lockout_check,
                };
                change!(client, put_key_policy, request);
                print_done(format, "the key policy was replaced, on every node");
            }
        }
        Ok(())
    }
}

/// Reads a policy document from a file, or from standard input if the path is `-`.
pub fn read_policy(path: &Path) -> Result<String, Failure> {
    let file = (path != Path::new("-")).then(|| path.to_owned());
    let bytes = read_input(file.as_ref(), POLICY_BYTES_MAX)?;
    String::from_utf8(bytes).ok().filter(|text| text.len() <= POLICY_BYTES_MAX).ok_or_else(|| {
        Failure::usage(format!("{} is not a policy", path.display()))
            .next(format!("pass JSON in UTF-8, of at most {POLICY_BYTES_MAX} bytes"))
    })
}

/// Prints a policy document. Replaces tabs and carriage returns, which would be escaped and make
/// the JSON invalid.
pub fn print_policy(document: &str) {
    print_line(&document.trim_end().replace('\t', "  ").replace('\r', ""));
}
