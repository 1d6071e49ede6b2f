//! `keyward oidc-provider`.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::responses::{CaCertificate, ListedProvider, ProviderKeys};
use keyward_input::{Input, Kind, encode_certificates};
use keyward_oidc::KeySet;
use keyward_terminal::output::{Format, print_list};
use keyward_terminal::{Failure, fields, row};
use serde_json::json;

use super::{Actions, Request};
use crate::keys::parse_pair;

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

fn with_files<A: Takes<p::CaCertificates> + Takes<p::KeySet>>(
    request: Request<A>,
    ca: Option<&Path>,
    keys: Option<&Path>,
) -> Result<Request<A>, Failure> {
    Ok(request
        .optional(p::CaCertificates, ca.map(read_ca).transpose()?)
        .optional(p::KeySet, keys.map(read_keys).transpose()?))
}

impl Change {
    async fn make(&self, actions: &Actions, provider: &Provider) -> Result<(), Failure> {
        let (thumbprints, done) =
            (Request::new(calls::UpdateOpenIDConnectProviderThumbprint), "updated");
        if let Some(id) = &self.add_client_id {
            let request = Request::new(calls::AddClientIDToOpenIDConnectProvider);
            provider.change(actions, request.with(p::ClientID, id), done).await
        } else if let Some(id) = &self.remove_client_id {
            let request = Request::new(calls::RemoveClientIDFromOpenIDConnectProvider);
            provider.change(actions, request.with(p::ClientID, id), done).await
        } else if self.clear_thumbprints {
            provider.change(actions, thumbprints.empty(p::ThumbprintList), done).await
        } else if self.clear_keys || self.ca_file.is_some() || self.keys_file.is_some() {
            let request = Request::new(calls::UpdateOpenIDConnectProviderKeys);
            let request = with_files(request, self.ca_file.as_deref(), self.keys_file.as_deref())?;
            provider.change(actions, request, done).await
        } else {
            provider
                .change(actions, thumbprints.list(p::ThumbprintList, &self.thumbprints), done)
                .await
        }
    }
}

impl Provider {
    async fn arn(&self, actions: &Actions) -> Result<String, Failure> {
        let name = self.provider.trim_prefix("https://");
        actions.arn("oidc-provider", name).await
    }

    async fn change(
        &self,
        actions: &Actions,
        request: Request<impl Takes<p::OpenIDConnectProviderArn>>,
        done: &str,
    ) -> Result<(), Failure> {
        actions
            .change(request.with(p::OpenIDConnectProviderArn, &self.arn(actions).await?), done)
            .await
    }

    async fn show(&self, actions: &Actions) -> Result<(), Failure> {
        let arn = self.arn(actions).await?;
        let request =
            Request::new(calls::GetOpenIDConnectProvider).with(p::OpenIDConnectProviderArn, &arn);
        let found = actions.call(request).await?;
        let request = Request::new(calls::GetOpenIDConnectProviderKeys)
            .with(p::OpenIDConnectProviderArn, &arn);
        let ProviderKeys { keys, ca_certificates, key_set, home_region } =
            actions.call(request).await?;
        let source = match (&key_set, &ca_certificates) {
            (Some(_), _) => "pasted",
            (_, Some(_)) => "fetched, own CA",
            _ => "fetched",
        };
        let line = |it: &CaCertificate| {
            let until = it.expiration_date.as_deref().unwrap_or_default();
            format!("{}, until {until}, SHA-256 {}", it.subject, it.sha256)
        };
        let (tags, authorities) = match actions.format {
            Format::Json => (json!(found.tags), json!(keys.ca_certificate_list)),
            Format::Table => (
                found.tags.iter().map(|tag| format!("{}={}", tag.key, tag.value)).collect(),
                keys.ca_certificate_list.iter().flatten().map(line).collect(),
            ),
        };
        let mut shown = fields![
            Arn = arn,
            Url = format!("https://{}", found.url),
            HomeRegion = home_region,
            CreateDate = found.create_date,
            ClientIDList = found.client_ids,
            ThumbprintList = found.thumbprint_list,
            Tags = tags,
            KeySource = source,
            KeyIdList = keys.key_id_list,
            CaCertificateList = authorities
        ];
        if actions.format == Format::Json {
            shown.add(fields![KeySet = key_set, CaCertificates = ca_certificates]);
        }
        actions.print_object(&shown);
        Ok(())
    }
}

impl OidcProviderCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Create { url, client_ids, thumbprints, ca_file, keys_file, tags } => {
                let request = Request::new(calls::CreateOpenIDConnectProvider)
                    .with(p::Url, &url)
                    .list(p::ClientIDList, &client_ids)
                    .list(p::ThumbprintList, &thumbprints)
                    .pairs(p::Tags, &tags);
                let request = with_files(request, ca_file.as_deref(), keys_file.as_deref())?;
                let created = actions.call(request).await?;
                actions.print_object(&fields![Arn = created.arn, Url = url]);
                Ok(())
            }
            Self::List => {
                let all = actions.call(Request::new(calls::ListOpenIDConnectProviders)).await?.list;
                let row = |item: &ListedProvider| {
                    let (_, name) = item.arn.split_once('/').unwrap_or_default();
                    row![Url = format!("https://{name}"), Arn = item.arn]
                };
                let rows: Vec<_> = all.iter().map(row).collect();
                print_list(actions.format, LIST, &rows);
                Ok(())
            }
            Self::Show(provider) => provider.show(actions).await,
            Self::Update { provider, change } => change.make(actions, &provider).await,
            Self::Tag { provider, tags } => {
                let request = Request::new(calls::TagOpenIDConnectProvider).pairs(p::Tags, &tags);
                provider.change(actions, request, "tagged").await
            }
            Self::Untag { provider, tags } => {
                let request =
                    Request::new(calls::UntagOpenIDConnectProvider).list(p::TagKeys, &tags);
                provider.change(actions, request, "untagged").await
            }
            Self::Delete(provider) => {
                let request = Request::new(calls::DeleteOpenIDConnectProvider);
                provider.change(actions, request, "deleted").await
            }
        }
    }
}
