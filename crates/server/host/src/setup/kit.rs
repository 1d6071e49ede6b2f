//! A kit: all that one machine gets, as one line with a checksum.

use std::collections::BTreeMap;
use std::path::Path;

use keyward_input::{Input, Kind, TokenFormat};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use super::description::{Description, FRONT};

const KIT: TokenFormat = TokenFormat { name: "kit", prefix: "keyward-kit-1." };

/// The files with which nodes found a Region. Later kits have none of them.
pub const FOUNDING_FILES: [&str; 4] = [SECRET, "operator.pub", "backup.pub", "recovery.key.pub"];
pub const SECRET: &str = "bootstrap.secret";
pub const INVITATION: &str = "invitation";

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Kit {
    /// The host of a node, or [`FRONT`].
    pub machine: String,
    pub description: Description,
    /// Names and contents. An installation takes only those that it knows.
    pub files: BTreeMap<String, String>,
}

impl Drop for Kit {
    fn drop(&mut self) {
        self.files.values_mut().for_each(Zeroize::zeroize);
    }
}

impl Kit {
    pub fn new(machine: &str, description: &Description) -> Self {
        Self {
            machine: machine.to_owned(),
            description: description.clone(),
            files: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, name: &str, file: &Path) -> Result<(), Failure> {
        let text = Input::file(file, Kind::KEY_SET)?.text()?;
        self.files.insert(name.to_owned(), String::from(&*text));
        Ok(())
    }

    pub fn file(&self, name: &str) -> Option<&str> {
        self.files.get(name).map(String::as_str)
    }

    pub fn encode(&self) -> Result<Zeroizing<String>, Failure> {
        let text = Zeroizing::new(toml::to_string(self).map_err(Failure::from_error)?);
        let mut line = KIT.encode(text.as_bytes());
        line.push('\n');
        Ok(line)
    }

    /// Reads a file, or standard input for `-`.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let help = "pass a whole file from the directory `kits` of `keyward setup kits`";
        let input = Input::argument(path, Kind::CONFIGURATION)?;
        let message = KIT.decode(&input).map_err(|error| Failure::from(error).next(help))?;
        // The parser's message could quote a secret.
        let kit: Self = toml::from_slice(&message).map_err(|_| {
            Failure::from(input.error("this kit is of a later release"))
                .next("install that release here")
        })?;
        kit.description.check().map_err(|wrong| Failure::from(wrong).about(input.name()))?;
        match kit.machine == FRONT || kit.description.nodes.contains(&kit.machine) {
            true => Ok(kit),
            false => {
                Err(Failure::from(input.error("this kit is for no machine of its Region"))
                    .next(help))
            }
        }
    }
}
