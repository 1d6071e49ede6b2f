//! `keyward key-store`: custom key stores, whose keys stay in an HSM or an external key manager.

use crate::waiting;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use keyward_client::Client;
use keyward_env::{Env as _, RealEnv};
use keyward_input::{Input, Kind, encode_certificates};
use keyward_model::{
    ConnectionErrorCode, ConnectionState, CustomKeyStoreId, CustomKeyStoreType, XksConnectivity,
};
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, errln, print_done, print_fields, print_list};
use keyward_terminal::{Exit, Failure, pem, with_spinner};
use keyward_terminal::{fields, prompt, row};

/// The first and the longest pause between two looks at a store that connects. AWS's quota allows
/// five looks a second.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
const XKS_PATH_DEFAULT: &str = "/kms/xks/v1";

/// The commands of `keyward key-store`.
#[derive(Subcommand)]
pub enum KeyStoreCommand {
    /// Create a store in an HSM that an operator has registered, or behind an XKS proxy
    #[command(after_help = "Examples:
  keyward key-store create signing --hsm cluster-abcdefghijk      prompts for the PIN
  keyward key-store create vault --xks-endpoint https://xks.example.com \\
      --access-key-id ABCDEFGHIJKLMNOPQRST --secret-file xks.secret

The store is disconnected until you run `keyward key-store connect`.")]
    #[command(group = ArgGroup::new("backend").args(["hsm", "xks_endpoint"]).required(true))]
    Create {
        /// Name of the store, unique in the account
        name: String,
        #[command(flatten)]
        backend: BackendArgs,
        /// Certificate of the HSM's owner. Required if the operator has registered one
        #[arg(long, value_name = "FILE", conflicts_with = "xks")]
        trust_anchor: Option<PathBuf>,
    },
    /// List the account's stores
    List,
    /// Show a store, and why it does not work
    #[command(after_help = "Example:\n  keyward key-store show signing")]
    // The manual of 0.20.0 tells users to run it as `describe`.
    #[command(name = "show", alias = "describe")]
    Describe {
        /// Id or name of the store
        store: String,
    },
    /// Connect a store, so that its keys can be used, and wait for the result
    #[command(after_help = "Example:\n  keyward key-store connect signing

Exits with 0 once the store is connected, with 1 if the connection fails, and with 4 if the store is still connecting.")]
    Connect {
        /// Id or name of the store
        store: String,
        /// How long to wait for the result; 0 only begins to connect
        #[arg(long, value_name = "SECONDS", default_value_t = 120)]
        #[arg(value_parser = clap::value_parser!(u64).range(..=3600))]
        wait: u64,
    },
    /// Disconnect a store. Its keys become unavailable on every node
    #[command(after_help = "Example:\n  keyward key-store disconnect signing")]
    Disconnect {
        /// Id or name of the store
        store: String,
    },
    /// Change the name, the credential or the address of a store
    #[command(after_help = "Examples:
  keyward key-store update signing --name releases
  keyward key-store update signing --pin                  prompts for the new PIN
  keyward key-store update vault --access-key-id TSRQPONMLKJIHGFEDCBA --secret-file new.secret

Disconnect the store before you change its PIN, its HSM or the endpoint of its proxy.")]
    Update {
        /// Id or name of the store
        store: String,
        /// New name
        #[arg(long)]
        name: Option<String>,
        /// Prompt for a new PIN
        #[arg(long, conflicts_with_all = ["xks", "pin_file"])]
        pin: bool,
        #[command(flatten)]
        backend: BackendArgs,
    },
    /// Delete a store that is disconnected and has no keys
    #[command(after_help = "Example:\n  keyward key-store delete signing")]
    Delete {
        /// Id or name of the store
        store: String,
    },
}

/// The options that say where a store is, and how to log in.
#[derive(Args)]
pub struct BackendArgs {
    /// Cluster id under which an operator has registered the HSM
    #[arg(long, value_name = "CLUSTER_ID", conflicts_with = "xks")]
    hsm: Option<String>,
    /// PIN of the HSM's user, 7 to 32 characters; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "xks")]
    pin_file: Option<PathBuf>,
    #[command(flatten)]
    proxy: ProxyArgs,
}

#[derive(Args)]
#[group(id = "xks")]
struct ProxyArgs {
    /// Address of the XKS proxy
    #[arg(long, value_name = "https://HOST[:PORT]")]
    xks_endpoint: Option<String>,
    /// Path of the proxy's API. That of a new store is /kms/xks/v1 by default
    #[arg(long, value_name = "PATH")]
    xks_path: Option<String>,
    /// Id of the access key that signs requests to the proxy: 20 to 30 of A-Z and 2-7
    #[arg(long, value_name = "ID")]
    access_key_id: Option<String>,
    /// Its secret, 43 to 64 characters of base64; - for standard input [default: prompt for it]
    #[arg(long, value_name = "FILE", requires = "access_key_id")]
    secret_file: Option<PathBuf>,
}

impl ProxyArgs {
    fn credential(&self) -> Result<Option<v1::XksProxyAuthenticationCredentialType>, Failure> {
        let Some(access_key_id) = self.access_key_id.clone() else { return Ok(None) };
        let raw_secret_access_key =
            read_secret("Secret access key", "--secret-file", self.secret_file.as_deref())?;
        Ok(Some(v1::XksProxyAuthenticationCredentialType { access_key_id, raw_secret_access_key }))
    }
}

/// Reads a secret from a file, or without one at the terminal.
fn read_secret(what: &str, option: &str, file: Option<&Path>) -> Result<String, Failure> {
    let input = match file {
        Some(file) => Input::argument(file, Kind::SECRET)?,
        None if std::io::stdin().is_terminal() => prompt::paste(what, &|_| true)?,
        None => {
            return Err(Failure::usage("there is no terminal at which to prompt for the secret")
                .next(format!("pass {option} FILE, or {option} - to read standard input")));
        }
    };
    input.text()?;
    // A wrong PIN counts against the HSM's limit, so the user should hear of a stray blank now.
    if let Some(doubt) = input.doubt_about_secret() {
        errln!("warning: {doubt}");
    }
    Ok(String::from_utf8_lossy(&input.secret()).into_owned())
}

fn read_pin(file: Option<&Path>) -> Result<String, Failure> {
    read_secret("PIN of the HSM's user", "--pin-file", file)
}

/// Describes the store with this id or name.
async fn find(client: &Client, store: &str) -> Result<v1::CustomKeyStoresListEntry, Failure> {
    let mut request = v1::DescribeCustomKeyStoresRequest::default();
    match store.parse::<CustomKeyStoreId>() {
        Ok(_) => request.custom_key_store_id = Some(store.to_owned()),
        Err(_) => request.custom_key_store_name = Some(store.to_owned()),
    }
    let call = client.call(request);
    let found = call.await?.custom_key_stores.pop();
    found.ok_or_else(|| Failure::new(format!("the Region has not described the store {store}")))
}

/// Returns the id of a store. Only a name needs `kms:DescribeCustomKeyStores`.
pub(super) async fn id_of(client: &Client, store: &str) -> Result<String, Failure> {
    match store.parse::<CustomKeyStoreId>() {
        Ok(_) => Ok(store.to_owned()),
        Err(_) => Ok(find(client, store).await?.custom_key_store_id),
    }
}

fn show(format: Format, store: v1::CustomKeyStoresListEntry) {
    let mut fields = fields![
        CustomKeyStoreId = store.custom_key_store_id,
        CustomKeyStoreName = store.custom_key_store_name,
        CustomKeyStoreType = store.custom_key_store_type,
        CreationDate = date(store.creation_date.as_ref()),
        ConnectionState = store.connection_state
    ];
    let optional = fields![
        ConnectionErrorCode = store.connection_error_code,
        ConnectionErrorMessage = store.connection_error_message,
        CloudHsmClusterId = store.cloud_hsm_cluster_id,
        TrustAnchorCertificate = store.trust_anchor_certificate.filter(|_| format == Format::Json)
    ];
    fields.add(optional.present());
    if let Some(proxy) = store.xks_proxy_configuration {
        let proxy = fields![
            Connectivity = proxy.connectivity,
            UriEndpoint = proxy.uri_endpoint,
            UriPath = proxy.uri_path,
            AccessKeyId = proxy.access_key_id
        ];
        match format {
            Format::Json => fields.add(fields![XksProxyConfiguration = proxy]),
            Format::Table => fields.add(proxy),
        }
    }
    print_fields(format, &fields);
}

async fn create(
    client: &Client,
    custom_key_store_name: String,
    BackendArgs { hsm, pin_file, proxy }: BackendArgs,
    trust_anchor: Option<PathBuf>,
) -> Result<String, Failure> {
    let mut request =
        v1::CreateCustomKeyStoreRequest { custom_key_store_name, ..Default::default() };
    if hsm.is_some() {
        let anchor = trust_anchor.as_deref().map(pem::certificate).transpose()?;
        request.trust_anchor_certificate = anchor.map(|der| encode_certificates(&[der]));
        request.cloud_hsm_cluster_id = hsm;
        request.key_store_password = Some(read_pin(pin_file.as_deref())?);
    } else {
        let missing = || Failure::usage("--xks-endpoint needs --access-key-id");
        request.xks_proxy_authentication_credential =
            Some(proxy.credential()?.ok_or_else(missing)?);
        request.custom_key_store_type = Some(CustomKeyStoreType::External.to_string());
        request.xks_proxy_connectivity = Some(XksConnectivity::PublicEndpoint.to_string());
        request.xks_proxy_uri_endpoint = proxy.xks_endpoint;
        request.xks_proxy_uri_path = proxy.xks_path.or_else(|| Some(XKS_PATH_DEFAULT.to_owned()));
    }
    Ok(waiting(client.call(request)).await?.custom_key_store_id)
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let (mut rows, mut marker) = (Vec::new(), None);
    loop {
        let request = v1::DescribeCustomKeyStoresRequest { marker, ..Default::default() };
        let page = waiting(client.call(request)).await?;
        rows.extend(page.custom_key_stores.into_iter().map(|store| {
            row![
                CustomKeyStoreId = store.custom_key_store_id,
                CustomKeyStoreName = store.custom_key_store_name,
                CustomKeyStoreType = store.custom_key_store_type,
                ConnectionState = store.connection_state,
                Problem = store.connection_error_message.or(store.connection_error_code)
            ]
        }));
        marker = page.next_marker;
        if marker.is_none() {
            break;
        }
    }
    print_list(format, "CustomKeyStores", &rows);
    Ok(())
}

/// Returns the steps that connect a store that has failed.
fn recovery(store: &v1::CustomKeyStoresListEntry) -> String {
    let id = &store.custom_key_store_id;
    let update = match store.cloud_hsm_cluster_id {
        Some(_) => format!("`keyward key-store update {id} --pin-file FILE`"),
        None => format!("`keyward key-store update {id} --access-key-id ID --secret-file FILE`"),
    };
    let repair = match store.connection_error_code.as_deref().and_then(ConnectionErrorCode::named) {
        Some(ConnectionErrorCode::InvalidCredentials) => format!("then {update}"),
        Some(ConnectionErrorCode::UserLockedOut) => format!("unlock the user, run {update}"),
        _ => "remove the cause (`keyward hsm list` shows it to an operator)".to_owned(),
    };
    format!(
        "run `keyward key-store disconnect {id}`, {repair}, and then `keyward key-store connect {id}`"
    )
}

/// Waits until a store no longer connects, and fails unless it is connected.
async fn wait_until_connected(
    client: &Client,
    id: &str,
    wait: Duration,
) -> Result<v1::CustomKeyStoresListEntry, Failure> {
    let (end, mut pause) = (RealEnv.boot_now() + wait, POLL_INTERVALS[0]);
    let undecided = |failure: Failure| {
        let next = format!("`keyward key-store show {id}` shows whether it has connected");
        failure.with_exit(Exit::Unknown).next(next)
    };
    loop {
        RealEnv.sleep(pause).await;
        pause = POLL_INTERVALS[1].min(2 * pause);
        let store = find(client, id).await.map_err(undecided)?;
        match ConnectionState::named(&store.connection_state) {
            Some(ConnectionState::Connected) => return Ok(store),
            Some(ConnectionState::Connecting) if RealEnv.boot_now() < end => {}
            Some(ConnectionState::Connecting) => {
                let message = format!("the store is still connecting after {} s", wait.as_secs());
                return Err(undecided(Failure::new(message)));
            }
            Some(ConnectionState::Failed) => {
                let next = recovery(&store);
                let why = [store.connection_error_code, store.connection_error_message];
                let why = why.into_iter().flatten().collect::<Vec<_>>().join(": ");
                return Err(Failure::new(format!("the connection has failed: {why}")).next(next));
            }
            _ => return Err(Failure::new("somebody has disconnected the store meanwhile")),
        }
    }
}

impl KeyStoreCommand {
    pub async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        match self {
            Self::Create { name, backend, trust_anchor } => {
                let id = create(client, name, backend, trust_anchor).await?;
                print_fields(format, &fields![CustomKeyStoreId = id]);
                if format == Format::Table {
                    errln!("to use it: keyward key-store connect {id}");
                }
            }
            Self::List => list(client, format).await?,
            Self::Describe { store } => {
                show(format, with_spinner("waiting for the Region", find(client, &store)).await?);
            }
            Self::Connect { store, wait } => {
                let id = id_of(client, &store).await?;
                let request = v1::ConnectCustomKeyStoreRequest { custom_key_store_id: id.clone() };
                waiting(client.call(request)).await?;
                if wait == 0 {
                    print_done(format, "connecting: `keyward key-store show` shows the result");
                } else {
                    let connected = wait_until_connected(client, &id, Duration::from_secs(wait));
                    show(format, with_spinner("connecting the store", connected).await?);
                }
            }
            Self::Disconnect { store } => {
                let custom_key_store_id = id_of(client, &store).await?;
                let request = v1::DisconnectCustomKeyStoreRequest { custom_key_store_id };
                waiting(client.call(request)).await?;
                print_done(format, "disconnected: every node rejects the store's keys");
            }
            Self::Update { store, name, pin, backend: BackendArgs { hsm, pin_file, proxy } } => {
                let custom_key_store_id = id_of(client, &store).await?;
                let has_pin = pin || pin_file.is_some();
                let change = v1::UpdateCustomKeyStoreRequest {
                    new_custom_key_store_name: name,
                    key_store_password: has_pin
                        .then(|| read_pin(pin_file.as_deref()))
                        .transpose()?,
                    cloud_hsm_cluster_id: hsm,
                    xks_proxy_authentication_credential: proxy.credential()?,
                    xks_proxy_uri_endpoint: proxy.xks_endpoint,
                    xks_proxy_uri_path: proxy.xks_path,
                    ..Default::default()
                };
                if change == v1::UpdateCustomKeyStoreRequest::default() {
                    return Err(Failure::usage("the command names nothing to change")
                        .next("`keyward key-store update --help` lists what you can change"));
                }
                let request = v1::UpdateCustomKeyStoreRequest { custom_key_store_id, ..change };
                waiting(client.call(request)).await?;
                print_done(format, "updated");
            }
            Self::Delete { store } => {
                let custom_key_store_id = id_of(client, &store).await?;
                let request = v1::DeleteCustomKeyStoreRequest { custom_key_store_id };
                waiting(client.call(request)).await?;
                print_done(format, "deleted");
            }
        }
        Ok(())
    }
}
