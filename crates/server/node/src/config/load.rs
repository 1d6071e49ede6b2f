//! Puts a configuration together: the file, overridden by variables, overridden by flags.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use keyward_input::{Input, InputError, Kind};
use keyward_terminal::DEFAULT_CONFIG_FILE;
pub use keyward_terminal::{ConfigFile, Overrides};
use serde::Deserialize;
use toml::de::DeTable;

use super::variables::{self, Invalid, Variable};
use super::{Config, LogFormat};

type Environment = Vec<(OsString, OsString)>;

/// What a configuration was loaded from.
#[derive(Clone, Debug, Default)]
pub struct ConfigSource {
    path: PathBuf,
    overrides: Overrides,
    uses_environment: bool,
}

/// An unreadable or invalid file, or an invalid variable.
#[derive(Debug)]
pub struct ConfigError {
    origin: String,
    why: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.why)
    }
}

impl std::error::Error for ConfigError {}

impl From<Invalid> for ConfigError {
    fn from(Invalid { name, why }: Invalid) -> Self {
        Self { origin: name, why }
    }
}

/// Returns whether the variables can stand for a missing file. Each node needs `node.region`.
fn replaces_file(path: &Path, variables: &[Variable]) -> bool {
    path == Path::new(DEFAULT_CONFIG_FILE)
        && variables.iter().any(|one| one.setting() == "node.region")
}

/// Adds the variable to serde's error about a missing setting.
fn advice(document: &DeTable<'_>, why: &str) -> Option<String> {
    let key = why.strip_circumfix("missing field `", '`')?;
    let section = document.iter().find_map(|(name, settings)| {
        let name = &**name.get_ref();
        (variables::objection(Some(name), settings.get_ref().as_table()?)? == why).then_some(name)
    });
    Some(match section.filter(|_| variables::sections().all(|name| name != key)) {
        Some(section) => {
            format!("{section}.{key} is missing: set {}", variables::name_of(Some(section), key))
        }
        None => {
            format!("[{key}] is missing: set its {} variables", variables::name_of(Some(key), "*"))
        }
    })
}

fn settings_of(overrides: &Overrides) -> impl Iterator<Item = Variable> {
    let Overrides { listen, advertise, data, observe, log, log_format } = overrides.clone();
    let format = log_format.map(|it| if it == LogFormat::Json { "json" } else { "text" });
    let flags = [
        ("listen", "node", "listen", listen.map(|address| address.to_string())),
        ("advertise", "node", "advertise", advertise),
        ("data", "node", "data", data.map(|path| path.display().to_string())),
        ("observe", "observe", "listen", observe.map(|address| address.to_string())),
        ("log", "observe", "log", log),
        ("log_format", "observe", "log_format", format.map(str::to_owned)),
    ];
    flags.into_iter().filter_map(|(flag, section, key, value)| {
        let variable = variables::name_of(None, flag);
        let name = format!("--{} or {variable}", flag.replace('_', "-"));
        Some(Variable { name, section: Some(section), key: key.to_owned(), value: value? })
    })
}

impl Config {
    /// Reads a file, and applies the variables and then the overrides. Relative paths are relative
    /// to the file's directory, or without a file to the working directory.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, ConfigError> {
        let mut config = Self::load_with(path, None, overrides, std::env::vars_os().collect())?;
        config.source.uses_environment = true;
        Ok(config)
    }

    /// Like [`Self::load`], but ignores the environment, which is not meant for this node.
    pub fn load_file(path: &Path, overrides: &Overrides) -> Result<Self, ConfigError> {
        Self::load_with(path, None, overrides, Environment::new())
    }

    /// Returns what [`Self::load`] will, once the file has this text.
    pub fn load_unwritten(path: &Path, text: &str) -> Result<Self, ConfigError> {
        Self::load_with(path, Some(text), &Overrides::default(), std::env::vars_os().collect())
    }

    /// Returns what a file at `path` with these settings would give. The error names no position.
    pub fn from_table(path: &Path, table: toml::Table) -> Result<Self, String> {
        let mut config: Self = table.try_into().map_err(|error| error.message().to_owned())?;
        config.resolve_paths(path.parent().unwrap_or(Path::new(".")));
        config.source.path = path.to_owned();
        config.validate().map(|()| config)
    }

    /// Returns all effective settings, with the paths below the file's directory relative to that.
    pub fn to_table(&self) -> Result<toml::Table, String> {
        let mut config = self.clone();
        if let Some(directory) = self.source.path.parent().filter(|it| it.parent().is_some()) {
            config.change_paths(&|path| {
                if let Ok(below) = path.strip_prefix(directory) {
                    *path = below.to_owned();
                }
            });
        }
        toml::Table::try_from(config).map_err(|error| error.to_string())
    }

    /// Loads the configuration again, from the same sources.
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let ConfigSource { path, overrides, uses_environment } = &self.source;
        if *uses_environment {
            Self::load(path, overrides)
        } else {
            Self::load_file(path, overrides)
        }
    }

    /// Returns whether the file exists, or variables stand for it.
    #[must_use]
    pub fn exists(path: &Path) -> bool {
        // `load` reports invalid variables.
        path.exists()
            || variables::select(std::env::vars_os()).is_ok_and(|all| replaces_file(path, &all))
    }

    fn load_with(
        path: &Path,
        unwritten: Option<&str>,
        overrides: &Overrides,
        environment: Environment,
    ) -> Result<Self, ConfigError> {
        let in_file = |why: String| ConfigError { origin: path.display().to_string(), why };
        let data =
            environment.iter().find(|(name, data)| name == "KEYWARD_DATA" && !data.is_empty());
        let data = overrides.data.clone().or_else(|| Some(data?.1.clone().into()));
        let mut variables = variables::select(environment)?;
        variables.extend(settings_of(overrides));
        // The stored path must stay valid if the working directory changes.
        let absolute = std::path::absolute(path).map_err(|e| in_file(e.to_string()))?;
        let file = match unwritten {
            Some(text) => Input::memory("", text.as_bytes(), Kind::CONFIGURATION),
            None => Input::file(&absolute, Kind::CONFIGURATION),
        };
        let (file, directory) = match file {
            Err(error) if error.is_missing() && replaces_file(path, &variables) => {
                (Input::memory("", b"", Kind::CONFIGURATION), std::env::current_dir().ok())
            }
            Err(error) if error.is_missing() && path == Path::new(DEFAULT_CONFIG_FILE) => {
                return Err(in_file(format!(
                    "{}: pass --config, or set KEYWARD_NODE_REGION and the other variables",
                    error.detail()
                )));
            }
            file => (file, absolute.parent().map(Path::to_owned)),
        };
        let text = file.and_then(|file| file.text()).map_err(|e| in_file(e.detail()))?;
        let wrong = |why: String| match text.is_empty() && !variables.is_empty() {
            true => ConfigError { origin: "the environment".to_owned(), why },
            false => in_file(why),
        };
        let in_text = |error: InputError| wrong(error.detail());

        let mut document = DeTable::parse(&text)
            .map_err(|error| in_text(text.toml_error(error.span(), error.message())))?;
        // The positions after the end of the file stand for the variables.
        let first = text.len() + 1;
        for (number, variable) in variables.iter().enumerate() {
            variable.insert(document.get_mut(), first + number)?;
        }
        let parsed = Self::deserialize(toml::de::Deserializer::from(document.clone()));
        let mut config = parsed.map_err(|error| {
            let (span, why) = (error.span(), error.message());
            let number = span.as_ref().and_then(|span| span.start.checked_sub(first));
            match number.and_then(|number| variables.get(number)) {
                Some(variable) => ConfigError { origin: variable.name.clone(), why: why.into() },
                None if number.is_some() || text.is_empty() && !variables.is_empty() => {
                    wrong(advice(document.get_ref(), why).unwrap_or_else(|| why.to_owned()))
                }
                None => in_text(text.toml_error(span, why)),
            }
        })?;
        config.resolve_paths(directory.as_deref().unwrap_or(Path::new(".")));
        if let Some(data) = data {
            config.node.data = data;
        }
        config.validate().map_err(|why| {
            let is_meant =
                |one: &&Variable| !one.value.is_empty() && mentions(&why, &one.setting());
            let names: Vec<_> = variables.iter().filter(is_meant).map(|one| &*one.name).collect();
            if names.is_empty() {
                wrong(why)
            } else {
                ConfigError { origin: names.join(", "), why }
            }
        })?;
        config.source =
            ConfigSource { path: absolute, overrides: overrides.clone(), uses_environment: false };
        Ok(config)
    }
}

/// Returns whether a message has the name of a setting, and not only a longer one.
fn mentions(message: &str, setting: &str) -> bool {
    let mut words = message.split(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c));
    words.any(|word| word.trim_end_matches('.') == setting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_path_is_absolute() {
        let config =
            Config::load_file(Path::new("../../../deploy/keyward.toml"), &Overrides::default());
        assert!(config.unwrap().source.path.is_absolute());
    }
}
