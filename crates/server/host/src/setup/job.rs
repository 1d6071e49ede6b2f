//! The backup job's variables, from `[backup]`. Its keys are the options of `keyward backup run`.

use std::collections::BTreeMap;

use clap::{Args, Command};
use keyward_backup::run::RunArgs;
use toml::{Table, Value};

use super::description::Wrong;

const PREFIX: &str = "KEYWARD_BACKUP_";
/// Where the job's unit expects its files.
pub const DIRECTORY: &str = "/var/lib/keyward-backup";
/// The keys that name a file, and that file's name in a kit and on the machine.
pub const FILES: [(&str, &str); 2] = [("s3_credentials", "s3.credentials"), ("s3_ca", "s3-ca.pem")];

/// Returns the store if it is a directory.
pub fn store_directory(section: &Table) -> Option<&str> {
    section.get("store")?.as_str().filter(|store| !store.starts_with("s3://"))
}

fn check_store(section: &Table) -> Result<(), Wrong> {
    if !section.contains_key("store") {
        return Err(Wrong::at(
            "backup",
            "say where backups go, as in store = \"/var/backups/keyward/eu-west-1\"",
        ));
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@".contains(&byte);
    let of_s3 = section.keys().find(|key| key.starts_with("s3_"));
    match (store_directory(section), of_s3) {
        (Some(path), _)
            if !path.starts_with('/') || !path.bytes().all(is_plain) || path.contains("/..") =>
        {
            let why = "expected s3://BUCKET/PREFIX, or an absolute path of letters, digits and / . _ - + @";
            Err(Wrong::at("backup.store", why))
        }
        (Some(_), Some(key)) => {
            Err(Wrong::at(&format!("backup.{key}"), "the store is a directory: remove this line"))
        }
        (None, _)
            if !["s3_endpoint", "s3_credentials"].iter().all(|key| section.contains_key(*key)) =>
        {
            Err(Wrong::at("backup.store", "a store in S3 needs s3_endpoint and s3_credentials"))
        }
        _ => Ok(()),
    }
}

/// Returns the names and values of the variables.
pub fn variables(section: &Table) -> Result<BTreeMap<String, String>, Wrong> {
    let command = RunArgs::augment_args(Command::new("run").no_binary_name(true));
    let options: BTreeMap<String, &clap::Arg> = (command.get_arguments())
        .filter_map(|it| Some((it.get_env()?.to_str()?.strip_prefix(PREFIX)?.to_lowercase(), it)))
        .filter(|(key, _)| !matches!(key.as_str(), "follow" | "no_renew" | "s3_versions"))
        .collect();
    let mut all = BTreeMap::new();
    for (key, value) in section {
        let wrong = |why: String| Wrong::at(&format!("backup.{key}"), why);
        let option = options.get(key).ok_or_else(|| {
            let known = Vec::from_iter(options.keys().map(String::as_str)).join(", ");
            wrong(format!("[backup] has no such key: use {known}"))
        })?;
        let text = match (value, option.get_action().takes_values()) {
            (Value::Boolean(flag), false) => flag.to_string(),
            (_, false) => return Err(wrong(format!("{key} must be true or false"))),
            (Value::String(text), true) if !text.contains(char::is_control) => text.clone(),
            (Value::Integer(number), true) if key != "store" => number.to_string(),
            (_, true) => {
                return Err(wrong(format!("{key} must be a number, or a text on one line")));
            }
        };
        if option.get_action().takes_values() {
            let alone = clap::Arg::new("value").value_parser(option.get_value_parser().clone());
            let parser = Command::new("run").no_binary_name(true).arg(alone);
            parser.try_get_matches_from(["--", &text]).map_err(|error| {
                let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
                wrong(format!("{key} is not valid{}", cause.unwrap_or_default()))
            })?;
        }
        let file = FILES.iter().find(|(name, _)| name == key);
        let text = file.map_or(text, |(_, name)| format!("{DIRECTORY}/{name}"));
        all.insert(format!("{PREFIX}{}", key.to_uppercase()), text);
    }
    check_store(section).map(|()| all)
}
