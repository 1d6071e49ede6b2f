//! The commands for signatures, MACs and public keys.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, Subcommand};
use keyward_client::Client;
use keyward_input::{Input, Kind};
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_done, print_fields};
use keyward_terminal::{Failure, fields, pem};

use super::input::{if_too_long, read_base64};
use super::print_result;
use crate::waiting;

#[derive(Subcommand)]
pub enum SignatureCommand {
    /// Sign up to 4096 bytes, or the digest of a longer message. Prints the signature in base64
    #[command(after_help = "Examples:
  keyward key sign alias/releases notes.txt > notes.sig
  openssl dgst -sha256 -binary app.tar | keyward key sign alias/releases --message-type DIGEST")]
    Sign {
        #[command(flatten)]
        message: MessageArgs,
        /// Whether the input is the message itself, its digest, or ML-DSA's mu
        #[arg(long, default_value = "RAW", value_parser = ["RAW", "DIGEST", "EXTERNAL_MU", "PRE_HASH"])]
        message_type: String,
    },
    /// Verify a signature. A wrong signature ends with exit status 3
    #[command(
        after_help = "Example:\n  keyward key verify alias/releases notes.txt --signature notes.sig"
    )]
    Verify {
        #[command(flatten)]
        message: MessageArgs,
        /// Whether the input is the message itself, its digest, or ML-DSA's mu
        #[arg(long, default_value = "RAW", value_parser = ["RAW", "DIGEST", "EXTERNAL_MU", "PRE_HASH"])]
        message_type: String,
        /// File with the signature, in base64
        #[arg(long, value_name = "FILE")]
        signature: PathBuf,
    },
    /// Compute the HMAC of up to 4096 bytes. Prints it in base64
    #[command(after_help = "Example:\n  keyward key mac alias/tokens token.json > token.mac")]
    Mac {
        #[command(flatten)]
        message: MessageArgs,
    },
    /// Verify an HMAC. A wrong HMAC ends with exit status 3
    #[command(
        after_help = "Example:\n  keyward key verify-mac alias/tokens token.json --mac token.mac"
    )]
    VerifyMac {
        #[command(flatten)]
        message: MessageArgs,
        /// File with the HMAC, in base64
        #[arg(long, value_name = "FILE")]
        mac: PathBuf,
    },
    /// Print the public key of an asymmetric key, as PEM
    #[command(after_help = "Example:\n  keyward key public-key alias/releases > releases.pem")]
    PublicKey {
        /// Id, ARN or alias of the key
        key_id: String,
    },
}

#[derive(Args)]
pub struct MessageArgs {
    /// Id, ARN or alias of the key
    key_id: String,
    /// File with the message [default: standard input]
    input: Option<PathBuf>,
    /// Required if the key has several algorithms. `keyward key show` lists them
    #[arg(long)]
    algorithm: Option<String>,
    /// Only check the parameters and the permission
    #[arg(long)]
    dry_run: bool,
}

impl MessageArgs {
    fn read(&self) -> Result<Vec<u8>, Failure> {
        let next = if_too_long("pass its digest instead, as `keyward key sign --help` shows");
        Ok(Input::file_or_stdin(self.input.as_ref(), Kind::MESSAGE).map_err(next)?.bytes().to_vec())
    }

    /// Returns the chosen algorithm, or else the only one in a list of the key's metadata.
    async fn algorithm(
        &self,
        client: &Client,
        list: fn(&v1::KeyMetadata) -> &[String],
    ) -> Result<String, Failure> {
        if let Some(algorithm) = &self.algorithm {
            return Ok(algorithm.clone());
        }
        let request = v1::DescribeKeyRequest { key_id: self.key_id.clone(), ..Default::default() };
        let described = async { Ok::<_, Failure>(waiting(client.call(request)).await?) }.await;
        let described = described.map_err(|failure| match failure.code() {
            Some("AccessDeniedException") => {
                failure.next("pass --algorithm: without it, the command needs kms:DescribeKey")
            }
            _ => failure,
        });
        let key = described?.key_metadata.unwrap_or_default();
        match list(&key) {
            [only] => Ok(only.clone()),
            [] => Err(Failure::usage(format!("{} is a key for {}", self.key_id, key.key_usage))
                .next("`keyward key create --help` shows how to create keys for other usages")),
            several => Err(Failure::usage(format!("{} has several algorithms", self.key_id))
                .next(format!("pass --algorithm with one of {}", several.join(", ")))),
        }
    }
}

pub async fn run(
    client: &Client,
    format: Format,
    command: SignatureCommand,
) -> Result<(), Failure> {
    match command {
        SignatureCommand::Sign { message, message_type } => {
            let request = v1::SignRequest {
                message: message.read()?,
                message_type: Some(message_type),
                signing_algorithm: message.algorithm(client, |key| &key.signing_algorithms).await?,
                key_id: message.key_id,
                dry_run: message.dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            print_result(
                format,
                &fields![
                    Signature = BASE64.encode(response.signature),
                    SigningAlgorithm = response.signing_algorithm,
                    KeyId = response.key_id
                ],
            );
        }
        SignatureCommand::Verify { message, message_type, signature } => {
            let request = v1::VerifyRequest {
                signature: read_base64(Some(&signature))?,
                message: message.read()?,
                message_type: Some(message_type),
                signing_algorithm: message.algorithm(client, |key| &key.signing_algorithms).await?,
                key_id: message.key_id,
                dry_run: message.dry_run,
                ..Default::default()
            };
            waiting(client.call(request)).await?;
            print_done(format, "the signature is valid");
        }
        SignatureCommand::Mac { message } => {
            let request = v1::GenerateMacRequest {
                message: message.read()?,
                mac_algorithm: message.algorithm(client, |key| &key.mac_algorithms).await?,
                key_id: message.key_id,
                dry_run: message.dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            print_result(
                format,
                &fields![
                    Mac = BASE64.encode(response.mac),
                    MacAlgorithm = response.mac_algorithm,
                    KeyId = response.key_id
                ],
            );
        }
        SignatureCommand::VerifyMac { message, mac } => {
            let request = v1::VerifyMacRequest {
                mac: read_base64(Some(&mac))?,
                message: message.read()?,
                mac_algorithm: message.algorithm(client, |key| &key.mac_algorithms).await?,
                key_id: message.key_id,
                dry_run: message.dry_run,
                ..Default::default()
            };
            waiting(client.call(request)).await?;
            print_done(format, "the HMAC is valid");
        }
        SignatureCommand::PublicKey { key_id } => {
            let response =
                waiting(client.call(v1::GetPublicKeyRequest { key_id, ..Default::default() }))
                    .await?;
            match format {
                Format::Table => pem::encode("PUBLIC KEY", &response.public_key)
                    .lines()
                    .for_each(|line| outln!("{line}")),
                Format::Json => print_fields(
                    format,
                    &fields![
                        PublicKey = BASE64.encode(response.public_key),
                        KeySpec = response.key_spec,
                        KeyUsage = response.key_usage,
                        KeyId = response.key_id
                    ],
                ),
            }
        }
    }
    Ok(())
}
