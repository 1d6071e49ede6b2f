//! What a kit changes on a node's machine.

use std::path::Path;

use keyward_node::setup::invitation::check_invitation;
use keyward_node::{Config, Overrides};
use keyward_roots::RootSpec;
use keyward_terminal::{DEFAULT_CONFIG_FILE, Failure};

use super::kit::{FOUNDING_FILES, INVITATION, Kit, SECRET};
use super::plan::{Access, Plan, is_stamped, stamped};
use super::settings::{self, Flat, flatten, is_in};

pub const UNIT: &str = "keyward";
const DIRECTORY: &str = "/etc/keyward";
/// The settings that must not change: the node would not find its data, or would become another
/// node.
const FIXED: [&str; 7] = [
    "node.region",
    "node.advertise",
    "node.data",
    "audit.directory",
    "tls.certificate",
    "tls.private_key",
    "tls.authority",
];

/// The configuration and the current state of the machine on which a kit is installed.
pub struct Node {
    pub config: Config,
    pub text: String,
    /// Whether a node has run here. Otherwise one only waits.
    pub has_data: bool,
    /// The settings that a node with data gets only at its next start.
    pub pending: Vec<String>,
}

fn has_data(plan: &Plan, config: &Config) -> bool {
    ["state", "log"].iter().any(|store| plan.path(config.node.data.join(store)).exists())
}

fn effective(config: &Config) -> Result<Flat, Failure> {
    Ok(flatten(&config.to_table().map_err(Failure::new)?))
}

/// Returns the files that a root needs, and that no kit has.
fn needed_files(root: &RootSpec) -> Vec<&Path> {
    match root {
        RootSpec::Pkcs11(options) => vec![&options.module, &options.pin_file],
        RootSpec::Passphrase(options) => Vec::from_iter(options.credential.as_deref()),
        _ => Vec::new(),
    }
}

/// Plans the files of a node.
pub fn files(plan: &mut Plan, kit: &Kit) -> Result<Node, Failure> {
    plan.require(UNIT, "keyward")?;
    let (path, is_founding) = (plan.path(DEFAULT_CONFIG_FILE), kit.file(SECRET).is_some());
    let table = settings::of_node(&kit.description, &kit.machine, is_founding);
    let text = table.to_string();
    let config = Config::from_table(&path, table).map_err(Failure::new)?;
    let present_text = plan.read(DEFAULT_CONFIG_FILE)?;
    let present = present_text.as_ref().map(|_| Config::load_file(&path, &Overrides::default()));
    let present = match present.transpose() {
        Err(error) => plan.check_foreign(&error.to_string()).map(|()| None)?,
        Ok(present) => present,
    };
    let has_data = present.iter().chain([&config]).any(|it| has_data(plan, it));
    let mut changed = match &present {
        Some(present) => settings::changes(&effective(present)?, &effective(&config)?),
        None => Flat::new(),
    };
    // A node with data has its roots in a record of its own.
    changed.retain(|name, _| !(is_in(name, "bootstrap") || has_data && is_in(name, "root")));
    let names = Vec::from_iter(changed.into_keys());
    let invitation_file = format!("{DIRECTORY}/{INVITATION}");
    let invitation = kit.file(INVITATION);
    if has_data {
        let is_other = invitation.is_some()
            && plan.read(&invitation_file)?.as_deref().map(String::as_str) != invitation;
        let fixed = names.iter().find(|name| FIXED.contains(&name.as_str()));
        if is_other || fixed.is_some() {
            let why = fixed.map_or("this kit invites a new one".to_owned(), |name| {
                format!("this kit has another {name}")
            });
            return Err(Failure::new(format!("this machine has the data of a node, and {why}")).next(
                "check that the kit is for this machine. If that node is lost or removed, stop it, and move its data \
                 directory aside. Keep that, because it may have keys that no backup has",
            ));
        }
    } else {
        let is_missing = |file: &&Path| {
            plan.has_services() && !file.starts_with("/run/credentials") && !file.exists()
        };
        if let Some(file) = needed_files(&config.root).into_iter().find(is_missing) {
            return Err(Failure::new(format!("the node's root needs {}, which does not exist", file.display()))
                .next("prepare this machine for that kind of root (docs/operate/roots.md), and install the kit again"));
        }
        invitation.map_or(Ok(()), |text| check_invitation(&config, text)).map_err(|failure| {
            failure.next("check this machine's clock, and make a new kit with `keyward setup kits`")
        })?;
    }
    let is_foreign = present_text.is_some_and(|it| !is_stamped(&it));
    if is_foreign && !names.is_empty() {
        plan.check_foreign(&format!(
            "{DEFAULT_CONFIG_FILE} has other values of {}",
            names.join(", ")
        ))?;
    }
    plan.directory(DIRECTORY, Access(UNIT, 0o750));
    plan.write(DEFAULT_CONFIG_FILE, &stamped(&text), Access(UNIT, 0o640), is_foreign)?;
    plan.explain(DEFAULT_CONFIG_FILE, &names.join(", "));
    for name in FOUNDING_FILES {
        let file = format!("{DIRECTORY}/{name}");
        match kit.file(name) {
            Some(content) => plan.write(&file, content, Access(UNIT, 0o600), false)?,
            None if name == SECRET => plan.remove(&file),
            None => {}
        }
    }
    if let Some(content) = invitation {
        plan.write(&invitation_file, content, Access(UNIT, 0o600), false)?;
    }
    Ok(Node { config, text, has_data, pending: if has_data { names } else { Vec::new() } })
}

/// Starts a node that has no data. One with data may have been stopped on purpose, and a restart of all at once
/// would be an outage.
pub fn service(plan: &mut Plan, node: &Node) -> Result<(), Failure> {
    let has_news = plan.has_news_for(UNIT);
    if !node.has_data {
        return plan.keep_running(UNIT, has_news, "restart");
    }
    plan.settle(UNIT);
    if plan.has_services() && !plan.is_active(UNIT)? {
        plan.warnings
            .push("this node is stopped, and stays so until `systemctl start keyward`".to_owned());
    } else if !node.pending.is_empty() {
        plan.warnings.push(
            "the new settings need `systemctl restart keyward`. Restart one node at a time"
                .to_owned(),
        );
    }
    Ok(())
}
