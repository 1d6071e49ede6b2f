//! The binary `vault-of-files`. `lib.rs` has its commands.

use std::process::ExitCode;

use clap::Parser;
use vault_of_files::{Cli, VaultError, run};

fn main() -> ExitCode {
    let cli = Cli::parse();
    #[expect(
        deprecated,
        reason = "its successor needs AWS-LC, which the Rust client does without"
    )]
    drop(rustls::crypto::ring::default_provider().install_default());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(run(cli)),
        Err(error) => Err(VaultError::Io(error)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
