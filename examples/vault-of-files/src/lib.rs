//! `vault-of-files`: an example application that stores files encrypted in a directory. Each file
//! is a message in the format of the AWS Encryption SDK, with a cached data key.
//!
//! The application reads the endpoints and credentials of its Region from the same environment
//! variables as `keyward` (`eval "$(keyward dev env)"`), and the id of its key from
//! `KEYWARD_KEY_ID`. It is a library too, because `keyward` contains it for a drill.

mod exercise;
mod vault;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use keyward_client::{Client, ClientConfig};
use vault::Vault;
pub use vault::VaultError;

/// The timeout of a call, retries on other nodes included.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The command line.
#[derive(Parser)]
#[command(name = "vault-of-files", about = "Stores files encrypted in a directory")]
pub struct Cli {
    /// The id, ARN or alias of the key
    #[arg(long, global = true, env = "KEYWARD_KEY_ID", default_value = "alias/vault")]
    key_id: String,
    /// The directory of the encrypted files
    #[arg(long, global = true, default_value = "vault", value_name = "DIR")]
    vault: PathBuf,
    /// How long a data key is cached, in seconds
    #[arg(long, global = true, default_value_t = 60, value_name = "SECONDS")]
    data_key_age: u64,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Encrypt files into the vault
    Put {
        /// The files
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Decrypt a file from the vault
    Get {
        /// The name of the file in the vault
        name: String,
        /// The path of the decrypted file
        to: PathBuf,
    },
    /// Encrypt and decrypt files repeatedly, as a load for `keyward drill`. Prints a line of JSON
    /// for each file
    Exercise {
        /// Files per second
        #[arg(long, default_value_t = 10.0)]
        rate: f64,
        /// The duration, in seconds. Unlimited by default
        #[arg(long)]
        seconds: Option<u64>,
        /// The size of each file, in bytes
        #[arg(long, default_value_t = 100_000)]
        bytes: usize,
    },
}

/// Runs a command.
pub async fn run(cli: Cli) -> Result<(), VaultError> {
    let data_key_age = Duration::from_secs(cli.data_key_age);
    let vault = Vault::open(cli.vault, cli.key_id, client()?, data_key_age)?;
    match cli.command {
        Command::Put { files } => {
            for file in files {
                let name = file.file_name().map(|name| name.to_string_lossy().into_owned());
                let name = name.ok_or_else(|| VaultError::Name(file.display().to_string()))?;
                let bytes = std::fs::read(&file)?;
                vault.put(&name, bytes).await?;
                println!("encrypted {name}");
            }
        }
        Command::Get { name, to } => {
            let bytes = vault.get(&name).await?;
            std::fs::write(to, bytes)?;
        }
        Command::Exercise { rate, seconds, bytes } => {
            exercise::run(&vault, rate, seconds.map(Duration::from_secs), bytes).await?;
        }
    }
    Ok(())
}

/// Returns a client for the Region in the environment variables.
fn client() -> Result<Client, VaultError> {
    let variable = |name: &'static str| std::env::var(name).map_err(|_| VaultError::Missing(name));
    let read = |name| -> Result<Vec<u8>, VaultError> { Ok(std::fs::read(variable(name)?)?) };
    let config = ClientConfig {
        endpoints: variable("KEYWARD_ENDPOINTS")?.split(',').map(str::to_owned).collect(),
        authority: read("KEYWARD_CA")?,
        certificate: read("KEYWARD_CERT")?,
        private_key: read("KEYWARD_KEY")?.into(),
        timeout: CALL_TIMEOUT,
    };
    Client::new(&config).map_err(|error| VaultError::Config(error.to_string()))
}
