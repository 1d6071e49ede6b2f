//! Finds the keys of names, and blocks them in every Region.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::FoundKey;
use keyward_client::Client;
use keyward_model::KeyState;
use keyward_proto::v1;
use keyward_tang::{ALIAS_PREFIX, Name, Role};
use keyward_terminal::output::{errln, print_list};
use keyward_terminal::{ConnectArgs, Failure, row, with_spinner};

use crate::access::all_pages;
use crate::all_regions::{self, RegionReport, print_reports, region_client};
use crate::{Request, waiting};

/// The tag with a key's name. The server's policy tests it.
pub(super) const NAME_TAG: &str = "tang-name";
/// The tag with the thumbprint of an imported key.
pub(super) const IMPORT_TAG: &str = "tang-import";
/// The length of a thumbprint with SHA-256.
const THUMBPRINT_CHARS: usize = 43;

/// A key of a name. It has no alias yet if the command that made it has failed.
pub(super) struct Key(pub FoundKey);

impl Key {
    pub fn tag(&self, tag: &str) -> Option<&str> {
        self.0.tags.as_ref()?.get(tag).map(String::as_str)
    }

    pub fn is(&self, state: KeyState) -> bool {
        self.0.key_state.as_deref() == Some(state.name())
    }

    pub fn is_import_of(&self, other: &Self) -> bool {
        self.tag(IMPORT_TAG).is_some_and(|it| other.tag(IMPORT_TAG) == Some(it))
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.0.key_usage.as_deref() == Some(role.usage())
    }

    /// Returns the ends of its aliases.
    pub fn ends(&self, name: &Name) -> impl Iterator<Item = &str> {
        let all = self.0.aliases().iter().filter_map(|it| Name::in_alias(it));
        all.filter(move |(own, _)| own == name).map(|(_, end)| end)
    }

    pub fn is_advertised(&self, name: &Name, role: Role) -> bool {
        self.ends(name).any(|it| it == role.name())
    }

    pub fn is_served(&self, name: &Name) -> bool {
        self.ends(name).next().is_some()
    }

    /// Returns the Regions that have it.
    pub async fn replicas(&self, client: &Client) -> Result<Vec<v1::KeyReplica>, Failure> {
        let request = v1::GetKeyReplicationStatusRequest { key_id: self.0.key_id.clone() };
        Ok(if self.0.multi_region == Some(false) {
            Vec::new()
        } else {
            waiting(client.call(request)).await?.regions
        })
    }

    fn names(&self) -> BTreeSet<Name> {
        let of_aliases =
            self.0.aliases().iter().filter_map(|it| Name::in_alias(it)).map(|(name, _)| name);
        of_aliases.chain(self.tag(NAME_TAG).and_then(|it| it.parse().ok())).collect()
    }
}

/// Returns the keys with this text in an alias or in their description, by name.
pub(super) async fn search(
    client: &Client,
    text: &str,
) -> Result<BTreeMap<Name, Vec<Key>>, Failure> {
    let request = Request::new(calls::SearchKeys).with(p::Text, text).with(p::MaxItems, 500_u32);
    let (mut names, found) =
        (BTreeMap::<_, Vec<_>>::new(), all_pages(request, |it| waiting(Box::pin(client.act(it)))));
    for key in found.await?.keys.into_iter().map(Key) {
        if key.0.aliases.is_none() || key.0.key_state.is_none() {
            return Err(Failure::new(format!(
                "you may not see the aliases and the state of key {}",
                key.0.key_id
            ))
            .next("call as a key administrator: this needs kms:ListAliases and kms:DescribeKey"));
        }
        key.names()
            .into_iter()
            .for_each(|name| names.entry(name).or_default().push(Key(key.0.clone())));
    }
    Ok(names)
}

pub(super) async fn keys_of(client: &Client, name: &Name) -> Result<Vec<Key>, Failure> {
    Ok(search(client, &name.alias("")).await?.remove(name).unwrap_or_default())
}

pub(super) fn unknown(name: &Name) -> Failure {
    Failure::new(format!("this Region has no name '{name}'"))
        .next("`keyward tang list` shows the names")
}

/// Returns the thumbprint of the advertised signing key, by which clevis trusts the server.
pub(super) fn thumbprint<'a>(name: &Name, keys: &'a [Key]) -> Option<&'a str> {
    let signer = keys.iter().find(|it| it.is_advertised(name, Role::Sign))?;
    let ends = signer.0.aliases().iter().filter_map(|it| Name::in_alias(it));
    ends.map(|(_, end)| end).find(|it| it.len() == THUMBPRINT_CHARS)
}

pub(super) async fn list(connect: &ConnectArgs) -> Result<(), Failure> {
    let names = search(&connect.client()?, ALIAS_PREFIX).await?;
    let rows = names.iter().map(|(name, keys)| {
        let has = |state| keys.iter().any(|it| it.is_served(name) && it.is(state));
        let is_whole = Role::ALL.into_iter().all(|role| {
            keys.iter().any(|it| it.is_advertised(name, role) && it.is(KeyState::Enabled))
        });
        let state =
            match (has(KeyState::Enabled) || has(KeyState::Updating), has(KeyState::Disabled)) {
                (true, true) => "PartlyDisabled",
                (false, true) => "Disabled",
                _ if has(KeyState::PendingImport) => "PendingImport",
                _ if is_whole => "Enabled",
                _ => "Incomplete",
            };
        let exchanges = || keys.iter().filter(|it| it.has_role(Role::Exchange));
        let last = exchanges().filter_map(|it| it.0.last_used.as_deref()).max();
        let last = last.or(exchanges().any(|it| !it.0.hidden.is_empty()).then_some("unknown"));
        row![
            Name = name.to_string(),
            State = state,
            Thumbprint = thumbprint(name, keys),
            LastUnlock = last,
            Keys = keys.len()
        ]
    });
    print_list(connect.output, "Names", &Vec::from_iter(rows));
    Ok(())
}

/// The Regions of a name, and the keys that each is known to have.
type Places = BTreeMap<String, (v1::KeyReplica, BTreeSet<String>)>;

/// Switches the keys of a name in one Region, and those in `known` even if they have no alias there yet.
/// Returns what has failed, and where else these keys are.
async fn switch(
    client: &Client,
    name: &Name,
    known: BTreeSet<String>,
    enabled: bool,
) -> (Vec<String>, Places) {
    let (mut failures, mut places, mut ids) = (Vec::new(), Places::new(), known);
    let mut keys = match keys_of(client, name).await {
        Ok(keys) => keys,
        Err(failure) => return (vec![failure.message().to_owned()], places),
    };
    keys.retain(|it| it.is_served(name) || ids.contains(&it.0.key_id));
    for key in &keys {
        // Other keys can be neither used nor switched.
        let can_switch = [KeyState::Enabled, KeyState::Updating, KeyState::Disabled]
            .into_iter()
            .any(|it| key.is(it));
        match can_switch {
            true => ids.insert(key.0.key_id.clone()),
            false => ids.remove(&key.0.key_id),
        };
    }
    for id in &ids {
        failures.extend(
            all_regions::set_enabled(client, id, enabled)
                .await
                .err()
                .map(|why| format!("{id}: {why}")),
        );
    }
    for key in &keys {
        match key.replicas(client).await {
            Ok(replicas) => replicas.into_iter().for_each(|it| {
                places
                    .entry(it.region.clone())
                    .or_insert((it, BTreeSet::new()))
                    .1
                    .insert(key.0.key_id.clone());
            }),
            Err(failure) => failures.push(format!(
                "the Regions of {} are unknown: {}",
                key.0.key_id,
                failure.message()
            )),
        }
    }
    (failures, places)
}

pub(super) async fn set_enabled(
    connect: &ConnectArgs,
    name: &Name,
    enabled: bool,
) -> Result<(), Failure> {
    let (client, config) = (connect.client()?, &connect.config()?);
    let keys = keys_of(&client, name).await?;
    let own =
        keys.first().and_then(|it| it.0.key_arn.split(':').nth(3)).ok_or_else(|| unknown(name))?;
    let mut done = vec![(own.to_owned(), switch(&client, name, BTreeSet::new(), enabled).await)];
    let mut reports = Vec::<RegionReport>::new();
    // Another Region can have keys of the name that are unknown here, and further Regions for them.
    while !done.is_empty() {
        let mut next = Places::new();
        for (region, (failures, places)) in done {
            let result = match (failures.is_empty(), enabled) {
                (true, true) => "enabled, on every node".to_owned(),
                (true, false) => "disabled: every node rejects it".to_owned(),
                (false, _) => failures.join("; "),
            };
            reports.push(RegionReport { region, done: failures.is_empty(), result });
            next.extend(places);
        }
        next.retain(|region, _| reports.iter().all(|it| it.region != *region));
        let calls = next.into_iter().map(|(region, (replica, known))| async move {
            match region_client(config, &replica) {
                Ok(other) => (region, switch(&other, name, known, enabled).await),
                Err(why) => (region, (vec![why], Places::new())),
            }
        });
        done = with_spinner("waiting for other Regions", join_all(calls)).await;
    }
    if !enabled && keys.iter().any(|it| it.tag(IMPORT_TAG).is_some()) {
        reports.extend(unreached(connect, &reports).await);
    }
    print_reports(
        connect.output,
        &reports,
        "fix what the report names, and run the command again, here or in that Region",
    )
}

/// Returns the linked Regions that have no replica, but may have imported the same files.
async fn unreached(connect: &ConnectArgs, reached: &[RegionReport]) -> Vec<RegionReport> {
    let Ok(status) = async { crate::regions::status(&connect.operator()?, None).await }.await
    else {
        errln!(
            "warning: if other Regions have imported these keys too, disable the name there. Only an operator can see \
             whether there are any"
        );
        return Vec::new();
    };
    let result = "not checked: it has no replica, but may have imported the same keys. Disable the name there";
    let others =
        status.links.into_iter().filter(|link| reached.iter().all(|it| it.region != link.region));
    others
        .map(|link| RegionReport { region: link.region, done: false, result: result.to_owned() })
        .collect()
}
