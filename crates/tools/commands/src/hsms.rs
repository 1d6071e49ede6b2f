//! `keyward hsm`: the tokens that operators offer to accounts for custom key stores.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use keyward_authority::fingerprint;
use keyward_client::Client;
use keyward_input::{Input, Kind};
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, errln, outln, print_columns, print_done, print_json, print_rows,
};
use keyward_terminal::{Columns, Failure, Fields, Row, fields, row};

/// The commands of `keyward hsm`.
#[derive(Subcommand)]
pub enum HsmCommand {
    /// Offer a PKCS#11 token to accounts, under a cluster id
    #[command(after_help = "Example:
  keyward hsm register cluster-paymentshsm --module /usr/lib/softhsm/libsofthsm2.so \\
      --label payments --account 111122223333

Every node must reach the token, and have the module in key_stores.allowed_modules.
The account then runs `keyward key-store create`, with the cluster id and the PIN.")]
    Register(RegisterArgs),
    /// Show the tokens, the key stores of all accounts, and what needs attention
    #[command(after_help = "Example:
  keyward hsm list

Trouble and orphans are what the called node sees. An orphan is a key in a token that the
Region does not know, as after a restore. Keyward never destroys one.")]
    List,
    /// Change a registration. An account that is removed loses the token at once
    #[command(after_help = "Examples:
  keyward hsm update cluster-paymentshsm --add-account 444455556666
  keyward hsm update cluster-paymentshsm --serial 5c1f0e3a9b7d2468

Module and label cannot change while a key store uses the token. To correct them, the owner
deletes the store, which must have no keys, and creates it again after the update.")]
    Update(UpdateArgs),
    /// Remove a registration that no key store uses
    #[command(after_help = "Example:\n  keyward hsm remove cluster-paymentshsm")]
    Remove {
        /// The cluster id
        cluster_id: String,
        /// Also if deleted keys still wait to be destroyed. They then stay in the token
        #[arg(long)]
        abandon_keys: bool,
    },
}

#[derive(Args)]
pub struct RegisterArgs {
    /// The name that accounts use: `cluster-` and 11 to 16 letters or digits from 2 to 7
    cluster_id: String,
    /// The absolute path of the PKCS#11 module on the nodes
    #[arg(long, value_name = "PATH")]
    module: String,
    /// The token's label
    #[arg(long)]
    label: String,
    /// The token's serial number, if several tokens have the label
    #[arg(long)]
    serial: Option<String>,
    /// An account that may use the token. Repeat it for more
    #[arg(long, value_name = "ID", required = true)]
    account: Vec<String>,
    /// A certificate that an account must give when it creates its key store
    #[arg(long, value_name = "FILE")]
    trust_anchor: Option<PathBuf>,
}

#[derive(Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct UpdateArgs {
    /// The cluster id
    cluster_id: String,
    /// An account that may use the token from now on. Repeat it for more
    #[arg(long, value_name = "ID", group = "change")]
    add_account: Vec<String>,
    /// An account that may no longer use it. Its key store fails, and its keys become unavailable
    #[arg(long, value_name = "ID", group = "change")]
    remove_account: Vec<String>,
    /// The absolute path of the PKCS#11 module on the nodes
    #[arg(long, value_name = "PATH", group = "change")]
    module: Option<String>,
    /// The token's label
    #[arg(long, group = "change")]
    label: Option<String>,
    /// The token's serial number
    #[arg(long, group = "change")]
    serial: Option<String>,
    /// Find the token by its label alone
    #[arg(long, group = "change", conflicts_with = "serial")]
    no_serial: bool,
    /// A certificate that an account must give when it creates its key store
    #[arg(long, value_name = "FILE", group = "change")]
    trust_anchor: Option<PathBuf>,
    /// Require no certificate
    #[arg(long, group = "change", conflicts_with = "trust_anchor")]
    no_trust_anchor: bool,
}

fn anchor_sha256(file: &Path) -> Result<String, Failure> {
    Ok(hex::encode(fingerprint(&Input::argument(file, Kind::PEM)?.certificate()?)))
}

impl HsmCommand {
    pub async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        match self {
            Self::Register(args) => register(client, format, args).await,
            Self::List => list(client, format).await,
            Self::Update(args) => update(client, format, args).await,
            Self::Remove { cluster_id, abandon_keys } => {
                let request = v1::RemoveHsmRequest { cluster_id, abandon_keys };
                client.call(request).await?;
                print_done(format, "the registration is removed");
                Ok(())
            }
        }
    }
}

/// No node loads the module before a store connects, so a mistake would show only then.
fn note_module(format: Format, module: &str) {
    if format == Format::Table {
        errln!(
            "note: each node needs {module} in key_stores.allowed_modules. Module and label are \
             not checked until a store connects"
        );
    }
}

async fn register(client: &Client, format: Format, args: RegisterArgs) -> Result<(), Failure> {
    let request = v1::RegisterHsmRequest {
        cluster_id: args.cluster_id,
        module: args.module.clone(),
        label: args.label,
        serial: args.serial,
        accounts: args.account,
        trust_anchor_sha256: args.trust_anchor.as_deref().map(anchor_sha256).transpose()?,
    };
    client.call(request).await?;
    print_done(format, "the token is registered");
    note_module(format, &args.module);
    Ok(())
}

async fn update(client: &Client, format: Format, args: UpdateArgs) -> Result<(), Failure> {
    let anchor = args.trust_anchor.as_deref().map(anchor_sha256).transpose()?;
    let request = v1::UpdateHsmRequest {
        cluster_id: args.cluster_id,
        module: args.module.clone(),
        label: args.label,
        serial: args.serial.or(args.no_serial.then(String::new)),
        add_accounts: args.add_account,
        remove_accounts: args.remove_account,
        trust_anchor_sha256: anchor.or(args.no_trust_anchor.then(String::new)),
    };
    client.call(request).await?;
    print_done(format, "the registration is changed");
    if let Some(module) = &args.module {
        note_module(format, module);
    }
    Ok(())
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let request = v1::ListHsmsRequest {};
    let all = client.call(request).await?;
    let hsms: Vec<_> = all.hsms.iter().map(hsm_fields).collect();
    let stores: Vec<_> = all.stores.iter().map(store_fields).collect();
    if matches!(format, Format::Json) {
        print_json(fields![Hsms = hsms, KeyStores = stores]);
        return Ok(());
    }
    print_columns(
        &["ClusterId", "Module", "Label", "Serial", "Accounts", "CustomKeyStoreId"],
        &hsms,
    );
    if !stores.is_empty() {
        outln!("");
        let columns = ["CustomKeyStoreId", "Account", "Name", "Target", "ConnectionState", "Keys"];
        print_columns(&columns, &stores);
    }
    let findings = findings(&all);
    if !findings.is_empty() {
        outln!("");
        print_rows(&findings);
    }
    Ok(())
}

fn hsm_fields(hsm: &v1::Hsm) -> Fields {
    let keys = hsm.keys_to_destroy.iter();
    let keys = keys.map(|key| fields![KeyArn = key.key_arn, Since = date(key.since.as_ref())]);
    fields![
        ClusterId = hsm.cluster_id,
        Module = hsm.module,
        Label = hsm.label,
        Serial = hsm.serial,
        Accounts = hsm.accounts,
        TrustAnchorSha256 = hsm.trust_anchor_sha256,
        CustomKeyStoreId = hsm.custom_key_store_id,
        KeysToDestroy = keys.collect::<Vec<_>>(),
        KeysToDestroyCount = hsm.keys_to_destroy_count
    ]
}

fn store_fields(store: &v1::KeyStoreStatus) -> Fields {
    let troubles = store.troubles.iter().map(|one| fields![Node = one.node, Detail = one.detail]);
    fields![
        CustomKeyStoreId = store.custom_key_store_id,
        Account = store.account,
        Name = store.name,
        Type = store.r#type,
        Target = store.target,
        ConnectionState = store.connection_state,
        ConnectionErrorCode = store.connection_error_code,
        Keys = store.keys,
        Troubles = troubles.collect::<Vec<_>>(),
        Orphans = store.orphans,
        OrphanCount = store.orphan_count
    ]
}

/// Returns a row for each trouble, each orphan, and each key that waits to be destroyed.
fn findings(all: &v1::ListHsmsResponse) -> Vec<Row<impl Columns + use<>>> {
    let mut rows = Vec::new();
    let mut add = |place: &str, finding: String| rows.push(row![Where = place, Finding = finding]);
    for hsm in &all.hsms {
        for key in &hsm.keys_to_destroy {
            let since = date(key.since.as_ref());
            add(&hsm.cluster_id, format!("{} waits to be destroyed since {since}", key.key_arn));
        }
        if let more @ 1.. =
            hsm.keys_to_destroy_count.saturating_sub(hsm.keys_to_destroy.len() as u64)
        {
            add(&hsm.cluster_id, format!("{more} more keys wait to be destroyed"));
        }
    }
    for store in &all.stores {
        let id = &store.custom_key_store_id;
        if let Some(code) = &store.connection_error_code {
            add(id, format!("failed with {code}"));
        }
        for trouble in &store.troubles {
            add(id, format!("node {}: {}", trouble.node, trouble.detail));
        }
        for arn in &store.orphans {
            add(id, format!("{arn} is in the token, and unknown to this Region"));
        }
        if let more @ 1.. = store.orphan_count().saturating_sub(store.orphans.len() as u64) {
            add(id, format!("{more} more keys are unknown to this Region"));
        }
    }
    rows
}
