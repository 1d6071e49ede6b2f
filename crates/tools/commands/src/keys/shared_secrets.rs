//! The commands for key agreement and key encapsulation.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Subcommand;
use keyward_client::Client;
use keyward_input::{Input, Kind};
use keyward_model::Algorithm;
use keyward_proto::v1;
use keyward_terminal::output::{Format, print_fields};
use keyward_terminal::{Failure, fields};

use super::input::read_base64;
use super::print_result;
use crate::waiting;

#[derive(Subcommand)]
pub enum SharedSecretCommand {
    /// Derive a secret that you share with another party (ECDH). Prints it in base64
    #[command(
        after_help = "Example:\n  keyward key derive-shared-secret alias/exchange theirs.pem"
    )]
    DeriveSharedSecret {
        /// Id, ARN or alias of the key
        key_id: String,
        /// File with the other party's public key, as PEM or DER [default: standard input]
        public_key: Option<PathBuf>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
    /// Generate a shared secret and its ciphertext (ML-KEM). Prints both in base64
    #[command(after_help = "Example:\n  keyward key encapsulate alias/exchange --output json")]
    Encapsulate {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
    /// Recover a shared secret from its ciphertext (ML-KEM). Input and output are base64
    #[command(after_help = "Example:\n  keyward key decapsulate alias/exchange ciphertext.b64")]
    Decapsulate {
        /// Id, ARN or alias of the key
        key_id: String,
        /// File with the ciphertext [default: standard input]
        input: Option<PathBuf>,
        /// Only check the parameters and the permission
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(
    client: &Client,
    format: Format,
    command: SharedSecretCommand,
) -> Result<(), Failure> {
    let print_secret = |secret: Vec<u8>, key_id: String| {
        print_result(format, &fields![SharedSecret = BASE64.encode(secret), KeyId = key_id]);
    };
    let encapsulation_algorithm = Algorithm::MlKem.to_string();
    match command {
        SharedSecretCommand::DeriveSharedSecret { key_id, public_key, dry_run } => {
            let request = v1::DeriveSharedSecretRequest {
                key_id,
                key_agreement_algorithm: Algorithm::Ecdh.to_string(),
                public_key: Input::file_or_stdin(public_key, Kind::PEM)?.public_key()?,
                dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            print_secret(response.shared_secret, response.key_id);
        }
        SharedSecretCommand::Encapsulate { key_id, dry_run } => {
            let request = v1::EncapsulateRequest {
                key_id,
                encapsulation_algorithm,
                dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            let ciphertext = BASE64.encode(response.shared_secret_ciphertext_blob);
            print_fields(
                format,
                &fields![
                    SharedSecret = BASE64.encode(response.shared_secret),
                    SharedSecretCiphertextBlob = ciphertext,
                    KeyId = response.key_id
                ],
            );
        }
        SharedSecretCommand::Decapsulate { key_id, input, dry_run } => {
            let request = v1::DecapsulateRequest {
                key_id,
                shared_secret_ciphertext_blob: read_base64(input.as_ref())?,
                encapsulation_algorithm,
                dry_run,
                ..Default::default()
            };
            let response = waiting(client.call(request)).await?;
            print_secret(response.shared_secret, response.key_id);
        }
    }
    Ok(())
}
