//! Makes the keys of a name. Each command takes only the steps that are missing, so it can be repeated after a
//! failure or an approval. A key is advertised only once all Regions of its name have it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use keyward_api::actions::calls;
use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::{ErrorCode, KeySpec, KeyState, Region};
use keyward_proto::v1;
use keyward_tang::{ALIAS_PREFIX, KeyFile, Name, Point, Role};
use keyward_terminal::output::{Format, errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, with_spinner};
use serde_json::json;

use super::names::{BLOCK_TAG, IMPORT_TAG, Key, NAME_TAG, keys_of, search, thumbprint, unknown};
use crate::all_regions::region_client;
use crate::{Request, waiting};

/// The tag that orders the keys which Keyward has generated.
const NUMBER_TAG: &str = "tang-number";
const FILES_MAX: usize = 200;
const REPLICA_WAIT: Duration = Duration::from_secs(150);

/// Reads the keys of a Tang server, and whether it advertises each. It hides the others with a dot.
pub(super) fn read_files(directory: &Path) -> Result<Vec<(KeyFile, bool)>, Failure> {
    let hint = "pass the server's directory of keys, such as /var/lib/tang";
    let listed = directory
        .read_dir()
        .and_then(|all| all.map(|it| Ok(it?.path())).collect::<Result<Vec<_>, _>>());
    let mut paths = listed.map_err(|error| {
        Failure::new(format!("cannot list {}: {error}", directory.display())).next(hint)
    })?;
    paths.retain(|it| it.extension().is_some_and(|it| it == "jwk"));
    paths.sort();
    if paths.len() > FILES_MAX {
        return Err(Failure::usage(format!("{} has over {FILES_MAX} keys", directory.display())));
    }
    let mut files = Vec::new();
    for path in paths {
        let input = Input::file(&path, Kind::MATERIAL).map_err(Failure::from_error)?;
        let text = input.text().map_err(Failure::from_error)?;
        let key =
            KeyFile::parse(text.as_bytes()).map_err(|why| Failure::from_error(input.error(why)))?;
        files.push((
            key,
            path.file_name().is_some_and(|it| !it.as_encoded_bytes().starts_with(b".")),
        ));
    }
    match files.iter().any(|(key, _)| key.role == Role::Exchange) {
        true => Ok(files),
        false => Err(Failure::usage(format!(
            "{} has no .jwk file with an ECMR key",
            directory.display()
        ))
        .next(hint)),
    }
}

fn number_of(key: &Key) -> u32 {
    key.tag(NUMBER_TAG).and_then(|it| it.parse().ok()).unwrap_or(0)
}

pub(super) struct Maker {
    client: Client,
    config: ClientConfig,
    format: Format,
    name: Name,
    policy: String,
    /// The keys in this Region.
    keys: Vec<Key>,
    /// The ids of further ones, which are being deleted or were never used.
    dropped: Vec<String>,
    /// The other Regions that have one of the keys.
    others: BTreeMap<String, Client>,
}

impl Maker {
    pub async fn new(connect: &ConnectArgs, name: Name) -> Result<Self, Failure> {
        let (client, config, format) = (connect.client()?, connect.config()?, connect.output);
        let account =
            waiting(Box::pin(client.act(Request::new(calls::GetCallerIdentity)))).await?.account;
        let iam = format!("arn:aws:iam::{account}");
        let policy = json!({"Version": "2012-10-17", "Statement": [
            {"Sid": "EnableIamPolicies", "Effect": "Allow", "Principal": {"AWS": format!("{iam}:root")}, "Action": "kms:*", "Resource": "*"},
            {"Sid": "OnlyTheTangServerUsesIt", "Effect": "Deny", "Principal": {"AWS": "*"}, "Action": ["kms:DeriveSharedSecret", "kms:Sign"],
                "Resource": "*", "Condition": {"ArnNotLike": {"aws:PrincipalArn": format!("{iam}:user/tang/*")}}},
        ]});
        let (policy, (keys, dropped, others)) = (policy.to_string(), Default::default());
        let mut maker = Self { client, config, format, name, policy, keys, dropped, others };
        maker.look().await?;
        maker.refuse(|key| key.tag(BLOCK_TAG).is_some())?;
        Ok(maker)
    }

    fn refuse(&self, blocks: impl Fn(&Key) -> bool) -> Result<(), Failure> {
        let Some(key) = self.keys.iter().find(|it| blocks(it)) else { return Ok(()) };
        Err(Failure::new(format!("key {} of '{}' is disabled", key.0.key_id, self.name)).next(format!(
            "if all its volumes may unlock again, first run `keyward tang enable {}`. After a theft, see \
             docs/develop/disks.md#after-a-theft",
            self.name
        )))
    }

    /// Fails if an advertised key is disabled. Only a rotation replaces that.
    fn check_advertised(&self) -> Result<(), Failure> {
        self.refuse(|key| {
            key.is_blocked() && Role::ALL.iter().any(|it| key.is_advertised(&self.name, *it))
        })
    }

    async fn look(&mut self) -> Result<(), Failure> {
        let mut keys = keys_of(&self.client, &self.name).await?;
        for key in &keys {
            // Skip this Region, which is the only one that is listed without endpoints.
            for replica in
                key.replicas(&self.client).await?.into_iter().filter(|it| !it.endpoints.is_empty())
            {
                if !self.others.contains_key(&replica.region) {
                    let client = region_client(&self.config, &replica).map_err(Failure::new)?;
                    self.others.insert(replica.region, client);
                }
            }
        }
        // The backup rule disables a key whose creation has failed.
        let dropped = keys.extract_if(.., |it| {
            !(it.is(KeyState::Enabled)
                || it.is(KeyState::PendingImport)
                || it.is(KeyState::Disabled) && it.is_served(&self.name))
        });
        self.dropped = dropped.map(|it| it.0.key_id).collect();
        self.keys = keys;
        Ok(())
    }

    fn advertised(&self, role: Role) -> Option<&Key> {
        self.keys.iter().find(|it| it.is_advertised(&self.name, role))
    }

    fn newest(&self, role: Role) -> Option<&Key> {
        self.keys
            .iter()
            .filter(|it| it.has_role(role) && number_of(it) > 0)
            .max_by_key(|it| number_of(it))
    }

    async fn create(&self, role: Role, (tag, value): (&str, String)) -> Result<String, Failure> {
        let tags = [(NAME_TAG, self.name.to_string()), (tag, value)];
        let request = v1::CreateKeyRequest {
            description: Some(format!("Tang, under {}", self.name.alias(""))),
            key_usage: Some(role.usage().to_owned()),
            key_spec: Some(KeySpec::P521.to_string()),
            origin: (tag == IMPORT_TAG).then(|| "EXTERNAL".to_owned()),
            tags: tags
                .map(|(tag, tag_value)| v1::Tag { tag_key: tag.to_owned(), tag_value })
                .into(),
            multi_region: Some(true),
            policy: Some(self.policy.clone()),
            ..Default::default()
        };
        Ok(waiting(self.client.call(request)).await?.key_metadata.unwrap_or_default().key_id)
    }

    async fn generate(&mut self, roles: Vec<Role>) -> Result<(), Failure> {
        let number = self.keys.iter().map(number_of).max().unwrap_or(0).saturating_add(1);
        for role in roles {
            self.create(role, (NUMBER_TAG, number.to_string())).await?;
        }
        self.look().await?;
        self.publish(Role::ALL.map(|role| self.newest(role))).await
    }

    pub async fn add(mut self) -> Result<(), Failure> {
        self.check_advertised()?;
        if Role::ALL.into_iter().all(|role| self.advertised(role).is_some()) {
            return Err(Failure::new(format!("the name '{}' exists already", self.name))
                .next("choose another one"));
        }
        self.generate(Role::ALL.into_iter().filter(|role| self.newest(*role).is_none()).collect())
            .await
    }

    pub async fn rotate(mut self) -> Result<(), Failure> {
        self.keys.first().ok_or_else(|| unknown(&self.name))?;
        let is_open =
            |role| self.newest(role).is_some_and(|it| !it.is_advertised(&self.name, role));
        self.generate(if Role::ALL.into_iter().any(is_open) {
            Vec::new()
        } else {
            Role::ALL.into()
        })
        .await
    }

    pub async fn replicate(mut self, region: &Region) -> Result<(), Failure> {
        self.check_advertised()?;
        let first =
            self.keys.iter().find(|it| !it.is_blocked()).ok_or_else(|| unknown(&self.name))?;
        if first.0.key_arn.split(':').nth(3) == Some(region.as_str()) {
            return Err(
                Failure::usage(format!("{region} is this Region")).next("name a linked Region")
            );
        }
        self.add_replica(first, region.as_str()).await?;
        self.look().await?;
        self.publish(Role::ALL.map(|role| self.advertised(role))).await
    }

    pub async fn import(
        mut self,
        files: &[(KeyFile, bool)],
        without: &[Region],
    ) -> Result<(), Failure> {
        self.refuse(Key::is_blocked)?;
        for (file, _) in files {
            let holders = search(&self.client, &file.point.thumbprints()[0]).await?;
            // Otherwise its volumes would still open after one of the two names is disabled.
            if let Some(other) = holders.keys().find(|it| **it != self.name) {
                return Err(Failure::new(format!("these keys were imported as '{other}' already"))
                    .next("use that name"));
            }
        }
        let mut advertised =
            Role::ALL.map(|role| self.advertised(role).map(|it| it.0.key_id.clone()));
        let (mut done, mut has_asked) = (Vec::new(), false);
        for (file, is_advertised) in files {
            let [thumbprint, _] = file.point.thumbprints();
            let known = self.keys.iter().find(|it| it.tag(IMPORT_TAG) == Some(&thumbprint));
            if done.contains(&file.point) {
                continue;
            }
            let key_id = match known {
                Some(key) => key.0.key_id.clone(),
                None => self.create(file.role, (IMPORT_TAG, thumbprint)).await?,
            };
            if known.is_none_or(|it| it.is(KeyState::PendingImport)) {
                if !std::mem::replace(&mut has_asked, true) {
                    self.check_not_blocked_elsewhere(&key_id, files, without).await?;
                }
                let request =
                    crate::keys::import::wrap(&self.client, key_id.clone(), &file.material, None)
                        .await?;
                waiting(self.client.call(request)).await?;
            }
            let place = &mut advertised[usize::from(file.role == Role::Sign)];
            *place = place.take().or(is_advertised.then_some(key_id));
            done.push(file.point);
        }
        self.look().await?;
        if advertised.contains(&None) {
            errln!(
                "warning: these files advertise no pair of keys. To bind new volumes, run `keyward tang rotate {}`",
                self.name
            );
        }
        self.publish(
            advertised.map(|id| self.keys.iter().find(|it| Some(&it.0.key_id) == id.as_ref())),
        )
        .await
    }

    /// An import must not let a blocked machine unlock here. It does not ask the Regions in `without`.
    async fn check_not_blocked_elsewhere(
        &self,
        key_id: &str,
        files: &[(KeyFile, bool)],
        without: &[Region],
    ) -> Result<(), Failure> {
        let request = v1::GetKeyReplicationStatusRequest { key_id: key_id.to_owned() };
        let status = waiting(self.client.call(request)).await?;
        let is_of_files = |key: &Key| {
            files.iter().any(|(it, _)| key.tag(IMPORT_TAG) == Some(&it.point.thumbprints()[0]))
        };
        let linked =
            status.regions.into_iter().chain(status.other_links.unwrap_or_default().regions);
        let is_asked = |region: &str| without.iter().all(|it| it.as_str() != region);
        for place in linked.filter(|it| !it.endpoints.is_empty() && is_asked(&it.region)) {
            let (client, region) =
                (region_client(&self.config, &place).map_err(Failure::new)?, place.region);
            let names = search(&client, ALIAS_PREFIX).await.map_err(|failure| {
                failure.about(format!("{region} may have blocked these keys")).next(format!(
                    "run this command again once {region} responds. If it is lost, and no stolen disk is \
                     bound to these keys, pass --without-region {region}"
                ))
            })?;
            for (name, keys) in names {
                if keys.iter().any(|it| it.is_blocked() && is_of_files(it)) {
                    return Err(Failure::new(format!("these keys are disabled in {region}, as '{name}'"))
                        .next(format!("if their machines may unlock again, first run `keyward tang enable {name}` there")));
                }
            }
        }
        Ok(())
    }

    async fn add_replica(&self, key: &Key, region: &str) -> Result<(), Failure> {
        let replicas = key.replicas(&self.client).await?;
        if replicas.iter().all(|it| it.region != region) {
            let tags = key.0.tags.clone().into_iter().flatten();
            let request = v1::ReplicateKeyRequest {
                key_id: key.0.key_id.clone(),
                replica_region: region.to_owned(),
                description: key.0.description.clone(),
                tags: tags.map(|(tag_key, tag_value)| v1::Tag { tag_key, tag_value }).collect(),
                policy: Some(self.policy.clone()),
                ..Default::default()
            };
            let primary =
                replicas.iter().find(|it| it.primary).and_then(|it| self.others.get(&it.region));
            waiting(primary.unwrap_or(&self.client).call(request)).await?;
        }
        Ok(())
    }

    /// Returns a key's thumbprints. Volumes need an alias that ends with each of them.
    async fn thumbprints(&self, key: &Key) -> Result<Vec<String>, Failure> {
        if key.is(KeyState::PendingImport) {
            let is_thumbprint = |end: &&str| Role::ALL.iter().all(|role| role.name() != *end);
            return Ok(key.ends(&self.name).filter(is_thumbprint).map(str::to_owned).collect());
        }
        let request =
            v1::GetPublicKeyRequest { key_id: key.0.key_id.clone(), ..Default::default() };
        let point = Point::from_der(&waiting(self.client.call(request)).await?.public_key);
        Ok(point
            .ok_or_else(|| Failure::new(format!("key {} is not on P-521", key.0.key_id)))?
            .thumbprints()
            .into())
    }

    /// Gives all keys their replicas and aliases, and then advertises these two. This Region comes last.
    async fn publish(&self, advertised: [Option<&Key>; 2]) -> Result<(), Failure> {
        let mut aliases = Vec::new();
        // A former key that somebody has disabled gets no replica, which would be enabled.
        for key in self.keys.iter().filter(|it| !it.is_blocked()) {
            for region in self.others.keys() {
                self.add_replica(key, region).await?;
            }
            aliases.extend(self.thumbprints(key).await?.into_iter().map(|end| (end, key)));
        }
        let roles = Role::ALL
            .into_iter()
            .zip(advertised)
            .filter_map(|(role, key)| Some((role.name().to_owned(), key?)));
        for aliases in [aliases, roles.collect()] {
            for (region, client) in &self.others {
                // Unlike that of a later call, this error says which Region is away.
                if let Err(failure) = keys_of(client, &self.name).await {
                    let next = "if `keyward region status` shows that it is away, run this command again once it is back";
                    return Err(failure.about(region).next(next));
                }
                let set =
                    with_spinner("waiting for another Region", self.set_aliases(client, &aliases))
                        .await;
                set.map_err(|failure| failure.about(region))?;
            }
            self.set_aliases(&self.client, &aliases).await?;
        }
        let mut without_material = Vec::new();
        for (region, client) in &self.others {
            let keys = keys_of(client, &self.name).await?;
            without_material.extend(
                keys.iter()
                    .any(|it| it.is(KeyState::PendingImport) && it.is_served(&self.name))
                    .then_some(region.as_str()),
            );
        }
        if !without_material.is_empty() {
            errln!(
                "warning: imported keys do not replicate: run `keyward tang import` in {} too",
                without_material.join(", ")
            );
        }
        let keys = keys_of(&self.client, &self.name).await?;
        let shown = fields![
            Name = self.name.to_string(),
            Thumbprint = thumbprint(&self.name, &keys),
            Keys = keys.len(),
            OtherRegions = Vec::from_iter(self.others.keys())
        ];
        print_fields(self.format, &shown);
        Ok(())
    }

    fn knows(&self, other: &Key) -> bool {
        self.dropped.contains(&other.0.key_id)
            || self.keys.iter().any(|it| it.0.key_id == other.0.key_id || it.is_import_of(other))
    }

    async fn set_aliases(
        &self,
        client: &Client,
        aliases: &[(String, &Key)],
    ) -> Result<(), Failure> {
        let (present, until) =
            (keys_of(client, &self.name).await?, RealEnv.boot_now() + REPLICA_WAIT);
        for (end, key) in aliases {
            let (alias_name, target_key_id) = (self.name.alias(end), key.0.key_id.clone());
            match present.iter().find(|it| it.ends(&self.name).any(|it| it == end)) {
                // Each Region may have imported the same key by itself.
                Some(target) if target.0.key_id == target_key_id || target.is_import_of(key) => {}
                // Otherwise this would take over a name that was added in that Region by itself.
                Some(target) if !self.knows(target) => {
                    return Err(Failure::new(format!(
                        "{alias_name} leads to key {}, which this Region lacks",
                        target.0.key_id
                    ))
                    .next("run the command in the Region of that key, or use another name"));
                }
                Some(_) => client
                    .call(v1::UpdateAliasRequest { alias_name, target_key_id })
                    .await
                    .map(drop)?,
                None => {
                    let request = v1::CreateAliasRequest { alias_name, target_key_id };
                    while let Err(error) = client.call(request.clone()).await {
                        let is_on_its_way =
                            error.code.as_deref() == Some(ErrorCode::NotFoundException.name());
                        if !is_on_its_way || RealEnv.boot_now() > until {
                            return Err(error.into());
                        }
                        RealEnv.sleep(Duration::from_millis(200)).await;
                    }
                }
            }
        }
        Ok(())
    }
}
