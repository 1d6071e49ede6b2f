//! Finds the keys of names, and lists the names.

use std::collections::{BTreeMap, BTreeSet};

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::FoundKey;
use keyward_client::Client;
use keyward_model::KeyState;
pub(super) use keyward_model::well_known::TANG_BLOCK_TAG as BLOCK_TAG;
use keyward_proto::v1;
use keyward_tang::{ALIAS_PREFIX, Name, Role};
use keyward_terminal::output::print_list;
use keyward_terminal::{ConnectArgs, Failure, row};

use crate::access::all_pages;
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

    pub fn is_blocked(&self) -> bool {
        self.is(KeyState::Disabled) || self.tag(BLOCK_TAG).is_some()
    }

    pub fn is_import_of(&self, other: &Self) -> bool {
        self.tag(IMPORT_TAG).is_some_and(|it| other.tag(IMPORT_TAG) == Some(it))
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.0.key_usage.as_deref() == Some(role.usage())
    }

    /// Returns the suffixes of the key's aliases under `name`.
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
        Ok(self.replication(client).await?.regions)
    }

    pub async fn replication(
        &self,
        client: &Client,
    ) -> Result<v1::GetKeyReplicationStatusResponse, Failure> {
        let request = v1::GetKeyReplicationStatusRequest { key_id: self.0.key_id.clone() };
        match self.0.multi_region {
            Some(false) => Ok(Default::default()),
            _ => Ok(waiting(client.call(request)).await?),
        }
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
        let is_whole = Role::ALL.into_iter().all(|role| {
            keys.iter().any(|it| it.is_advertised(name, role) && it.is(KeyState::Enabled))
        });
        let served = || keys.iter().filter(|it| it.is_served(name));
        let is_open =
            |it: &Key| (it.is(KeyState::Enabled) || it.is(KeyState::Updating)) && !it.is_blocked();
        let state = match (served().any(is_open), served().any(Key::is_blocked)) {
            (true, true) => "PartlyDisabled",
            (false, true) => "Disabled",
            _ if served().any(|it| it.is(KeyState::PendingImport)) => "PendingImport",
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
