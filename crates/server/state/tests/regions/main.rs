//! Several Regions replicate multi-Region keys to each other, in any order, late, twice, and after
//! losses. In the end they agree, no deleted key has come back, and every material that ever
//! encrypted still exists.

mod access_keys;
mod budgets;
mod histories;
mod identities;
mod import;
mod keys;
mod malicious;
mod objects;
mod oidc_providers;
mod principals;
mod random;
mod versions;

#[path = "../../../../../tests/support/row_versions.rs"]
mod row_versions;

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::{
    DomainKeyId, ErrorCode, KeyId, KeyMaterialId, KeyState, PrincipalArn, Region, Timestamp,
};
use keyward_sealed::{RootCopy, SealedDomainKey, SealedToken};
use keyward_state::{
    Batch, Command, Cursor, DeletionSecret, Envelope, FeedEntry, ForeignPrincipal,
    InitialProperties, Initialization, KeyUpdate, Material, MemStore, Outcome, OutsideAuthority,
    PeerRegion, Principal, PrincipalKinds, Purpose, RotationKind, State, Store, Timers, apply,
};

const NAMES: [&str; 3] = ["ap-south-1", "eu-west-1", "us-east-1"];

const DOMAIN: [u8; 16] = [9; 16];

const DAY: i64 = 86_400_000;

fn region_name(number: usize) -> Region {
    NAMES[number].parse().expect("a Region")
}

fn key(number: u8) -> KeyId {
    KeyId::from_parts(true, [number; 16])
}

fn arn(number: u8) -> PrincipalArn {
    format!("arn:aws:iam::111122223333:user/u{number}").parse().expect("an ARN")
}

fn sealed_token() -> SealedToken {
    let mut bytes = vec![1, 1];
    bytes.extend(DOMAIN);
    bytes.extend([0; 16 + 32 + 16]);
    SealedToken::from_bytes(bytes)
}

fn deletion_secret(number: usize) -> DeletionSecret {
    DeletionSecret([number as u8 + 1; 32])
}

struct TestRegion {
    number: usize,
    state: State,
    store: MemStore,
    commands: u64,
    now: i64,
    link_version: keyward_state::RegionVersion,
}

impl TestRegion {
    fn new(number: usize) -> Self {
        let mut region = Self {
            number,
            state: State::default(),
            store: MemStore::default(),
            commands: 0,
            now: 1_000_000,
            link_version: keyward_state::RegionVersion::OLDEST,
        };
        let root: keyward_sealed::RootId =
            "memory:00112233445566778899aabbccddeeff".parse().expect("a root id");
        region
            .run(Command::InitializeRegion(Box::new(Initialization {
                recovery_key: None,
                version: keyward_state::RegionVersion::OLDEST,
                purpose: Purpose::Dev,
                region: region_name(number),
                region_id: [number as u8 + 1; 16],
                timers: Timers::DEFAULT,
                ca_certificate: vec![1],
                ca_private_key: sealed_token(),
                domain_key: SealedDomainKey {
                    id: DomainKeyId::new(DOMAIN),
                    copies: vec![RootCopy { root: root.clone(), sealed: vec![1] }],
                },
                node: 1,
                root,
                operator: "arn:aws:iam::111122223333:user/op".parse().expect("an ARN"),
                operator_certificate: (vec![1], Timestamp(i64::MAX)),
                authorities: Vec::new(),
            })))
            .expect("initialized");
        let secret = deletion_secret(number);
        region.run(Command::SetDeletionSecret { secret }).expect("set");
        for other in (0..NAMES.len()).filter(|other| *other != number) {
            region.link(other).expect("linked");
        }
        region
    }

    fn link(&mut self, other: usize) -> Outcome {
        self.run(Command::AddRegion {
            peer: PeerRegion {
                version: keyward_state::RegionVersion::OLDEST,
                region: region_name(other),
                region_id: [other as u8 + 1; 16],
                ca_certificate: vec![2],
                public_key: vec![4; 65],
                endpoints: vec!["127.0.0.1:1".to_owned()],
                approved: Timestamp(0),
                is_lost: false,
                trust: None,
                cursor: Cursor::default(),
            },
        })
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.commands += 1;
        self.now += 1000;
        let mut id = [self.number as u8; 16];
        id[..8].copy_from_slice(&self.commands.to_be_bytes());
        let envelope = Envelope::new(id, Timestamp(self.now), command);
        let mut batch = Batch::default();
        let outcome = apply(&mut self.state, &mut batch, &envelope);
        row_versions::assert_readable(&batch, self.state.version());
        self.store.write(batch, true).expect("written");
        outcome
    }

    fn create(&mut self, number: u8) -> Outcome {
        let material = self.new_material();
        self.run(Command::CreateKey {
            key: key(number),
            account: "111122223333".parse().expect("an account"),
            description: String::new(),
            tags: BTreeMap::new(),
            material,
            token: sealed_token(),
            key_type: keyward_model::KeyType::default(),
            policy: None,
        })
    }

    fn new_material(&self) -> KeyMaterialId {
        let mut bytes = [self.number as u8; 32];
        bytes[..8].copy_from_slice(&self.commands.to_be_bytes());
        KeyMaterialId::new(bytes)
    }

    fn replicate(&mut self, number: u8, to: usize) -> Outcome {
        let initial = InitialProperties {
            description: "a replica".to_owned(),
            tags: BTreeMap::new(),
            policy: None,
        };
        self.run(Command::ReplicateKey { key: key(number), to: region_name(to), initial })
    }

    fn offer(&mut self, number: u8, to: usize) -> Outcome {
        let mut offer = [self.number as u8; 16];
        offer[..8].copy_from_slice(&self.commands.to_be_bytes());
        self.run(Command::OfferPrimary { key: key(number), to: region_name(to), offer })
    }

    fn introduce(&mut self, number: u8) -> Outcome {
        let material = self.new_material();
        self.run(Command::IntroduceMaterial {
            key: key(number),
            material,
            token: sealed_token(),
            kind: RotationKind::OnDemand,
        })
    }

    fn delete(&mut self, number: u8) {
        let id = key(number);
        drop(self.run(Command::ScheduleDeletion { key: id, window_days: 7 }));
        self.now += 8 * DAY;
        self.delete_if_due(id);
    }

    fn delete_if_due(&mut self, id: KeyId) {
        let due = self.state.key(&id).and_then(|key| key.deletion_date);
        if let Some(date) = due.filter(|date| date.0 <= self.now) {
            self.run(Command::DeleteKey { key: id, date }).expect("deleted");
        }
    }

    fn promote(&mut self, lost: usize) {
        let keys: Vec<KeyId> = self.state.multi_region_keys().map(|row| row.key).collect();
        self.run(Command::Promote { lost: region_name(lost), keys }).expect("promoted");
    }

    /// Merges the next `limit` changes of another Region. Returns whether there were any.
    fn pull(&mut self, other: &Self, limit: usize) -> bool {
        let from = region_name(other.number);
        let Some(peer) = self.state.peer_region(&from) else { return false };
        let history = other.state.history_id();
        let index = if peer.cursor.history == history { peer.cursor.index } else { 0 };
        let rows: Vec<FeedEntry<'_>> = other.state.feed_after(index).take(limit).collect();
        let Some((index, made)) = rows.last().map(FeedEntry::last_change) else { return false };
        let cursor = Cursor { history, index, made, run: 0 };
        let principals =
            rows.iter().filter_map(|entry| other.state.replicated_principal(entry)).collect();
        let authorities =
            rows.iter().filter_map(keyward_state::ReplicationPart::replicated_authority).collect();
        let views = rows.iter().filter_map(|entry| match entry {
            FeedEntry::Key(row) => other.state.view_of(&row.key),
            _ => None,
        });
        let keys = views
            .map(|mut view| {
                self.state.close_if_unknown(&mut view);
                let tokens = self.state.materials_to_request(&from, &view);
                KeyUpdate {
                    tokens: tokens.into_iter().map(|id| (id, sealed_token())).collect(),
                    view,
                }
            })
            .collect();
        let access_keys = self.access_key_updates(&peer.region_id, &rows);
        self.run(Command::MergeFeed {
            version: self.link_version,
            from,
            cursor,
            keys,
            principals,
            authorities,
            access_keys,
            entities: rows
                .iter()
                .filter_map(|row| match row {
                    FeedEntry::Entity(entity) => Some((*entity).clone()),
                    _ => None,
                })
                .collect(),
        })
        .expect("merged");
        true
    }

    /// Adds or removes an outside authority.
    fn set_authority(&mut self, number: u8, added: bool) -> Outcome {
        let fingerprint = [number; 32];
        self.run(match added {
            true => Command::AddAuthority {
                fingerprint,
                certificate: vec![number],
                added_by: keyward_state::Holders::default(),
            },
            false => Command::RemoveAuthority { fingerprint },
        })
    }

    /// Returns the outside authorities that the Region knows, as it replicates them.
    fn authorities(&self) -> Vec<OutsideAuthority> {
        let entries: Vec<FeedEntry<'_>> = self.state.feed_after(0).collect();
        let mut known: Vec<_> = entries
            .iter()
            .filter_map(keyward_state::ReplicationPart::replicated_authority)
            .collect();
        known.sort_by_key(|row| (row.fingerprint, row.home_id));
        known
    }

    fn create_principal(&mut self, number: u8) -> Outcome {
        let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
        self.run(Command::CreatePrincipal { arn: arn(number), kinds, certificate: None })
    }

    /// Issues a certificate. Returns the serial number if that succeeded.
    fn issue_certificate(&mut self, number: u8) -> Option<Vec<u8>> {
        let serial = [self.number as u8, number, self.commands as u8].to_vec();
        let command = Command::AddCertificate {
            arn: arn(number),
            serial: serial.clone(),
            not_after: Timestamp(i64::MAX),
        };
        self.run(command).is_ok().then_some(serial)
    }

    /// Returns a principal of the Region `home`, as this Region knows it.
    fn principal_of(&self, home: usize, number: u8) -> Option<Principal> {
        let arn = arn(number);
        let principal = match home == self.number {
            true => self.state.principal(&arn).map(|own| Principal::clone(own)),
            false => {
                let foreign = self.state.foreign_principal(&arn, &[home as u8 + 1; 16]);
                foreign.map(|row| row.principal.clone())
            }
        };
        // Feed indexes differ between Regions.
        principal.map(|principal| Principal {
            feed_index: 0,
            changed_at: Timestamp(0),
            ..principal
        })
    }

    fn key(&self, number: u8) -> Option<&keyward_state::Key> {
        self.state.key(&key(number)).map(|key| &**key)
    }

    fn is_primary(&self, number: u8) -> bool {
        self.state.multi_region(&key(number)).and_then(|row| row.primary())
            == Some(&region_name(self.number))
    }

    fn current(&self, number: u8) -> Option<KeyMaterialId> {
        self.key(number).map(|key| key.current_material().id)
    }

    /// Returns whether the key encrypts with this material, or with a later one that it encrypted
    /// with before another Region was promoted.
    fn is_rotated_to(&self, number: u8, material: KeyMaterialId) -> bool {
        self.key(number).is_some_and(|key| {
            let encrypting = key.current_material();
            let is_later = |other: &Material| encrypting.introduced > other.introduced;
            encrypting.id == material || key.material(&material).is_some_and(is_later)
        })
    }
}

struct MultiRegionTest {
    regions: Vec<TestRegion>,
    /// Materials that a Region has encrypted with.
    used: BTreeSet<(KeyId, KeyMaterialId)>,
    /// The last generation that was deleted, by Region and key.
    deletions: BTreeMap<(usize, KeyId), u64>,
    /// Issued and revoked certificates: Region, principal, and serial number.
    certificates: Vec<(usize, u8, Vec<u8>)>,
    revoked: BTreeSet<(usize, u8, Vec<u8>)>,
}

impl MultiRegionTest {
    fn new() -> Self {
        Self {
            regions: (0..NAMES.len()).map(TestRegion::new).collect(),
            used: BTreeSet::new(),
            deletions: BTreeMap::new(),
            certificates: Vec::new(),
            revoked: BTreeSet::new(),
        }
    }

    fn pull(&mut self, to: usize, from: usize, limit: usize) -> bool {
        if to == from {
            return false;
        }
        let (low, high) = self.regions.split_at_mut(to.max(from));
        let (to, from) =
            if to < from { (&mut low[to], &high[0]) } else { (&mut high[0], &low[from]) };
        to.pull(from, limit)
    }

    /// Restores all links, and runs the leaders' housekeeping, until nothing changes any more.
    fn settle(&mut self) {
        for _ in 0..200 {
            let mut moved = false;
            for to in 0..NAMES.len() {
                for from in 0..NAMES.len() {
                    moved |= self.pull(to, from, 2);
                }
            }
            for number in 0..4 {
                moved |= self.activate(number);
            }
            self.check_invariants();
            if !moved {
                return;
            }
        }
        panic!("the Regions do not converge");
    }

    /// Makes a pending material encrypt if every Region that has the key has the material.
    fn activate(&mut self, number: u8) -> bool {
        let id = key(number);
        let Some(primary) = self.regions.iter().position(|region| {
            region.is_primary(number) && region.state.open_rotations(10).contains(&id)
        }) else {
            return false;
        };
        let region = &self.regions[primary];
        let Some(pending) = region.key(number).and_then(|key| key.pending_material()) else {
            return false;
        };
        let pending = pending.id;
        let row = region.state.multi_region(&id).expect("a row");
        let related = row.replication.as_ref().expect("a key in this Region").related.clone();
        let has = |other: &TestRegion| {
            other.key(number).is_some_and(|key| key.material(&pending).is_some())
        };
        let all = self
            .regions
            .iter()
            .filter(|other| related.contains_key(&region_name(other.number)))
            .all(has);
        all && self.regions[primary]
            .run(Command::ActivateMaterial { key: id, material: pending })
            .is_ok()
    }

    /// Checks what must hold at any time.
    fn check_invariants(&mut self) {
        for (at, region) in self.regions.iter().enumerate() {
            for number in 0..4 {
                let id = key(number);
                let Some(current) = region.current(number) else { continue };
                if matches!(
                    region.key(number).map(|key| key.state),
                    Some(KeyState::Enabled | KeyState::Updating)
                ) {
                    self.used.insert((id, current));
                }
                let row = region.state.multi_region(&id).expect("a row for every key");
                let replication = row.replication.as_ref().expect("a key in this Region");
                let deleted = self.deletions.get(&(at, id)).copied().unwrap_or(0);
                assert!(replication.generation > deleted, "{id} came back in {}", NAMES[at]);
            }
        }
    }

    fn record_deletion(&mut self, at: usize, number: u8, generation: Option<u64>) {
        if self.regions[at].key(number).is_none()
            && let Some(generation) = generation
        {
            let deleted = self.deletions.entry((at, key(number))).or_default();
            *deleted = (*deleted).max(generation);
        }
    }

    fn generation(&self, at: usize, number: u8) -> Option<u64> {
        let row = self.regions[at].state.multi_region(&key(number))?;
        row.replication.as_ref().map(|replication| replication.generation)
    }

    /// Checks that all Regions have the same principals and authorities once they have received all
    /// updates.
    fn check_principals(&self) {
        for number in 0..4 {
            for home in 0..NAMES.len() {
                let replicas: Vec<_> =
                    self.regions.iter().map(|region| region.principal_of(home, number)).collect();
                assert!(
                    replicas.iter().all(|one| *one == replicas[0]),
                    "{number} of {home}: {replicas:?}"
                );
            }
        }
        let authorities: Vec<_> = self.regions.iter().map(TestRegion::authorities).collect();
        assert!(authorities.iter().all(|one| *one == authorities[0]), "{authorities:?}");
        for certificate in &self.certificates {
            let (home, number, serial) = certificate;
            for region in &self.regions {
                let principal =
                    region.principal_of(*home, *number).expect("a replicated principal");
                let record = principal.certificates.get(serial).expect("a replicated certificate");
                assert_eq!(record.revoked, self.revoked.contains(certificate));
            }
        }
    }

    /// Checks that all Regions agree once they have received all updates.
    fn check_agreement(&self) {
        self.check_principals();
        for number in 0..4 {
            let id = key(number);
            let views: Vec<_> = self
                .regions
                .iter()
                .filter(|region| region.key(number).is_some())
                .map(|region| (region, region.state.view_of(&id).expect("a view")))
                .collect();
            let Some((_, first)) = views.first() else { continue };
            let first = first.shared.as_ref().expect("shared");
            let primary = self.regions.iter().find(|region| region.is_primary(number));
            let primary = primary.and_then(|region| region.current(number));
            let primary = primary.unwrap_or(first.current);
            for (region, view) in &views {
                let shared = view.shared.as_ref().expect("shared");
                let name = NAMES[region.number];
                assert_eq!(shared.version, first.version, "{id} in {name}");
                assert_eq!(shared.related, first.related, "{id} in {name}");
                assert!(region.is_rotated_to(number, primary), "{id} in {name}");
                assert_eq!(shared.pending, first.pending, "{id} in {name}");
                assert_eq!(shared.rotation, first.rotation, "{id} in {name}");
                let set = |shared: &keyward_state::SharedProperties| -> BTreeSet<KeyMaterialId> {
                    shared.materials.iter().map(|material| material.id).collect()
                };
                assert_eq!(set(shared), set(first), "{id} in {name}");
                assert!(shared.related.contains_key(&region_name(region.number)), "{id} in {name}");
                assert!(region.key(number).is_some_and(|k| k.state != KeyState::Updating));
            }
            let primaries = self
                .regions
                .iter()
                .filter(|region| region.key(number).is_some() && region.is_primary(number));
            assert!(primaries.count() <= 1, "{id} has two primaries");
            for (region, view) in &views {
                let shared = view.shared.as_ref().expect("shared");
                for (_, material) in self.used.iter().filter(|(used, _)| *used == id) {
                    assert!(
                        shared.materials.iter().any(|known| known.id == *material),
                        "{} cannot open what {id} encrypted",
                        NAMES[region.number]
                    );
                }
            }
        }
        for region in &self.regions {
            let mut loaded = State::load(&region.store).expect("it loads");
            loaded.applied = region.state.applied;
            assert_eq!(loaded, region.state, "the store and memory differ");
        }
    }
}

/// Returns a test in which all three Regions have the key 0.
fn replicated_everywhere() -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    test.regions[0].replicate(0, 1).expect("replicated");
    test.regions[0].replicate(0, 2).expect("replicated");
    test.settle();
    assert!(test.regions.iter().all(|region| region.key(0).is_some()));
    test
}

fn error_code(outcome: Outcome) -> ErrorCode {
    outcome.expect_err("rejected").code
}

/// Merges an update, valid or not, from one Region into another.
fn merge_from(
    test: &mut MultiRegionTest,
    (from, to): (usize, usize),
    keys: Vec<KeyUpdate>,
    principals: Vec<ForeignPrincipal>,
    authorities: Vec<OutsideAuthority>,
) -> Outcome {
    let cursor = Cursor { history: [from as u8 + 1; 16], index: 999, made: Timestamp(0), run: 0 };
    let from = region_name(from);
    let access_keys = Vec::new();
    test.regions[to].run(Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from,
        cursor,
        keys,
        principals,
        authorities,
        access_keys,
        entities: Vec::new(),
    })
}
