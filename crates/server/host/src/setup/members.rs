//! What the running nodes have, where that differs from a description.

use futures_util::future::join_all;
use keyward_client::{Client, ClientConfig, host_and_port};
use keyward_commands::cluster_health::fetch_status;
use keyward_model::root_kinds::strength;
use keyward_proto::v1;
use keyward_terminal::{ConnectArgs, Failure};
use toml::{Table, Value};

use super::description::Description;
use super::settings::{self, Flat, HOST};

/// The settings that one node has reported.
pub struct Member {
    pub host: String,
    pub settings: Flat,
}

impl Member {
    fn of(status: &v1::ClusterStatusResponse) -> Option<Self> {
        let settings = settings::flatten(&status.settings.parse().ok()?);
        let address = settings.get("node.advertise").or(settings.get("node.listen"))?.as_str()?;
        Some(Self { host: host_and_port(address)?.0.to_owned(), settings })
    }

    fn provider(&self) -> &str {
        self.settings.get("root.provider").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns how its settings differ from those that the description gives it.
    fn changes(&self, description: &Description) -> Result<Flat, Failure> {
        let described = settings::effective(description, &self.host).map_err(Failure::new)?;
        Ok(settings::changes(&described, &self.settings))
    }

    /// Returns a value with its host as a placeholder, if that is a whole word in it.
    fn for_any_host(&self, value: &Value) -> Value {
        let text = value.to_string();
        let is_word = text.match_indices(&self.host).all(|(at, host)| {
            !text[..at].ends_with(char::is_alphanumeric)
                && !text[at + host.len()..].starts_with(char::is_alphanumeric)
        });
        if is_word { settings::replaced(value, &self.host, HOST) } else { value.clone() }
    }

    /// Returns the member's root settings as the `[root]` table of a description, without those
    /// that are specific to the node. For example, no two nodes share a key in a token.
    pub fn root(&self) -> Table {
        let options = self.settings.iter().filter_map(|(name, value)| {
            let (key, value) = (name.strip_prefix("root.")?, self.for_any_host(value));
            let is_own = match key {
                "key_label" => !value.to_string().contains(HOST),
                "path" => self.provider() == "file",
                "pin_retry" => true,
                "token_serial" => self.settings.contains_key("root.token_label"),
                _ => false,
            };
            (!is_own).then(|| (key.to_owned(), value))
        });
        options.collect()
    }
}

/// Asks each member that is up. Behind a balancer, this machine may reach only the one that gave the `status`.
/// Returns at least one.
pub async fn ask(
    connect: &ConnectArgs,
    status: &v1::ClusterStatusResponse,
) -> Result<Vec<Member>, Failure> {
    let is_operator = connect.operator_cert.is_some() && !connect.cert_overrides_operator();
    let config = if is_operator { connect.operator_config()? } else { connect.config()? };
    let of_node = async |node: &v1::NodeStatus| {
        let client =
            Client::new(&ClientConfig { endpoints: vec![node.address.clone()], ..config.clone() });
        Member::of(&fetch_status(&client.ok()?).await.ok()?)
    };
    let asked = join_all(status.nodes.iter().filter(|node| node.reachable).map(of_node)).await;
    let members = Vec::from_iter(asked.into_iter().flatten());
    if !members.is_empty() {
        return Ok(members);
    }
    Member::of(status).map(|it| vec![it]).ok_or_else(|| {
        Failure::new("no node reports its settings").next("upgrade the nodes to 0.20.0 or later")
    })
}

pub fn with_strongest_root(members: &[Member]) -> &Member {
    members.iter().rev().max_by_key(|it| strength(it.provider())).expect("`ask` returns a member")
}

/// Returns the settings on which all members agree against the description, and the names of those on which they differ.
pub fn own_settings(
    members: &[Member],
    description: &Description,
) -> Result<(Flat, Vec<String>), Failure> {
    let changes: Vec<Flat> =
        members.iter().map(|it| it.changes(description)).collect::<Result<_, _>>()?;
    let names: std::collections::BTreeSet<_> = changes.iter().flat_map(Flat::keys).collect();
    let (mut agreed, mut disputed) = (Flat::new(), Vec::new());
    for name in names.into_iter().filter(|name| settings::is_shared(name)) {
        let values =
            members.iter().zip(&changes).map(|(it, own)| Some(it.for_any_host(own.get(name)?)));
        let literal = Vec::from_iter(changes.iter().map(|own| own.get(name).cloned()));
        let common =
            |all: Vec<Option<Value>>| all[0].clone().filter(|_| all.iter().all(|it| *it == all[0]));
        match common(values.collect()).or_else(|| common(literal)) {
            Some(value) => drop(agreed.insert(name.clone(), value)),
            None => disputed.push(name.clone()),
        }
    }
    Ok((agreed, disputed))
}

/// The description for a new node, adjusted to the current settings of the members.
pub struct Today {
    pub description: Description,
    /// Where the members differ from the operator's description.
    pub differences: Vec<String>,
}

/// Returns the description with the members' settings. Its root stays if it is a step ahead of theirs.
pub fn today(
    described: &Description,
    members: &[Member],
    admitted: &[String],
) -> Result<Today, Failure> {
    let (agreed, _) = own_settings(members, described)?;
    let mut differences =
        Vec::from_iter(agreed.iter().map(|(name, value)| format!("{name} = {value}")));
    let mut all = settings::flatten(&described.settings);
    all.extend(agreed);
    let mut description = Description { settings: settings::nest(all), ..described.clone() };
    let is_admitted = |kind: &str| admitted.is_empty() || admitted.iter().any(|it| it == kind);
    let kind = described.provider();
    let best = with_strongest_root(members);
    let has_it = |it: &Member| {
        it.root().iter().all(|(key, value)| {
            let own = settings::effective(described, &it.host)
                .ok()
                .and_then(|mut all| all.remove(&format!("root.{key}")));
            own == Some(settings::replaced(value, HOST, &it.host))
        })
    };
    let stays = match best.provider() == kind {
        true => members.iter().any(has_it),
        false => strength(kind) >= strength(best.provider()) && is_admitted(kind),
    };
    if !stays {
        description.root = best.root();
        differences.push(format!("root = {}", Value::Table(best.root())));
    }
    let kind = description.provider();
    if !is_admitted(kind) {
        return Err(Failure::new(format!(
            "a new node would get a root of the kind {kind}, but the Region does not admit that kind"
        ))
        .next("correct [root] in region.toml: `keyward root list` shows what the members have"));
    }
    description.check()?;
    Ok(Today { description, differences })
}
