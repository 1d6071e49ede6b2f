//! The commands for imported key material.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use keyward_client::Client;
use keyward_env::OsEntropy;
use keyward_input::{Bytes, Input, InputError, Kind, Material, MaterialEncoding};
use keyward_model::limits::IMPORT_TOKEN_DAYS;
use keyward_model::{KeySpec, WrappingAlgorithm};
use keyward_proto::v1;
use keyward_terminal::output::{date, errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields};
use prost::Message;
use ring::hmac;
use serde_json::json;

use super::input::if_too_long;
use crate::pending::PendingFile;
use crate::waiting;

/// This algorithm can wrap the material of every key spec.
const WRAPPING: WrappingAlgorithm = WrappingAlgorithm::RsaAesKeyWrapSha256;
const DAY_SECONDS: i64 = 24 * 60 * 60;
/// The longest material of an HMAC key. Some private keys are shorter.
const HMAC_BYTES_MAX: usize = 128;

#[derive(Subcommand)]
pub enum ImportCommand {
    /// Import your own key material into a key that was created with --external
    #[command(
        after_help = "The command encrypts the material for the Region before it sends it. Keep your copy: you need it
after the material has expired or was deleted, and for each replica. While the import waits for approval, the encrypted
request is in INPUT.pending, or for standard input in ./import.pending.

Examples:
  keyward key import 1234abcd-... material.bin --days 90
  keyward key import 1234abcd-... material.txt --encoding base64
  keyward key import 1234abcd-... next.bin --new         then: keyward key rotate"
    )]
    Import {
        /// Id, ARN or alias of the key
        key_id: String,
        /// File with the material: raw bytes for a symmetric or HMAC key, otherwise a private key in
        /// PKCS#8, as PEM or DER [default: standard input]
        input: Option<PathBuf>,
        /// How the file holds the material. `text` means its characters without the line end, and `raw`
        /// every byte. Needed if the file can mean two things
        #[arg(long, value_parser = encodings())]
        encoding: Option<MaterialEncoding>,
        /// Delete the material after this many days (1 to 365) [default: never]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=365))]
        days: Option<u32>,
        /// Add new material for the next rotation of a symmetric encryption key
        #[arg(long)]
        new: bool,
        /// Description of the material
        #[arg(long)]
        description: Option<String>,
    },
    /// Delete imported key material now. The key is unusable until you import the material again
    #[command(after_help = "Example:\n  keyward key delete-material 1234abcd-...")]
    DeleteMaterial {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Id of the material, from `keyward key rotations` [default: the current material]
        #[arg(long)]
        material_id: Option<String>,
        #[command(flatten)]
        regions: super::RegionsArgs,
    },
}

fn encodings() -> impl TypedValueParser<Value = MaterialEncoding> {
    PossibleValuesParser::new(MaterialEncoding::ALL.map(|(_, name)| name)).try_map(|name| {
        let found = MaterialEncoding::ALL.into_iter().find(|(_, known)| *known == name);
        found.map(|(encoding, _)| encoding).ok_or("unknown encoding")
    })
}

/// Reads the material for a key. Fails if the file is ambiguous.
async fn read_material(
    client: &Client,
    key_id: &str,
    path: Option<&PathBuf>,
    asked: Option<MaterialEncoding>,
) -> Result<Bytes, Failure> {
    let usage = |error: InputError| Failure::usage(error.to_string());
    let input =
        Input::file_or_stdin(path, Kind::MATERIAL).map_err(if_too_long("pass only the key"))?;
    let Material { bytes, encoding } = input.material(asked).map_err(usage)?;
    if asked.is_some() {
        return Ok(bytes);
    }
    if encoding == MaterialEncoding::Pem && bytes.len() <= HMAC_BYTES_MAX {
        let request = v1::DescribeKeyRequest { key_id: key_id.to_owned(), ..Default::default() };
        let described = client.call(request);
        let why = match described.await {
            Ok(described) => (described.key_metadata)
                .is_some_and(|key| key.key_spec.starts_with("HMAC"))
                .then_some("the key is an HMAC key"),
            Err(error) if error.code.as_deref() == Some("AccessDeniedException") => {
                Some("without kms:DescribeKey it is unknown whether the key is an HMAC key")
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(why) = why {
            let error = input.error(format!("it holds a private key in PEM, but {why}"));
            return Err(usage(error).next("check the file and the key, then pass --encoding pem"));
        }
    }
    if encoding == MaterialEncoding::Raw && bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        errln!(
            "note: the {} characters in {} are the key, and are not decoded",
            bytes.len(),
            input.name()
        );
    }
    Ok(bytes)
}

pub async fn run(
    connect: &ConnectArgs,
    client: &Client,
    command: ImportCommand,
) -> Result<(), Failure> {
    let format = connect.output;
    match command {
        ImportCommand::Import { key_id, input, encoding, days, new, description } => {
            let material = read_material(client, &key_id, input.as_ref(), encoding).await?;
            let file = input.as_deref().filter(|path| path.is_file() && !path.starts_with("/dev"));
            let pending = PendingFile::beside(file.unwrap_or(Path::new("import")))?;
            // Tells whether a pending request is for this material and these options.
            let options = json!([key_id, days, new, description]).to_string();
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &material), options.as_bytes());
            let request = match pending.content() {
                Some(kept) => (kept.strip_prefix(tag.as_ref()))
                    .and_then(|request| v1::ImportKeyMaterialRequest::decode(request).ok())
                    .ok_or_else(|| pending.unusable(&"it is for other material or options"))?,
                None => v1::ImportKeyMaterialRequest {
                    import_type: new.then(|| "NEW_KEY_MATERIAL".to_owned()),
                    key_material_description: description,
                    ..wrap(client, key_id, &material, days).await?
                },
            };
            let (valid_to, kept) =
                (request.valid_to, [tag.as_ref(), &request.encode_to_vec()].concat());
            let call = client.call(request);
            let response = keyward_terminal::with_spinner("waiting for the Region", call)
                .await
                .map_err(|error| match error.code.as_deref() {
                    Some("ExpiredImportTokenException") if pending.content().is_some() => {
                        pending.unusable(&"its import token has expired")
                    }
                    _ => pending.keep(&kept, error),
                })?;
            pending.remove()?;
            let mut fields =
                fields![KeyId = response.key_id, KeyMaterialId = response.key_material_id];
            fields.extend(valid_to.map(|at| fields![ValidTo = date(Some(&at))]));
            print_fields(format, &fields);
        }
        ImportCommand::DeleteMaterial { key_id, material_id, regions } => {
            let delete = async |client: &Client, key_id| {
                let key_material_id = material_id.clone();
                waiting(
                    client.call(v1::DeleteImportedKeyMaterialRequest { key_id, key_material_id }),
                )
                .await
            };
            if let Some(regions) = regions.chosen(client, &key_id).await? {
                let delete = async |client: &Client, replica: &v1::KeyReplica| {
                    delete(client, super::replicas::id_of(replica)).await?;
                    Ok("the material is deleted, on every node".to_owned())
                };
                return regions.change(connect, client, delete).await;
            }
            let response = delete(client, key_id).await?;
            print_fields(
                format,
                &fields![KeyId = response.key_id, KeyMaterialId = response.key_material_id],
            );
        }
    }
    Ok(())
}

/// Returns a request with the material, encrypted for the Region.
pub(crate) async fn wrap(
    client: &Client,
    key_id: String,
    material: &[u8],
    days: Option<u32>,
) -> Result<v1::ImportKeyMaterialRequest, Failure> {
    let request = v1::GetParametersForImportRequest {
        key_id: key_id.clone(),
        wrapping_algorithm: WRAPPING.to_string(),
        wrapping_key_spec: KeySpec::Rsa3072.to_string(),
    };
    let parameters = waiting(client.call(request)).await?;
    let wrapped =
        keyward_crypto::wrap_for_import(WRAPPING, &parameters.public_key, material, &OsEntropy);
    // The days count from the Region's time, which can differ from this machine's.
    let now = parameters.parameters_valid_to.unwrap_or_default().seconds
        - i64::from(IMPORT_TOKEN_DAYS) * DAY_SECONDS;
    let valid_to = days.map(|days| prost_types::Timestamp {
        seconds: now + i64::from(days) * DAY_SECONDS,
        nanos: 0,
    });
    Ok(v1::ImportKeyMaterialRequest {
        key_id,
        import_token: parameters.import_token,
        encrypted_key_material: wrapped.map_err(Failure::from_error)?,
        valid_to,
        expiration_model: days.is_none().then(|| "KEY_MATERIAL_DOES_NOT_EXPIRE".to_owned()),
        ..v1::ImportKeyMaterialRequest::default()
    })
}
