//! `keyward oidc-provider`.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyward_input::{Input, Kind, encode_certificates};
use keyward_oidc::KeySet;
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, print_list};
use serde_json::Value;

use super::{Actions, Request, items, text};
use crate::keys::parse_pair;

const ARN: &str = "OpenIDConnectProviderArn";
const LIST: &str = "OpenIDConnectProviderList";

/// The commands of `keyward oidc-provider`.
#[derive(Subcommand)]
pub enum OidcProviderCommand {
    /// Register an issuer of tokens. Roles can then name it in their trust policies
    #[command(after_help = "Examples:
  keyward oidc-provider create https://token.actions.githubusercontent.com --client-id sts.amazonaws.com
  keyward oidc-provider create https://k8s.example:6443 --client-id sts.amazonaws.com --ca-file ca.crt

  kubectl get --raw /openid/v1/jwks > keys.json
  keyward oidc-provider create https://k8s.example:6443 --client-id sts.amazonaws.com --keys-file keys.json

Without --keys-file, nodes fetch the keys from the issuer, if their setting
web_identity.allowed_addresses has its address.")]
    Create {
        /// URL of the issuer, exactly as in the claim `iss` of its tokens
        url: String,
        /// Audience that tokens can have. Can be given several times
        #[arg(long = "client-id", value_name = "ID", required = true)]
        client_ids: Vec<String>,
        /// SHA-1 hash of the top certificate that the issuer presents. It counts only if no trusted
        /// CA has certified the issuer. Can be given 5 times
        #[arg(long = "thumbprint", value_name = "HEX", value_parser = parse_thumbprint, conflicts_with_all = ["ca_file", "keys_file"])]
        thumbprints: Vec<String>,
        /// Certificates of the only CAs that can certify the issuer; - for standard input
        #[arg(long, value_name = "FILE", conflicts_with = "keys_file")]
        ca_file: Option<PathBuf>,
        /// Public keys of the issuer as a JWK set, so that nodes never call it; - for standard input
        #[arg(long, value_name = "FILE")]
        keys_file: Option<PathBuf>,
        /// Tag. Can be given several times
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
    },
    /// List all in the account
    #[command(after_help = "Example:\n  keyward oidc-provider list")]
    List,
    /// Show the client ids, the ids of the keys, and where those come from
    #[command(after_help = "Example:\n  keyward oidc-provider show https://k8s.example:6443")]
    Show(Provider),
    /// Make one change to the client ids, the thumbprints, the CAs or the keys
    #[command(after_help = "Examples:
  keyward oidc-provider update https://k8s.example:6443 --keys-file keys.json
  keyward oidc-provider update https://k8s.example:6443 --add-client-id keyward")]
    Update {
        #[command(flatten)]
        provider: Provider,
        #[command(flatten)]
        change: Change,
    },
    /// Add or change tags
    #[command(
        after_help = "Example:\n  keyward oidc-provider tag https://k8s.example:6443 team=shop"
    )]
    Tag {
        #[command(flatten)]
        provider: Provider,
        /// Tags to set
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
    },
    /// Remove tags
    #[command(after_help = "Example:\n  keyward oidc-provider untag https://k8s.example:6443 team")]
    Untag {
        #[command(flatten)]
        provider: Provider,
        /// Names of the tags
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
    /// Delete permanently, and end all sessions that its tokens have begun
    #[command(after_help = "Example:\n  keyward oidc-provider delete https://k8s.example:6443")]
    Delete(Provider),
}

#[derive(Args)]
pub struct Provider {
    /// URL or ARN of the provider
    provider: String,
}

/// One change, so that the command is one call, with at most one approval.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct Change {
    /// Accept tokens with this audience too
    #[arg(long, value_name = "ID")]
    add_client_id: Option<String>,
    /// Reject tokens with this audience, and end their sessions
    #[arg(long, value_name = "ID")]
    remove_client_id: Option<String>,
    /// Replace the thumbprints. Can be given 5 times
    #[arg(long = "thumbprint", value_name = "HEX", value_parser = parse_thumbprint)]
    thumbprints: Vec<String>,
    /// Remove all thumbprints
    #[arg(long)]
    clear_thumbprints: bool,
    /// Fetch the keys, and trust only these CAs to certify the issuer; - for standard input
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Accept only the public keys of this JWK set, and never call the issuer; - for standard input
    #[arg(long, value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// Remove what --ca-file or --keys-file has set. Nodes then fetch the keys, and trust the CAs of
    /// their hosts
    #[arg(long)]
    clear_keys: bool,
}

/// Removes the colons with which openssl and browsers show a fingerprint.
fn parse_thumbprint(text: &str) -> Result<String, Infallible> {
    Ok(text.replace(':', ""))
}

/// Returns only the certificates of a file, so that a private key in it is never sent.
fn read_ca(path: &Path) -> Result<String, Failure> {
    Ok(encode_certificates(&Input::argument(path, Kind::PEM)?.authorities()?))
}

/// Checks a key set here, so that a private key is never sent. Returns the file's own text, whose
/// hash an approver sees.
fn read_keys(path: &Path) -> Result<String, Failure> {
    let input = Input::argument(path, Kind::KEY_SET)?;
    let text = input.text()?;
    KeySet::parse(text.as_bytes()).map_err(|error| input.error(error.to_string()))?;
    Ok(text.to_owned())
}

fn with_files(
    request: Request,
    ca: Option<&Path>,
    keys: Option<&Path>,
) -> Result<Request, Failure> {
    Ok(request
        .optional("CaCertificates", ca.map(read_ca).transpose()?)
        .optional("KeySet", keys.map(read_keys).transpose()?))
}

impl Change {
    fn request(&self) -> Result<Request, Failure> {
        let thumbprints = Request::new("UpdateOpenIDConnectProviderThumbprint");
        Ok(if let Some(id) = &self.add_client_id {
            Request::new("AddClientIDToOpenIDConnectProvider").with("ClientID", id)
        } else if let Some(id) = &self.remove_client_id {
            Request::new("RemoveClientIDFromOpenIDConnectProvider").with("ClientID", id)
        } else if self.clear_thumbprints {
            thumbprints.with("ThumbprintList", "")
        } else if self.clear_keys || self.ca_file.is_some() || self.keys_file.is_some() {
            let request = Request::new("UpdateOpenIDConnectProviderKeys");
            with_files(request, self.ca_file.as_deref(), self.keys_file.as_deref())?
        } else {
            thumbprints.list("ThumbprintList", &self.thumbprints)
        })
    }
}

impl Provider {
    async fn arn(&self, actions: &Actions) -> Result<String, Failure> {
        let name = self.provider.strip_prefix("https://").unwrap_or(&self.provider);
        actions.arn("oidc-provider", name).await
    }

    async fn change(&self, actions: &Actions, request: Request, done: &str) -> Result<(), Failure> {
        actions.change(request.with(ARN, &self.arn(actions).await?), done).await
    }

    async fn show(&self, actions: &Actions) -> Result<(), Failure> {
        let arn = self.arn(actions).await?;
        let get = |action| actions.call(Request::new(action).with(ARN, &arn));
        let mut shown = get("GetOpenIDConnectProvider").await?;
        let mut keys = get("GetOpenIDConnectProviderKeys").await?;
        shown["Url"] = format!("https://{}", text(&shown["Url"])).into();
        shown["Arn"] = arn.as_str().into();
        shown["KeySource"] = match (keys["KeySet"].is_null(), keys["CaCertificates"].is_null()) {
            (false, _) => "pasted",
            (_, false) => "fetched, own CA",
            _ => "fetched",
        }
        .into();
        let mut names = vec!["Arn", "Url", "HomeRegion", "CreateDate", "ClientIDList"];
        names.extend(["ThumbprintList", "Tags", "KeySource", "KeyIdList", "CaCertificateList"]);
        for name in ["HomeRegion", "KeyIdList", "CaCertificateList", "KeySet", "CaCertificates"] {
            shown[name] = keys[name].take();
        }
        if actions.format == Format::Table {
            as_lines(&mut shown["Tags"], |tag| {
                format!("{}={}", text(&tag["Key"]), text(&tag["Value"]))
            });
            as_lines(&mut shown["CaCertificateList"], |one| {
                let [subject, until, hash] =
                    ["Subject", "ExpirationDate", "Sha256"].map(|name| text(&one[name]));
                format!("{subject}, until {until}, SHA-256 {hash}")
            });
        } else {
            names.extend(["KeySet", "CaCertificates"]);
        }
        actions.print_object(&shown, &names);
        Ok(())
    }
}

fn as_lines(array: &mut Value, line: impl Fn(&Value) -> String) {
    *array = items(array).iter().map(line).collect();
}

impl OidcProviderCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Create { url, client_ids, thumbprints, ca_file, keys_file, tags } => {
                let request = Request::new("CreateOpenIDConnectProvider")
                    .with("Url", &url)
                    .list("ClientIDList", &client_ids)
                    .list("ThumbprintList", &thumbprints)
                    .pairs("Tags", &tags);
                let request = with_files(request, ca_file.as_deref(), keys_file.as_deref())?;
                let created = actions.call(request).await?;
                let shown = serde_json::json!({"Arn": created[ARN], "Url": url});
                actions.print_object(&shown, &["Arn", "Url"]);
                Ok(())
            }
            Self::List => {
                let all = actions.list(Request::new("ListOpenIDConnectProviders"), LIST).await?;
                let row = |item: &Value| {
                    let (_, name) = text(&item["Arn"]).split_once('/').unwrap_or_default();
                    vec![format!("https://{name}").into(), item["Arn"].clone()]
                };
                let rows: Vec<_> = items(&all).iter().map(row).collect();
                print_list(actions.format, LIST, &["Url", "Arn"], &rows);
                Ok(())
            }
            Self::Show(provider) => provider.show(actions).await,
            Self::Update { provider, change } => {
                provider.change(actions, change.request()?, "updated").await
            }
            Self::Tag { provider, tags } => {
                let request = Request::new("TagOpenIDConnectProvider").pairs("Tags", &tags);
                provider.change(actions, request, "tagged").await
            }
            Self::Untag { provider, tags } => {
                let request = Request::new("UntagOpenIDConnectProvider").list("TagKeys", &tags);
                provider.change(actions, request, "untagged").await
            }
            Self::Delete(provider) => {
                let request = Request::new("DeleteOpenIDConnectProvider");
                provider.change(actions, request, "deleted").await
            }
        }
    }
}
