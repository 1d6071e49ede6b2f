//! Settings from the environment: `KEYWARD_SECTION_KEY` is `key` in `[section]`.
//!
//! There is no list of settings here. [`Config`] itself says which settings exist and what their
//! types are: each variable is deserialized alone, and serde's error tells the rest.

use std::ffi::OsString;

use keyward_terminal::output::errln;
use serde::de::{self, Deserialize, Visitor};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Config;

const PREFIX: &str = "KEYWARD_";
/// The settings outside of all sections.
const TOP_LEVEL: [&str; 1] = ["timers"];
/// The setting that decides which other settings its section has.
const TAG: &str = "provider";
/// The variables that are named after flags, and their settings. They win over the long names.
const SHORT_NAMES: [(&str, &str, &str); 6] = [
    ("KEYWARD_LISTEN", "node", "listen"),
    ("KEYWARD_ADVERTISE", "node", "advertise"),
    ("KEYWARD_DATA", "node", "data"),
    ("KEYWARD_OBSERVE", "observe", "listen"),
    ("KEYWARD_LOG", "observe", "log"),
    ("KEYWARD_LOG_FORMAT", "observe", "log_format"),
];

/// The value of a setting, from a variable or a flag.
#[derive(Clone, Debug)]
pub struct Variable {
    pub name: String,
    pub section: Option<&'static str>,
    pub key: String,
    pub value: String,
}

/// What is wrong with a variable.
pub struct Invalid {
    pub name: String,
    pub why: String,
}

/// Returns the names of the sections and of the top-level settings.
fn fields() -> &'static [&'static str] {
    struct Fields<'a>(&'a mut &'static [&'static str]);

    impl<'de> de::Deserializer<'de> for Fields<'_> {
        type Error = de::value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(de::Error::custom("there is no data"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            *self.0 = fields;
            self.deserialize_any(visitor)
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut fields: &[&str] = &[];
    drop(Config::deserialize(Fields(&mut fields)));
    fields
}

/// Returns the names of the sections.
pub fn sections() -> impl Iterator<Item = &'static str> {
    fields().iter().copied().filter(|field| !TOP_LEVEL.contains(field))
}

/// Returns whether Kubernetes sets this variable for a Service, such as `keyward-aws`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_port = |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit());
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && value.contains("://")
        || name.rsplit_once("_PORT_").is_some_and(|(_, rest)| is_port(rest))
}

/// Returns the section and the key that a variable names. The key may not exist.
fn setting_of(name: &str, value: &str) -> Option<(Option<&'static str>, String)> {
    if let Some((_, section, key)) = SHORT_NAMES.iter().find(|(short, ..)| *short == name) {
        return Some((Some(section), (*key).to_owned()));
    }
    // `dev env` prints that variable for clients.
    let is_foreign = name == "KEYWARD_KMIP_ENDPOINT" || is_service_link(name, value);
    let rest = name.strip_prefix(PREFIX).filter(|_| !is_foreign)?.to_lowercase();
    if TOP_LEVEL.contains(&rest.as_str()) {
        return Some((None, rest));
    }
    sections().find_map(|section| {
        Some((Some(section), rest.strip_prefix(section)?.strip_prefix('_')?.to_owned()))
    })
}

/// Returns the variable for a setting.
pub fn name_of(section: Option<&str>, key: &str) -> String {
    let section = section.map(|section| format!("{section}_")).unwrap_or_default();
    format!("{PREFIX}{section}{key}").to_uppercase()
}

/// Returns whether a word is a slip of the pen for `right`: one letter is wrong, missing or added, or
/// two are swapped. `ip` is no slip for `id`, and `node1` is none for `node`.
fn is_slip(word: &str, right: &str) -> bool {
    let (word, right) = (word.as_bytes(), right.as_bytes());
    let start = word.iter().zip(right).take_while(|(a, b)| a == b).count();
    let ends = word[start..].iter().rev().zip(right[start..].iter().rev());
    let end = ends.take_while(|(a, b)| a == b).count();
    let differences = (&word[start..word.len() - end], &right[start..right.len() - end]);
    right.len() > 2
        && match differences {
            ([], [_]) => true,
            ([letter], [] | [_]) => !letter.is_ascii_digit(),
            ([a, b], [c, d]) => (a, b) == (d, c),
            _ => false,
        }
}

fn did_you_mean(variable: &str) -> String {
    format!("there is no such setting; did you mean {variable}?")
}

/// Returns the variable that was probably meant by one that names no section.
fn correction(name: &str) -> Option<String> {
    let rest = name.strip_prefix(PREFIX)?.to_lowercase();
    let Some((word, key)) = rest.split_once('_') else {
        return TOP_LEVEL.iter().find(|key| is_slip(&rest, key)).map(|key| name_of(None, key));
    };
    let has_key = |section| {
        let mut table = DeTable::new();
        if objection(Some(section), &table).is_some_and(|why| why.contains(TAG)) {
            // Without its tag, the section has no other keys.
            table.insert(at(0, TAG.into()), at(0, DeValue::String("file".into())));
        }
        table.insert(at(0, key.into()), at(0, DeValue::String("".into())));
        !objection(Some(section), &table).is_some_and(|why| why.starts_with("unknown field"))
    };
    let section = sections().find(|section| is_slip(word, section) && has_key(section))?;
    Some(name_of(Some(section), key))
}

/// Returns the names of this process's variables that configure a node, except those of its log.
/// A program that starts nodes with their own files removes them from its children's environment.
#[must_use]
pub fn node_variables() -> Vec<OsString> {
    let configures = |(name, value): &(OsString, OsString)| {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let is_setting = setting_of(&name, &value).is_some() || correction(&name).is_some();
        is_setting && !name.starts_with("KEYWARD_LOG")
    };
    std::env::vars_os().filter(configures).map(|(name, _)| name).collect()
}

/// Returns the settings in an environment. Later ones override earlier ones.
pub fn select(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<Variable>, Invalid> {
    let mut variables = Vec::new();
    for (name, raw) in environment {
        let (name, value) = (name.to_string_lossy().into_owned(), raw.to_string_lossy());
        match setting_of(&name, &value) {
            // `--data` takes any path, and so does its variable.
            Some(_) if raw.to_str().is_none() && name != "KEYWARD_DATA" => {
                return Err(Invalid { name, why: "its value is not UTF-8".to_owned() });
            }
            Some((section, key)) => {
                variables.push(Variable { name, section, key, value: value.into_owned() });
            }
            None => {
                if let Some(meant) = correction(&name) {
                    return Err(Invalid { name, why: did_you_mean(&meant) });
                }
            }
        }
    }
    let is_short = |name: &str| SHORT_NAMES.iter().any(|(short, ..)| *short == name);
    variables.sort_by_key(|one| (one.key != TAG, is_short(&one.name), one.name.clone()));
    Ok(variables)
}

/// Gives a value the position that errors about it will have.
fn at<T>(position: usize, value: T) -> Spanned<T> {
    Spanned::new(position..position, value)
}

/// Returns the first error in a configuration that has only these settings.
pub fn objection(section: Option<&str>, settings: &DeTable<'_>) -> Option<String> {
    let mut document = settings.clone();
    if let Some(section) = section {
        let table = DeValue::Table(std::mem::take(&mut document));
        document.insert(at(0, section.into()), at(0, table));
    }
    let error = Config::deserialize(toml::de::Deserializer::from(at(0, document))).err()?;
    Some(error.message().to_owned())
}

/// Returns the number or the boolean that a text spells, or else the text.
fn scalar(text: &str) -> DeValue<'_> {
    match DeValue::parse(text.trim()).map(Spanned::into_inner) {
        Ok(value @ (DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_))) => value,
        _ => DeValue::String(text.into()),
    }
}

impl Variable {
    /// Returns the setting's name in the file.
    pub fn setting(&self) -> String {
        self.section.map_or_else(|| self.key.clone(), |section| format!("{section}.{}", self.key))
    }

    /// Handles a key that its section lacks. The variable may be one of the user's own, such as
    /// `KEYWARD_NODE_NAME`, and those must not stop a start. `why` quotes the keys that exist.
    fn reject_or_ignore(&self, why: &str) -> Result<(), String> {
        let mut keys = why.split('`').skip(3).step_by(2);
        // A node that ignored this one would begin a second trail, perhaps on a disk without room for it.
        let is_meant =
            |key: &&str| is_slip(&self.key, key) || (self.key == "folder" && *key == "directory");
        if let Some(meant) = keys.find(is_meant) {
            return Err(did_you_mean(&name_of(self.section, meant)));
        }
        errln!("warning: {} is no setting, and is ignored: {why}", self.name);
        Ok(())
    }

    /// Returns the value with the setting's type, or nothing if the variable does not count.
    fn typed<'a>(
        &'a self,
        tag: Option<&Spanned<DeValue<'a>>>,
        position: usize,
    ) -> Result<Option<DeValue<'a>>, String> {
        let objection_to = |value: &DeValue<'a>| {
            let mut alone: DeTable<'a> =
                tag.map(|tag| (at(0, TAG.into()), tag.clone())).into_iter().collect();
            alone.insert(at(0, self.key.as_str().into()), at(0, value.clone()));
            // Other errors may be about settings that are left out here.
            objection(self.section, &alone)
                .filter(|why| why.starts_with("invalid ") || why.starts_with("unknown "))
        };
        let text = |text: &'a str| DeValue::String(text.into());
        let list = |read: &dyn Fn(&'a str) -> DeValue<'a>| {
            let items = self.value.split(',').map(str::trim).filter(|item| !item.is_empty());
            DeValue::Array(items.map(|item| at(position, read(item))).collect())
        };
        let readings = match objection_to(&text(&self.value)) {
            Some(why) if why.ends_with("expected a sequence") => [list(&text), list(&scalar)],
            Some(why) if why.starts_with("unknown field") => {
                return self.reject_or_ignore(&why).map(|()| None);
            }
            _ if self.value.is_empty() => return Ok(None),
            _ => [text(&self.value), scalar(&self.value)],
        };
        let [first, second] = readings;
        match objection_to(&first) {
            None => Ok(Some(first)),
            Some(why) if !why.starts_with("invalid type") => Err(why),
            Some(_) => objection_to(&second).map_or(Ok(Some(second)), Err),
        }
    }

    /// Puts the value into a parsed file. An error about the value will have this position.
    pub fn insert<'a>(&'a self, file: &mut DeTable<'a>, position: usize) -> Result<(), Invalid> {
        let invalid = |why| Invalid { name: self.name.clone(), why };
        let tag = self.section.and_then(|name| file.get(name)?.get_ref().get(TAG).cloned());
        let Some(value) = self.typed(tag.as_ref(), position).map_err(invalid)? else {
            return Ok(());
        };
        let section = match self.section {
            None => file,
            Some(name) => {
                let new = || at(usize::MAX, DeValue::Table(DeTable::new()));
                match file.entry(at(usize::MAX, name.into())).or_insert_with(new).get_mut() {
                    DeValue::Table(table) => table,
                    // The file's error will be reported.
                    _ => return Ok(()),
                }
            }
        };
        let (key, value) = (at(position, self.key.as_str().into()), at(position, value));
        if self.key == TAG && tag.is_some_and(|tag| tag.get_ref().as_str() != Some(&self.value)) {
            // The file's settings are those of another provider.
            section.clear();
        }
        section.insert(key, value);
        Ok(())
    }
}
