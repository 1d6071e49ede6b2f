//! The settings that a description gives to a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use keyward_model::root_kinds::{CHOICES, PEERS};
use keyward_node::Config;
use keyward_terminal::DEFAULT_CONFIG_FILE;
use toml::{Table, Value, toml};

use super::description::{Description, Wrong, address};

/// Stands for each node's host in the texts of `[root]` and `[settings]`.
pub const HOST: &str = "{host}";
const GRPC_PORT: u16 = 7100;
/// The keys that `[settings]` must not contain. They are derived from other parts of the
/// description, or are specific to one node.
const NOT_SETTINGS: [&str; 5] = ["node.region", "node.advertise", "node.id", "root", "bootstrap"];

/// Settings by their names with dots, such as `audit.sync`.
pub type Flat = BTreeMap<String, Value>;

/// Returns whether `name` is the setting or the section `part`, or in that section.
pub fn is_in(name: &str, part: &str) -> bool {
    name.strip_prefix(part).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

pub fn is_shared(name: &str) -> bool {
    !NOT_SETTINGS.iter().any(|part| is_in(name, part))
}

/// A table inside a section is one setting, because its keys may have dots.
pub fn flatten(table: &Table) -> Flat {
    let settings = table.iter().flat_map(|(section, value)| match value {
        Value::Table(all) => {
            all.iter().map(|(key, it)| (format!("{section}.{key}"), it.clone())).collect()
        }
        other => vec![(section.clone(), other.clone())],
    });
    settings.collect()
}

pub fn nest(flat: Flat) -> Table {
    let mut table = Table::new();
    for (name, value) in flat {
        let Some((section, key)) = name.split_once('.') else {
            table.insert(name, value);
            continue;
        };
        if let Value::Table(section) = table.entry(section).or_insert(Value::Table(Table::new())) {
            section.insert(key.to_owned(), value);
        }
    }
    table
}

/// Replaces a text in all strings of a value.
pub fn replaced(value: &Value, from: &str, to: &str) -> Value {
    match value {
        Value::String(text) => text.replace(from, to).into(),
        Value::Array(all) => Value::Array(all.iter().map(|it| replaced(it, from, to)).collect()),
        Value::Table(all) => Value::Table(
            all.iter().map(|(key, it)| (key.clone(), replaced(it, from, to))).collect(),
        ),
        other => other.clone(),
    }
}

/// Returns the settings that differ, with their values in `to`. An empty text stands for one that is not set.
pub fn changes(from: &Flat, to: &Flat) -> Flat {
    let differing = from.keys().chain(to.keys()).filter(|name| from.get(*name) != to.get(*name));
    differing.map(|name| (name.clone(), to.get(name).cloned().unwrap_or("".into()))).collect()
}

pub fn grpc_port(description: &Description) -> u16 {
    let listen = description.settings.get("node").and_then(|it| it.get("listen")?.as_str());
    listen.and_then(|it| it.rsplit_once(':')?.1.parse().ok()).unwrap_or(GRPC_PORT)
}

/// Returns what Keyward chooses for a kind of root.
fn root_defaults(provider: &str) -> Table {
    match provider {
        PEERS => toml!(provider = PEERS),
        "file" => toml!(path = "root.key"),
        "tpm" => toml!(path = "root.tpm"),
        "aws-kms" => toml!(path = "root.kms"),
        "passphrase" => toml!(params = "root.params"),
        "pkcs11" => toml!(key_label = "keyward-{host}"),
        _ => Table::new(),
    }
}

/// Returns the content of a node's configuration. Only that for a `founding` has peers.
pub fn of_node(description: &Description, host: &str, founding: bool) -> Table {
    let wildcard = if host.contains(':') { "::" } else { "0.0.0.0" };
    let [listen, aws, observe] = [GRPC_PORT, 7443, 7200].map(|port| address(wildcard, port));
    let (region, advertise) = (description.region.as_str(), address(host, grpc_port(description)));
    let mut table = toml! {
        [node]
        region = region
        listen = listen
        advertise = advertise
        data = "/var/lib/keyward"
        [tls]
        certificate = "node.pem"
        private_key = "node.key"
        authority = "ca.pem"
        [audit]
        compress = true
        [aws]
        listen = aws
        [observe]
        listen = observe
        [bootstrap]
        invitation_file = "invitation"
    };
    table.insert("root".to_owned(), root_defaults(description.provider()).into());
    let mut flat = flatten(&table);
    let mut set = |name: &str, value: Value| drop(flat.insert(name.to_owned(), value));
    if let Some(name) = &description.name {
        set("tls.names", vec![name.as_str()].into());
    }
    if let Some(balancer) = description.balancer {
        set("proxy.aws_protocol_from", vec![balancer.to_string()].into());
        set("proxy.grpc_protocol_from", vec![balancer.to_string()].into());
    }
    if founding {
        let mut section = toml! {
            await_operator = true
            secret_file = "bootstrap.secret"
            operator_key = "operator.pub"
            backup_key = "backup.pub"
            recovery_key = "recovery.key.pub"
            backup_rule = true
        };
        section.insert("peers".to_owned(), description.node_addresses().into());
        section.extend(
            description.account.iter().map(|it| ("account".to_owned(), it.as_str().into())),
        );
        section.into_iter().for_each(|(key, value)| set(&format!("bootstrap.{key}"), value));
    }
    flat.extend(description.root.iter().map(|(key, value)| (format!("root.{key}"), value.clone())));
    flat.extend(flatten(&description.settings));
    flat.retain(|_, value| value.as_str() != Some(""));
    nest(flat.into_iter().map(|(name, value)| (name, replaced(&value, HOST, host))).collect())
}

/// Returns a node's configuration, as it is loaded from the usual place.
pub fn config(description: &Description, host: &str) -> Result<Config, String> {
    Config::from_table(Path::new(DEFAULT_CONFIG_FILE), of_node(description, host, false))
}

/// Returns all of a node's settings, also the defaults.
pub fn effective(description: &Description, host: &str) -> Result<Flat, String> {
    Ok(flatten(&config(description, host)?.to_table()?))
}

/// Returns the path of the setting that causes the error `why`, found by removing one setting at a
/// time.
fn culprit(description: &Description, host: &str, why: &str) -> String {
    let is_gone = |other: &Description| config(other, host).err().is_none_or(|it| it != why);
    let flat = flatten(&description.settings);
    let setting = flat.keys().find(|name| {
        let rest = flat.clone().into_iter().filter(|(other, _)| other != *name).collect();
        is_gone(&Description { settings: nest(rest), ..description.clone() })
    });
    if let Some(name) = setting {
        return format!("settings.{name}");
    }
    if !is_gone(&Description { root: toml!(provider = "file"), ..description.clone() }) {
        return if description.settings.is_empty() { "name" } else { "settings" }.to_owned();
    }
    let key = description.root.keys().find(|key| {
        let mut other = description.clone();
        *key != "provider" && other.root.remove(*key).is_some() && config(&other, host).is_ok()
    });
    format!("root.{}", key.map_or("provider", String::as_str))
}

pub fn check(description: &Description) -> Result<(), Wrong> {
    if let Some(name) = flatten(&description.settings).keys().find(|name| !is_shared(name)) {
        let why = format!("{name} follows from the rest of the description: remove it");
        return Err(Wrong::at(&format!("settings.{name}"), why));
    }
    match description.provider() {
        "" => {
            let why = format!(
                "choose what protects the keys, as in [root] provider = \"tpm\":\n{CHOICES}"
            );
            return Err(Wrong::at("root", why));
        }
        PEERS if description.nodes.len() == 1 => {
            let why = "no other node could unlock this one: list more nodes, or name another kind of root";
            return Err(Wrong::at("root.provider", why));
        }
        "shamir" => {
            let why = "a node cannot start with a root in shares: name another kind, and add that one later";
            return Err(Wrong::at("root.provider", why));
        }
        _ => {}
    }
    for (name, value) in &description.root {
        if value.as_str().is_some_and(|text| text.replace(HOST, "").contains(['{', '}'])) {
            return Err(Wrong::at(
                &format!("root.{name}"),
                format!("the only placeholder is {HOST}"),
            ));
        }
    }
    for host in &description.nodes {
        let config = config(description, host)
            .map_err(|why| Wrong::at(&culprit(description, host, &why), why))?;
        let needs = |setting: &str, listen: Option<SocketAddr>, user: &str| match listen {
            Some(_) => Ok(()),
            None => {
                Err(Wrong::at(&format!("settings.{setting}"), format!("{user} needs {setting}")))
            }
        };
        let names_token =
            ["token_label", "token_serial"].iter().any(|it| description.root.contains_key(*it));
        if description.provider() == "pkcs11" && !names_token {
            return Err(Wrong::at(
                "root.provider",
                "name the token with token_label or token_serial",
            ));
        }
        if description.balancer.is_some() {
            needs("aws.listen", config.aws.listen, "the balancer")?;
            needs("observe.listen", config.observe.listen, "the balancer")?;
        }
        if description.has_prometheus() {
            needs("observe.listen", config.observe.listen, "Prometheus")?;
        }
    }
    Ok(())
}
