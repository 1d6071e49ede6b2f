//! What the nodes of `dev up` may load and call. It is written into their files, where it stays.

use std::path::{Path, PathBuf};

use clap::Args;
use keyward_input::{Input, Kind};
use keyward_node::{AllowedAddress, PROXY_TIMEOUT_MS_MAX};
use keyward_terminal::{Failure, pem};
use toml::{Table, Value};

use crate::region::io_failure;

/// The options of `dev up` for issuers, custom key stores and KMIP.
#[derive(Args, Clone, Debug)]
pub struct AllowArgs {
    /// Let the nodes fetch the keys of OpenID Connect issuers from these addresses or networks,
    /// such as 127.0.0.1 or `public` [default: none, or as in an existing directory]
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    allow_issuers: Vec<AllowedAddress>,
    /// Let the nodes load these PKCS#11 modules for custom key stores [default: none, or as in an
    /// existing directory]
    #[arg(long, value_delimiter = ',', value_name = "FILE")]
    allow_hsm_modules: Vec<PathBuf>,
    /// Let the nodes call XKS proxies at these addresses or networks [default: none, or as in an
    /// existing directory]
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    allow_xks_proxies: Vec<AllowedAddress>,
    /// Authorities of the certificates of XKS proxies [default: those of the host, or as in an
    /// existing directory]
    #[arg(long, value_name = "FILE")]
    xks_ca_file: Option<PathBuf>,
    /// How long a call waits for an XKS proxy [default: 250, or as in an existing directory]
    #[arg(
        long,
        value_name = "MILLISECONDS",
        value_parser = clap::value_parser!(u32).range(1..=PROXY_TIMEOUT_MS_MAX as i64)
    )]
    xks_timeout_ms: Option<u32>,
    /// Serve KMIP, on each node's port + 10 [default: off, or as in an existing directory]
    #[arg(long)]
    pub(crate) kmip: bool,
}

/// The section, the key and the value of each setting that the options give.
pub(crate) struct Allowed(Vec<(&'static str, &'static str, Value)>);

fn absolute(path: &Path) -> Result<String, Failure> {
    let absolute = std::path::absolute(path).map_err(io_failure("find", path))?;
    Ok(absolute.to_string_lossy().into_owned())
}

fn list(entries: Vec<impl Into<String>>) -> Option<Value> {
    let entries: Vec<String> = entries.into_iter().map(Into::into).collect();
    (!entries.is_empty()).then(|| entries.into())
}

impl AllowArgs {
    /// Checks the options, before anything is created.
    pub(crate) fn settings(self) -> Result<Allowed, Failure> {
        let modules = self.allow_hsm_modules.iter().map(|module| absolute(module));
        let ca_file = self.xks_ca_file.map(|path| pem::authorities(&path).and(absolute(&path)));
        let all = [
            ("web_identity", "allowed_addresses", list(self.allow_issuers)),
            ("key_stores", "allowed_modules", list(modules.collect::<Result<Vec<_>, _>>()?)),
            ("key_stores", "allowed_addresses", list(self.allow_xks_proxies)),
            ("key_stores", "ca_file", ca_file.transpose()?.map(Value::from)),
            ("key_stores", "proxy_timeout_ms", self.xks_timeout_ms.map(Value::from)),
        ];
        let given =
            all.into_iter().filter_map(|(section, key, value)| Some((section, key, value?)));
        Ok(Allowed(given.collect()))
    }
}

impl Allowed {
    /// Returns the setting with which a node serves KMIP on a port.
    pub(crate) fn kmip(port: u16) -> Self {
        Self(vec![("kmip", "listen", format!("127.0.0.1:{port}").into())])
    }

    /// Changes these settings in a node's file, and keeps all others.
    pub(crate) fn write_into(&self, path: &Path) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        let text = Input::file(path, Kind::CONFIGURATION)?.text()?;
        let old: Table = toml::from_str(&text)
            .map_err(|error| text.toml_error(error.span(), error.message()))?;
        let mut new = old.clone();
        for (name, key, value) in &self.0 {
            let mut section = new.get(*name).and_then(Value::as_table).cloned().unwrap_or_default();
            section.insert((*key).to_owned(), value.clone());
            new.insert((*name).to_owned(), section.into());
        }
        if new == old {
            return Ok(());
        }
        keyward_terminal::replace_file(path, new.to_string().as_bytes())
            .map_err(io_failure("write", path))
    }
}
