//! The options that connect a command to a Region.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyward_client::{Client, ClientConfig, ConfigError};

use crate::output::Format;
use crate::session::{SessionArgs, has_option};
use crate::{Failure, pem};

/// The options that connect a command to a Region.
#[derive(Args, Clone, Debug)]
pub struct ConnectArgs {
    /// Addresses of the Region's nodes, separated by commas
    #[arg(
        long,
        global = true,
        env = "KEYWARD_ENDPOINTS",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    pub endpoint: Vec<String>,
    /// Certificate authority of the Region (PEM)
    #[arg(
        long,
        global = true,
        env = "KEYWARD_CA",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub ca: Option<PathBuf>,
    /// Your certificate (PEM)
    #[arg(
        long,
        global = true,
        env = "KEYWARD_CERT",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub cert: Option<PathBuf>,
    /// Your private key (PEM)
    #[arg(
        long,
        global = true,
        env = "KEYWARD_KEY",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub key: Option<PathBuf>,
    /// Operator certificate (PEM), for commands that only operators may run [default: --cert]
    #[arg(
        long,
        global = true,
        env = "KEYWARD_OPERATOR_CERT",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub operator_cert: Option<PathBuf>,
    /// Private key of the operator certificate (PEM) [default: --key]
    #[arg(
        long,
        global = true,
        env = "KEYWARD_OPERATOR_KEY",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub operator_key: Option<PathBuf>,
    /// Timeout of a call in seconds, 1 to 60
    #[arg(long, global = true, env = "KEYWARD_TIMEOUT", default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=60), help_heading = "Connection")]
    pub timeout: u64,
    /// Output format
    #[arg(long, global = true, env = "KEYWARD_OUTPUT", value_enum, default_value_t = Format::Table)]
    pub output: Format,
    #[command(flatten)]
    #[allow(missing_docs, reason = "it would replace the help text of the program")]
    pub session: SessionArgs,
}

/// Returns a client. Errors about the credentials name their `files`. With the CA file, it remembers the members.
fn client(
    config: &ClientConfig,
    files: [&Option<PathBuf>; 2],
    ca: Option<&Path>,
) -> Result<Client, Failure> {
    // An explicit --endpoint means exactly that node, so remembered members are not used.
    let client = match ca.filter(|_| !has_option("--endpoint")) {
        Some(ca) => crate::members::client(config, ca),
        None => Client::new(config),
    };
    client.map_err(|error| match (&error, files) {
        (ConfigError::Expired(_), [Some(cert), _]) => Failure::from(error).about(cert.display()),
        (ConfigError::KeyMismatch | ConfigError::Tls(_), [Some(cert), Some(key)]) => {
            Failure::from(error).about(format_args!("{} and {}", cert.display(), key.display()))
        }
        _ => error.into(),
    })
}

fn is_kms_key(text: &str) -> bool {
    let is_id = text.to_lowercase().parse::<keyward_model::KeyId>().is_ok();
    is_id || text.starts_with("arn:") || text.starts_with("alias/")
}

impl ConnectArgs {
    /// Returns a client that calls as the principal of `--cert`, or with a session.
    pub fn client(&self) -> Result<Client, Failure> {
        if self.has_session() {
            return self.session_client();
        }
        client(&self.config()?, [&self.cert, &self.key], None)
    }

    /// Returns the configuration of a client that calls as the principal of `--cert`.
    pub fn config(&self) -> Result<ClientConfig, Failure> {
        self.read(self.cert.as_deref(), self.key.as_deref(), ("--cert", "--key"))
    }

    /// Returns the configuration of a client that calls as an operator.
    pub fn operator_config(&self) -> Result<ClientConfig, Failure> {
        let names = ("--operator-cert", "--operator-key");
        self.read(self.operator_cert.as_deref(), self.operator_key.as_deref(), names)
    }

    /// Fails for `--key KEY-ID`. A command that does not read that file would seem to filter by the key.
    pub fn check_key_option(&self) -> Result<(), Failure> {
        match self.key.as_ref().filter(|path| has_option("--key") && !path.exists()) {
            Some(path) if is_kms_key(&path.to_string_lossy()) => {
                Err(Failure::usage("--key is the file with your private key, and not a KMS key")
                    .next("pass --key-id, or see the command's --help"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the command line has `--cert`, and not `--operator-cert`.
    #[must_use]
    pub fn cert_overrides_operator(&self) -> bool {
        has_option("--cert") && !has_option("--operator-cert")
    }

    /// Like [`Self::operator`], for actions: a session can call them too.
    pub fn operator_or_caller(&self) -> Result<Client, Failure> {
        if self.has_session() { self.session_client() } else { self.operator() }
    }

    /// Returns a client that calls as an operator. `--cert` wins over an operator in the environment.
    pub fn operator(&self) -> Result<Client, Failure> {
        self.refuse_session()?;
        match (&self.operator_cert, &self.operator_key) {
            (Some(_), Some(_)) if !self.cert_overrides_operator() => client(
                &self.operator_config()?,
                [&self.operator_cert, &self.operator_key],
                self.ca.as_deref(),
            ),
            _ => client(&self.config()?, [&self.cert, &self.key], self.ca.as_deref()),
        }
    }

    /// Suggests a development Region only to somebody who has named no other Region.
    fn advice_if_missing(&self) -> &'static str {
        if self.endpoint.is_empty() && self.ca.is_none() {
            "set KEYWARD_ENDPOINTS, KEYWARD_CA, and the variables of your certificate and its key \
             (`keyward --help`). For a development Region: eval \"$(keyward dev env)\""
        } else {
            "operators set KEYWARD_OPERATOR_CERT and KEYWARD_OPERATOR_KEY. Others set KEYWARD_CERT \
             and KEYWARD_KEY, to the files of `keyward principal create`. All need \
             KEYWARD_ENDPOINTS and KEYWARD_CA"
        }
    }

    fn read(
        &self,
        cert: Option<&Path>,
        key: Option<&Path>,
        names: (&str, &str),
    ) -> Result<ClientConfig, Failure> {
        self.refuse_session()?;
        let missing = |what: &str| {
            Failure::usage(format!("{what} is missing")).next(self.advice_if_missing())
        };
        if self.endpoint.is_empty() {
            return Err(missing("--endpoint (KEYWARD_ENDPOINTS)"));
        }
        Ok(ClientConfig {
            endpoints: self.endpoint.clone(),
            authority: pem::read_authorities(
                self.ca.as_deref().ok_or_else(|| missing("--ca (KEYWARD_CA)"))?,
            )?,
            certificate: pem::read_chain(cert.ok_or_else(|| missing(names.0))?)?,
            private_key: pem::read_private_key(key.ok_or_else(|| missing(names.1))?)?,
            timeout: Duration::from_secs(self.timeout),
        })
    }
}
