//! `keyward kmip`. This file has the commands for objects, and `kmip/` those for clients, the port's
//! certificate and imports.

mod certificate;
mod clients;
mod import;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use keyward_api::objects::{AES, HMACS, RSA, TRIPLE_DES, USAGE_DECRYPT, USAGE_ENCRYPT};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_kmip::{Attribute, Fields, Tag, Value};
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, errln, outln, print_done, print_fields, print_list, print_rows,
};
use keyward_terminal::{Columns, ConnectArgs, Exit, Failure, Row, fields, row, with_spinner};
use prost_types::Timestamp;

use crate::waiting;

/// The most objects that the scheduling of a deletion shows.
const OBJECTS_SHOWN: usize = 100;

/// The KMS key whose objects or clients a command is about.
#[derive(Args)]
pub struct KeyArg {
    /// Id, ARN or alias of the KMS key
    #[arg(long, value_name = "KEY")]
    key_id: String,
}

/// The commands of `keyward kmip`.
#[derive(Subcommand)]
pub enum KmipCommand {
    /// Add, list and remove the programs that may use a key's objects
    #[command(subcommand)]
    Client(clients::ClientCommand),
    /// Create an active AES key, for programs that create none themselves
    #[command(after_help = "Example:\n  keyward kmip create --key-id alias/storage --name ceph")]
    Create {
        #[command(flatten)]
        key: KeyArg,
        /// Name by which clients find it
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: Option<String>,
        /// Length of the key
        #[arg(long, default_value = "256", value_parser = ["128", "192", "256"])]
        bits: String,
        /// Never return the key: clients can only encrypt and decrypt with it
        #[arg(long)]
        not_extractable: bool,
    },
    /// List the objects of a key, with their last uses
    #[command(after_help = "Example:\n  keyward kmip list --key-id alias/storage")]
    List {
        #[command(flatten)]
        key: KeyArg,
        /// Only list the objects with this name
        #[arg(long)]
        name: Option<String>,
        /// List the destroyed objects that can still be brought back
        #[arg(long)]
        destroyed: bool,
    },
    /// Show all about an object, except its content
    #[command(after_help = "Example:\n  keyward kmip show ID --key-id alias/storage")]
    Show {
        /// Id of the object
        id: String,
        #[command(flatten)]
        key: KeyArg,
    },
    /// Bring back an object that a client has destroyed, within seven days
    #[command(after_help = "Example:\n  keyward kmip restore ID --key-id alias/storage")]
    Restore {
        /// Id of the object
        id: String,
        #[command(flatten)]
        key: KeyArg,
    },
    /// Copy the objects of another KMIP server, with their ids
    #[command(
        after_help = "Example:\n  keyward kmip import --key-id alias/storage --from old.example.com:5696 \\\n    --from-ca old/ca.pem --from-cert old/client.pem --from-key old/client.key"
    )]
    Import(Box<import::ImportArgs>),
    /// Show, renew and replace the certificate of the KMIP port (operators only)
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
}

fn optional_date(at: Option<Timestamp>) -> Option<String> {
    at.map(|at| date(Some(&at)))
}

fn algorithm(object: &v1::ObjectMetadata) -> Option<String> {
    object.algorithm.map(|number| match number {
        AES => "AES".to_owned(),
        RSA => "RSA".to_owned(),
        TRIPLE_DES => "3DES".to_owned(),
        hmac if HMACS.contains(&hmac) => {
            format!("HMAC-SHA{}", [1, 224, 256, 384, 512][(hmac - HMACS.start()) as usize])
        }
        other => other.to_string(),
    })
}

/// Returns a value as people read it.
fn readable(value: &Value) -> String {
    match value {
        Value::Structure(items) => {
            Vec::from_iter(items.iter().map(|it| readable(&it.1))).join(", ")
        }
        Value::Integer(number) | Value::Enumeration(number) => number.to_string(),
        Value::LongInteger(number) => number.to_string(),
        Value::Interval(seconds) => format!("{seconds} s"),
        Value::BigInteger(bytes) | Value::Bytes(bytes) => hex::encode(&bytes[..]),
        Value::Boolean(value) => value.to_string(),
        Value::Text(text) => text.clone(),
        Value::Date(seconds) => date(Some(&Timestamp { seconds: *seconds, nanos: 0 })),
    }
}

fn attributes(object: &v1::ObjectMetadata) -> BTreeMap<&str, String> {
    let shown = |name: &str, text: &str| {
        let it = Attribute::from_stored(name, text);
        let plain = it.value_as().and_then(|it: Fields<'_>| it.need::<&str>(Tag::NAME_VALUE));
        plain.map_or_else(|_| readable(&it.value), str::to_owned)
    };
    object.attributes.iter().map(|(name, text)| (&**name, shown(name, text))).collect()
}

fn search(key_id: String, name: Option<&str>) -> v1::ListObjectsRequest {
    let attributes = name.map(|name| Attribute::plain_name(name).stored()).into_iter().collect();
    v1::ListObjectsRequest { key_id, attributes, ..Default::default() }
}

impl KmipCommand {
    pub(crate) async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let format = connect.output;
        match self {
            Self::Client(command) => command.run(connect).await,
            Self::Certificate(command) => command.run(&connect.operator()?, format).await,
            Self::Import(args) => args.run(&connect.client()?, format).await,
            Self::Create { key, name, bits, not_extractable } => {
                let request = v1::CreateObjectRequest {
                    key_id: key.key_id,
                    length: bits.parse().ok(),
                    not_extractable,
                    ..Default::default()
                };
                create(&connect.client()?, format, request, name.as_deref()).await
            }
            Self::List { key, name, destroyed } => {
                let state = destroyed.then(|| "Destroyed".to_owned());
                list(
                    &connect.client()?,
                    format,
                    v1::ListObjectsRequest { state, ..search(key.key_id, name.as_deref()) },
                )
                .await
            }
            Self::Show { id, key } => {
                let request = v1::DescribeObjectRequest { key_id: key.key_id, object_id: id };
                show(
                    format,
                    &waiting(connect.client()?.call(request)).await?.object.unwrap_or_default(),
                );
                Ok(())
            }
            Self::Restore { id, key } => {
                let request = v1::RestoreObjectRequest { key_id: key.key_id, object_id: id };
                waiting(connect.client()?.call(request)).await?;
                print_done(format, "brought back, in the state that it had");
                Ok(())
            }
        }
    }
}

async fn create(
    client: &Client,
    format: Format,
    request: v1::CreateObjectRequest,
    name: Option<&str>,
) -> Result<(), Failure> {
    let same_name = search(request.key_id.clone(), name);
    // Ceph and others fail if they find two objects.
    if name.is_some()
        && let Some(id) = waiting(client.call(same_name.clone())).await?.object_ids.first()
    {
        return Err(Failure::new(format!("object {id} has this name already"))
            .with_exit(Exit::Rejected)
            .next("use that object, or choose another name"));
    }
    let mut random = [0; 16];
    RealEnv.entropy().fill(&mut random);
    let id = String::from_utf8_lossy(&keyward_model::uuid_digits(&random)).into_owned();
    let request = v1::CreateObjectRequest {
        object_id: id.clone(),
        object_type: "SymmetricKey".to_owned(),
        algorithm: Some(AES),
        usage_mask: Some(USAGE_ENCRYPT | USAGE_DECRYPT),
        state: Some("Active".to_owned()),
        attributes: same_name.attributes,
        ..request
    };
    waiting(client.call(request)).await?;
    print_fields(format, &fields![ObjectId = id]);
    Ok(())
}

fn object_row(format: Format, it: &v1::ObjectMetadata) -> Row<impl Columns + use<>> {
    row![
        ObjectId = it.object_id,
        Name = attributes(it).get("Name").map(|name| match format {
            Format::Table => format!("{name:.80}"),
            Format::Json => name.clone(),
        }),
        ObjectType = it.object_type,
        Algorithm = algorithm(it),
        Length = it.length,
        State = it.state,
        CreationDate = optional_date(it.creation_date),
        LastUsedDate = optional_date(it.last_used_date),
        PurgeDate = optional_date(it.purge_date)
    ]
}

async fn all_objects(
    client: &Client,
    search: v1::ListObjectsRequest,
) -> Result<Vec<v1::ObjectMetadata>, Failure> {
    let (mut objects, mut marker) = (Vec::new(), None);
    loop {
        let page =
            waiting(client.call(v1::ListObjectsRequest { marker, ..search.clone() })).await?;
        objects.extend(page.objects);
        marker = page.next_marker;
        if marker.is_none() {
            return Ok(objects);
        }
    }
}

async fn list(
    client: &Client,
    format: Format,
    search: v1::ListObjectsRequest,
) -> Result<(), Failure> {
    let objects = all_objects(client, search).await?;
    print_list(format, "Objects", &Vec::from_iter(objects.iter().map(|it| object_row(format, it))));
    Ok(())
}

/// Prints the scheduled deletion of a key that has objects, and those that were used last.
pub(crate) async fn show_with_objects(
    client: &Client,
    format: Format,
    key_id: String,
    mut shown: keyward_terminal::Fields,
) {
    let listed = all_objects(client, search(key_id.clone(), None));
    let listed = with_spinner("reading the key's objects", listed).await;
    let rest = match &listed {
        Ok(all) if all.len() > OBJECTS_SHOWN => format!(
            ". These are the {OBJECTS_SHOWN} that were used last: `keyward kmip list --key-id {key_id}` shows all"
        ),
        Ok(_) => String::new(),
        Err(failure) => format!(", and cannot be listed: {}", failure.message()),
    };
    let rows = listed.ok().map(|mut all| {
        all.sort_by_key(|it| Reverse(it.last_used_date.map(|at| (at.seconds, at.nanos))));
        Vec::from_iter(all.iter().take(OBJECTS_SHOWN).map(|it| object_row(format, it)))
    });
    if format == Format::Json {
        shown.add(fields![Objects = rows]);
    }
    print_fields(format, &shown);
    if let (Format::Table, Some(rows)) = (format, rows) {
        outln!("");
        print_rows(&rows);
    }
    errln!("warning: the key's KMIP objects in this Region are deleted with it{rest}");
}

fn show(format: Format, it: &v1::ObjectMetadata) {
    let shown = fields![
        ObjectId = it.object_id,
        ObjectType = it.object_type,
        Algorithm = algorithm(it),
        Length = it.length,
        State = it.state,
        UsageMask = it.usage_mask,
        NotExtractable = it.not_extractable,
        Sensitive = it.sensitive,
        Generated = it.generated,
        CreationDate = optional_date(it.creation_date),
        LastChangeDate = optional_date(it.last_change_date),
        LastUsedDate = optional_date(it.last_used_date),
        ActivationDate = optional_date(it.activation_date),
        ProcessStartDate = optional_date(it.process_start_date),
        ProtectStopDate = optional_date(it.protect_stop_date),
        DeactivationDate = optional_date(it.deactivation_date),
        CompromiseDate = optional_date(it.compromise_date),
        PurgeDate = optional_date(it.purge_date),
        Attributes = attributes(it)
    ];
    print_fields(format, &shown);
}
