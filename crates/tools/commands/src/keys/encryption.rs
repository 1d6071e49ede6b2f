//! The commands that encrypt, decrypt, and generate data keys.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Subcommand;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{self, Format, outln, print_fields};
use keyward_terminal::{Failure, Fields, fields};

use super::input::{read_base64, read_plaintext};
use super::{context_map, parse_pair, print_result};
use crate::waiting;

#[derive(Subcommand)]
pub enum EncryptionCommand {
    /// Encrypt up to 4096 bytes. Prints the ciphertext in base64
    #[command(after_help = "Example:\n  echo -n secret | keyward key encrypt alias/app --context \
                            tenant=a > secret.b64")]
    Encrypt {
        /// Id, ARN or alias of the key
        key_id: String,
        /// File to encrypt [default: standard input]
        input: Option<PathBuf>,
        /// Encryption context. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Required for an RSA key: RSAES_OAEP_SHA_256 or RSAES_OAEP_SHA_1
        #[arg(long)]
        algorithm: Option<String>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
    /// Decrypt the base64 output of `key encrypt`
    Decrypt {
        /// File with the ciphertext [default: standard input]
        input: Option<PathBuf>,
        /// Only decrypt ciphertexts of this key
        #[arg(long)]
        key_id: Option<String>,
        /// Encryption context that was used to encrypt. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Required for an RSA key, with --key-id: RSAES_OAEP_SHA_256 or RSAES_OAEP_SHA_1
        #[arg(long)]
        algorithm: Option<String>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
        /// Make the dry run without a ciphertext
        #[arg(long, requires_all = ["dry_run", "key_id"])]
        ignore_ciphertext: bool,
    },
    /// Encrypt a ciphertext under another key. The plaintext never leaves the service. Input and
    /// output are base64
    ReEncrypt {
        /// Key to encrypt with: id, ARN or alias
        destination_key_id: String,
        /// File with the ciphertext [default: standard input]
        input: Option<PathBuf>,
        /// Encryption context of the old ciphertext. Can be given several times
        #[arg(long = "source-context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        source_context: Vec<(String, String)>,
        /// Encryption context of the new ciphertext. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Key of the old ciphertext. Required if that is an RSA key
        #[arg(long)]
        source_key_id: Option<String>,
        /// Required if the old key is an RSA key: RSAES_OAEP_SHA_256 or RSAES_OAEP_SHA_1
        #[arg(long)]
        source_algorithm: Option<String>,
        /// Required if the new key is an RSA key: RSAES_OAEP_SHA_256 or RSAES_OAEP_SHA_1
        #[arg(long)]
        algorithm: Option<String>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
        /// Make the dry run without a ciphertext
        #[arg(long, requires_all = ["dry_run", "source_key_id"])]
        ignore_ciphertext: bool,
    },
    /// Generate a data key of 256 bits
    DataKey {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Only print the encrypted data key
        #[arg(long)]
        without_plaintext: bool,
        /// Encryption context. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
    /// Generate a key pair, and encrypt its private key with a symmetric key. Prints DER in base64
    #[command(after_help = "Example:\n  keyward key data-key-pair alias/app --spec ECC_NIST_P256")]
    DataKeyPair {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Spec of the pair: any RSA, ECC or ML_KEM key spec
        #[arg(long)]
        spec: String,
        /// Print the private key only in encrypted form
        #[arg(long)]
        without_plaintext: bool,
        /// Encryption context. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
    /// Generate random bytes. Prints them in base64
    Random {
        /// Number of bytes (1 to 1024)
        #[arg(default_value_t = 32)]
        bytes: i32,
        /// Take the bytes from the HSM of this custom key store: its id or name
        #[arg(long, value_name = "STORE")]
        key_store: Option<String>,
    },
}

/// Returns the members `CiphertextBlob` and `DryRunModifiers` of a request.
fn ciphertext(input: Option<&PathBuf>, ignore: bool) -> Result<(Vec<u8>, Vec<String>), Failure> {
    match ignore {
        true => Ok((Vec::new(), vec!["IGNORE_CIPHERTEXT".to_owned()])),
        false => Ok((read_base64(input)?, Vec::new())),
    }
}

pub async fn run(
    client: &Client,
    format: Format,
    command: EncryptionCommand,
) -> Result<(), Failure> {
    match command {
        EncryptionCommand::Encrypt { key_id, input, context, algorithm, dry_run } => {
            let request = v1::EncryptRequest {
                key_id,
                plaintext: read_plaintext(input.as_ref())?,
                encryption_context: context_map(context)?,
                encryption_algorithm: algorithm,
                dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            let blob = BASE64.encode(&response.ciphertext_blob);
            print_result(format, &fields![CiphertextBlob = blob, KeyId = response.key_id]);
        }
        EncryptionCommand::Decrypt {
            input,
            key_id,
            context,
            algorithm,
            dry_run,
            ignore_ciphertext,
        } => {
            let (ciphertext_blob, dry_run_modifiers) =
                ciphertext(input.as_ref(), ignore_ciphertext)?;
            let request = v1::DecryptRequest {
                ciphertext_blob,
                encryption_context: context_map(context)?,
                key_id,
                encryption_algorithm: algorithm,
                dry_run,
                dry_run_modifiers,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            match format {
                // On a terminal, control characters are escaped, because the plaintext may come
                // from somebody else.
                Format::Table if output::is_terminal() => {
                    outln!("{}", String::from_utf8_lossy(&response.plaintext));
                }
                Format::Table => {
                    output::write(&response.plaintext).map_err(|e| output::write_error(&e))?;
                }
                Format::Json => print_fields(
                    format,
                    &fields![
                        Plaintext = BASE64.encode(&response.plaintext),
                        KeyId = response.key_id,
                        KeyMaterialId = response.key_material_id
                    ],
                ),
            }
        }
        EncryptionCommand::ReEncrypt {
            destination_key_id,
            input,
            source_context,
            context,
            source_key_id,
            source_algorithm,
            algorithm,
            dry_run,
            ignore_ciphertext,
        } => {
            let (ciphertext_blob, dry_run_modifiers) =
                ciphertext(input.as_ref(), ignore_ciphertext)?;
            let request = v1::ReEncryptRequest {
                ciphertext_blob,
                source_encryption_context: context_map(source_context)?,
                destination_key_id,
                destination_encryption_context: context_map(context)?,
                source_key_id,
                source_encryption_algorithm: source_algorithm,
                destination_encryption_algorithm: algorithm,
                dry_run,
                dry_run_modifiers,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            let blob = BASE64.encode(&response.ciphertext_blob);
            print_result(
                format,
                &fields![
                    CiphertextBlob = blob,
                    SourceKeyId = response.source_key_id,
                    KeyId = response.key_id
                ],
            );
        }
        EncryptionCommand::DataKey { key_id, without_plaintext, context, dry_run } => {
            let encryption_context = context_map(context)?;
            let key_spec = Some("AES_256".to_owned());
            let mut fields = Fields::default();
            if without_plaintext {
                let request = v1::GenerateDataKeyWithoutPlaintextRequest {
                    key_id,
                    encryption_context,
                    key_spec,
                    dry_run,
                    ..v1::GenerateDataKeyWithoutPlaintextRequest::default()
                };
                let response = waiting(client.call(request)).await?;
                fields.add(fields![
                    CiphertextBlob = BASE64.encode(&response.ciphertext_blob),
                    KeyId = response.key_id
                ]);
            } else {
                let request = v1::GenerateDataKeyRequest {
                    key_id,
                    encryption_context,
                    key_spec,
                    dry_run,
                    ..v1::GenerateDataKeyRequest::default()
                };
                let response = waiting(client.call(request)).await?;
                fields.add(fields![
                    Plaintext = BASE64.encode(&response.plaintext),
                    CiphertextBlob = BASE64.encode(&response.ciphertext_blob),
                    KeyId = response.key_id
                ]);
            }
            print_fields(format, &fields);
        }
        EncryptionCommand::Random { bytes, key_store } => {
            let custom_key_store_id = match key_store {
                Some(store) => Some(super::stores::id_of(client, &store).await?),
                None => None,
            };
            let request =
                v1::GenerateRandomRequest { number_of_bytes: Some(bytes), custom_key_store_id };
            let response = waiting(client.call(request)).await?;
            let text = BASE64.encode(&response.plaintext);
            print_result(format, &fields![Plaintext = text]);
        }
        EncryptionCommand::DataKeyPair { key_id, spec, without_plaintext, context, dry_run } => {
            let (encryption_context, key_pair_spec) = (context_map(context)?, spec);
            let mut fields = Fields::default();
            let (blob, public_key, key_id) = if without_plaintext {
                let request = v1::GenerateDataKeyPairWithoutPlaintextRequest {
                    key_id,
                    encryption_context,
                    key_pair_spec,
                    dry_run,
                    ..Default::default()
                };
                let pair = waiting(client.call(request)).await?;
                (pair.private_key_ciphertext_blob, pair.public_key, pair.key_id)
            } else {
                let request = v1::GenerateDataKeyPairRequest {
                    key_id,
                    encryption_context,
                    key_pair_spec,
                    dry_run,
                    ..Default::default()
                };
                let pair = waiting(client.call(request)).await?;
                fields
                    .add(fields![PrivateKeyPlaintext = BASE64.encode(pair.private_key_plaintext)]);
                (pair.private_key_ciphertext_blob, pair.public_key, pair.key_id)
            };
            fields.add(fields![
                PrivateKeyCiphertextBlob = BASE64.encode(blob),
                PublicKey = BASE64.encode(public_key),
                KeyId = key_id
            ]);
            print_fields(format, &fields);
        }
    }
    Ok(())
}
