//! Blocks a name in every Region that may have its keys, and undoes that.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyward_client::Client;
use keyward_model::KeyState;
use keyward_proto::v1;
use keyward_tang::{ALIAS_PREFIX, Name};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};

use super::names::{BLOCK_TAG, IMPORT_TAG, Key, keys_of, search, unknown};
use crate::all_regions::{self, RegionReport, print_reports, region_client};

/// The keys to enable or disable in one Region.
#[derive(Default)]
struct Wanted {
    /// Whether the Region has replicas of the name's keys. If not, an identical name there is
    /// unrelated.
    has_name: bool,
    /// Replicas, which may have no alias there yet.
    ids: BTreeSet<String>,
    /// Thumbprints of imported keys. The Region may have imported them by itself, under any name.
    imports: BTreeSet<String>,
}

/// The result of enabling or disabling keys in one Region.
#[derive(Default)]
struct Switched {
    has_keys: bool,
    failures: Vec<String>,
    remarks: Vec<String>,
    /// The Regions to which its keys lead.
    next: BTreeMap<String, (v1::KeyReplica, Wanted)>,
}

impl Switched {
    fn failed(why: String) -> Self {
        Self { failures: vec![why], ..Self::default() }
    }

    fn wanted_in(&mut self, region: v1::KeyReplica) -> &mut Wanted {
        &mut self.next.entry(region.region.clone()).or_insert((region, Wanted::default())).1
    }

    fn follow(&mut self, key: &Key, status: v1::GetKeyReplicationStatusResponse) {
        let (id, import) = (&key.0.key_id, key.tag(IMPORT_TAG).map(str::to_owned));
        for replica in status.regions {
            let wanted = self.wanted_in(replica);
            wanted.has_name = true;
            wanted.ids.insert(id.clone());
            wanted.imports.extend(import.clone());
        }
        match (import, status.other_links) {
            (None, _) => {}
            (Some(import), Some(links)) => {
                for link in links.regions {
                    self.wanted_in(link).imports.insert(import.clone());
                }
            }
            (Some(_), None) => self.failures.push(format!(
                "linked Regions may have imported {id} too, and you cannot see them from here"
            )),
        }
    }
}

async fn find(client: &Client, name: &Name, wanted: &Wanted) -> Result<Vec<Key>, Failure> {
    let text = if wanted.imports.is_empty() { name.alias("") } else { ALIAS_PREFIX.to_owned() };
    let is_import = |it: &Key| it.tag(IMPORT_TAG).is_some_and(|it| wanted.imports.contains(it));
    let mut found = Vec::new();
    for (own, keys) in search(client, &text).await? {
        if wanted.has_name && own == *name || keys.iter().any(is_import) {
            let counts = |it: &Key| {
                it.is_served(&own)
                    || it.tag(IMPORT_TAG).is_some()
                    || wanted.ids.contains(&it.0.key_id)
            };
            found.extend(keys.into_iter().filter(counts));
        }
    }
    Ok(found)
}

/// Blocks a key, or undoes that. Returns what the report must add.
async fn switch_key(client: &Client, key: &Key, enabled: bool) -> Result<Option<String>, String> {
    let (key_id, tag_key) = (key.0.key_id.clone(), BLOCK_TAG.to_owned());
    let (is_marked, has_material) =
        (key.tag(BLOCK_TAG).is_some(), !key.is(KeyState::PendingImport));
    if key.is(KeyState::PendingDeletion) || key.is(KeyState::PendingReplicaDeletion) {
        // Cancelling the deletion leaves the key disabled anyway.
        return Ok(None);
    }
    if key.is(KeyState::Disabled) && !is_marked {
        // Somebody has disabled this key alone, perhaps because a stolen disk is bound to it.
        let remark = format!("{key_id} stays disabled, because `tang disable` has not disabled it");
        return Ok(enabled.then_some(remark));
    }
    if enabled && !is_marked {
        return Ok(None);
    }
    if enabled {
        if has_material {
            all_regions::set_enabled(client, &key_id, true).await?;
        }
        let request = v1::UntagResourceRequest { key_id, tag_keys: vec![tag_key] };
        return client.call(request).await.map(|_| None).map_err(|error| error.to_string());
    }
    // Disabling it again would take its tag away.
    if has_material && !key.is(KeyState::Disabled) {
        all_regions::set_enabled(client, &key_id, false).await?;
    }
    if is_marked {
        return Ok(None);
    }
    let tags = vec![v1::Tag { tag_key, tag_value: "true".to_owned() }];
    match client.call(v1::TagResourceRequest { key_id: key_id.clone(), tags }).await {
        Ok(_) => Ok(None),
        // A tag may need an approval, and blocking a machine must not wait for one.
        Err(_) if has_material => Ok(Some(format!(
            "{key_id} could not be tagged, so only `keyward key enable` enables it again"
        ))),
        Err(error) => Err(error.to_string()),
    }
}

async fn switch(client: &Client, name: &Name, wanted: Wanted, enabled: bool) -> Switched {
    let keys = match find(client, name, &wanted).await {
        Ok(keys) => keys,
        Err(failure) => return Switched::failed(failure.message().to_owned()),
    };
    let mut done =
        Switched { has_keys: wanted.has_name || !keys.is_empty(), ..Switched::default() };
    for key in &keys {
        match switch_key(client, key, enabled).await {
            Ok(remark) => done.remarks.extend(remark),
            Err(why) => done.failures.push(format!("{}: {why}", key.0.key_id)),
        }
    }
    // These have no tag by which the name would find them, so `enable` leaves them alone.
    for id in wanted.ids.iter().filter(|id| !enabled && keys.iter().all(|it| it.0.key_id != **id)) {
        let failure = all_regions::set_enabled(client, id, false).await.err();
        done.failures.extend(failure.map(|why| format!("{id}: {why}")));
    }
    for key in &keys {
        match key.replication(client).await {
            Ok(status) => done.follow(key, status),
            Err(failure) => done.failures.push(format!(
                "the Regions of {} are unknown: {}",
                key.0.key_id,
                failure.message()
            )),
        }
    }
    done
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
    let here = Wanted { has_name: true, ..Wanted::default() };
    let mut done = vec![(own.to_owned(), switch(&client, name, here, enabled).await)];
    let mut reports = Vec::<RegionReport>::new();
    // Another Region can have keys of the name that are unknown here, and further Regions for them.
    while !done.is_empty() {
        let mut further = Switched::default();
        for (region, Switched { has_keys, failures, remarks, next }) in done {
            let result = match (failures.is_empty(), has_keys, enabled) {
                (false, ..) => failures.join("; "),
                (true, false, _) => "has none of these keys".to_owned(),
                (true, true, true) => "enabled, on every node".to_owned(),
                (true, true, false) => "disabled: every node rejects it".to_owned(),
            };
            let result = [result].into_iter().chain(remarks).collect::<Vec<_>>().join("; ");
            reports.push(RegionReport { region, done: failures.is_empty(), result });
            for (place, more) in next.into_values() {
                let wanted = further.wanted_in(place);
                wanted.has_name |= more.has_name;
                wanted.ids.extend(more.ids);
                wanted.imports.extend(more.imports);
            }
        }
        further.next.retain(|region, _| reports.iter().all(|it| it.region != *region));
        let calls = further.next.into_iter().map(|(region, (place, wanted))| async move {
            match region_client(config, &place) {
                Ok(other) => (region, switch(&other, name, wanted, enabled).await),
                Err(why) => (region, Switched::failed(why)),
            }
        });
        done = with_spinner("waiting for other Regions", join_all(calls)).await;
    }
    print_reports(
        connect.output,
        &reports,
        "fix what the report names, and run the command again, here or in that Region",
    )
}
