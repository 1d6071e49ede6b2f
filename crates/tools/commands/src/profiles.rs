//! Named connections: `keyward profile`, and the option `--profile`.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use keyward_input::{Input, Kind};
use keyward_terminal::output::{print_done, print_list};
use keyward_terminal::{ConnectArgs, Failure, has_option, replace_file, row};
use serde::{Deserialize, Serialize};

/// The commands of `keyward profile`.
#[derive(Subcommand)]
pub enum ProfileCommand {
    /// Save the present endpoints, and the paths of the CA, the certificates and their keys
    #[command(after_help = "Example:
  eval \"$(keyward dev env --region us-east-1)\"
  keyward profile save us
  keyward --profile us key list")]
    Save {
        /// Name of the profile. An existing one is replaced
        name: String,
    },
    /// List the profiles
    List,
    /// Delete a profile. The files that it names stay
    Delete {
        /// Name of the profile
        name: String,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    endpoints: Vec<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    operator_cert: Option<PathBuf>,
    operator_key: Option<PathBuf>,
}

fn directory() -> Result<PathBuf, Failure> {
    let variable =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Ok(base
        .ok_or_else(|| Failure::usage("profiles need HOME or XDG_CONFIG_HOME"))?
        .join("keyward/profiles"))
}

fn path(name: &str) -> Result<PathBuf, Failure> {
    if !(1..=64).contains(&name.len())
        || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return Err(Failure::usage("the name of a profile has 1 to 64 letters, digits, - and _"));
    }
    Ok(directory()?.join(format!("{name}.toml")))
}

fn existing(name: &str) -> Result<PathBuf, Failure> {
    Some(path(name)?).filter(|path| path.exists()).ok_or_else(|| {
        Failure::usage(format!("there is no profile {name}")).next("see `keyward profile list`")
    })
}

fn read(path: &Path) -> Result<Profile, Failure> {
    let text = Input::file(path, Kind::CONFIGURATION)?.text()?;
    Ok(toml::from_str(&text).map_err(|error| text.toml_error(error.span(), error.message()))?)
}

/// Replaces all that the environment has said about the connection, so that two Regions never mix.
pub fn apply_profile(name: &str, connect: &mut ConnectArgs) -> Result<(), Failure> {
    let (profile, directory) = (read(&existing(name)?)?, directory()?);
    if !has_option("--endpoint") {
        connect.endpoint = profile.endpoints;
    }
    for (option, used, saved) in [
        ("--ca", &mut connect.ca, profile.ca),
        ("--cert", &mut connect.cert, profile.cert),
        ("--key", &mut connect.key, profile.key),
        ("--operator-cert", &mut connect.operator_cert, profile.operator_cert),
        ("--operator-key", &mut connect.operator_key, profile.operator_key),
    ] {
        if !has_option(option) {
            *used = saved.map(|path| directory.join(path));
        }
    }
    Ok(())
}

impl ProfileCommand {
    pub fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let directory = directory()?;
        let failed = |error: std::io::Error| Failure::from_error(error).about(directory.display());
        match self {
            Self::Save { name } => {
                // Fails unless the connection is complete.
                connect.operator()?;
                let [ca, cert, key, operator_cert, operator_key] = [
                    &connect.ca,
                    &connect.cert,
                    &connect.key,
                    &connect.operator_cert,
                    &connect.operator_key,
                ]
                .map(|path| {
                    path.as_ref().map(std::path::absolute).transpose().map_err(Failure::from_error)
                });
                let mut profile = Profile {
                    endpoints: connect.endpoint.clone(),
                    ca: ca?,
                    cert: cert?,
                    key: key?,
                    operator_cert: operator_cert?,
                    operator_key: operator_key?,
                };
                if connect.cert_overrides_operator() {
                    (profile.operator_cert, profile.operator_key) = (None, None);
                }
                let (path, text) =
                    (path(&name)?, toml::to_string(&profile).map_err(Failure::from_error)?);
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&directory)
                    .and_then(|()| replace_file(&path, text.as_bytes()))
                    .map_err(failed)?;
                print_done(
                    connect.output,
                    &format!("saved {}: use it with --profile {name}", path.display()),
                );
            }
            Self::Delete { name } => {
                fs::remove_file(existing(&name)?).map_err(failed)?;
                print_done(connect.output, "deleted");
            }
            Self::List => {
                let mut rows = std::collections::BTreeMap::new();
                for entry in directory
                    .exists()
                    .then(|| directory.read_dir())
                    .transpose()
                    .map_err(failed)?
                    .into_iter()
                    .flatten()
                {
                    let entry = entry.map_err(failed)?;
                    if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".toml") {
                        let it = read(&entry.path())?;
                        rows.insert(
                            name.to_owned(),
                            row![
                                Name = name,
                                Endpoints = it.endpoints,
                                Cert = it.cert,
                                OperatorCert = it.operator_cert
                            ],
                        );
                    }
                }
                print_list(connect.output, "Profiles", &Vec::from_iter(rows.into_values()));
            }
        }
        Ok(())
    }
}
