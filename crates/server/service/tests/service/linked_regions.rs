//! The feed and the export of key material, between two Regions of one node each.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{CreateKeyRequest, ReplicateKeyRequest, Response};
use keyward_audit::{Filter, RealFiles};
use keyward_authority::Issuer;
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError};
use keyward_raft::BoxFuture;
use keyward_regions::{
    LocalRegion, MATERIALS_PER_BATCH, PullRequest, RegionRequest, RegionResponse, RegionTransport,
    WantedMaterials, decode, encode, pull, serve_pull,
};
use keyward_service::{AccessKeyScope, SigningKey, parse_link_trust};
use keyward_service::{Call, Kms, Pipeline};
use keyward_state::{Command, Cursor, ImportOptions, PeerRegion, RegionVersion, codec};
use keyward_state::{SecretRenewal, SigningScopes, day_of};

use crate::access_keys::user;
use crate::common::USER;
use crate::common::{OPERATOR, TIMEOUT, caller, named_region_of_one};

const PRIMARY: &str = "eu-west-1";
const REPLICA: &str = "us-east-1";

/// Two Regions that have approved each other. Neither pulls unless the test does.
struct LinkedRegions {
    primary: Arc<Kms<RealEnv>>,
    replica: Arc<Kms<RealEnv>>,
    directory: tempfile::TempDir,
}

impl LinkedRegions {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let start = async |name| named_region_of_one(name, &directory.path().join(name)).await;
        let (primary, replica) = tokio::join!(start(PRIMARY), start(REPLICA));
        let operator = caller(OPERATOR, Issuer::Own);
        for (own, other) in [(&primary, &replica), (&replica, &primary)] {
            let bundle = other
                .operate("GetPeerBundle", &operator, TIMEOUT, |call| other.links.peer_bundle(call))
                .await
                .unwrap();
            let (authority, endpoints) = (bundle.ca_certificate, bundle.endpoints);
            own.operate("AddRegion", &operator, TIMEOUT, |call| {
                own.links.add_region(call, authority, &bundle.attestation, endpoints, None)
            })
            .await
            .unwrap();
        }
        Self { primary, replica, directory }
    }

    /// Creates a multi-Region key, and calls ReplicateKey.
    async fn replicated_key(&self, origin: &str) -> KeyId {
        let pipeline = Pipeline::new(Arc::clone(&self.primary));
        let call = |request| pipeline.handle(Call::new(user(&self.primary), request, TIMEOUT));
        let is_external = origin == "EXTERNAL";
        let origin = Some(origin.to_owned());
        let create = CreateKeyRequest { multi_region: Some(true), origin, ..Default::default() };
        let Response::CreateKey(created) = &call(create.into()).await.unwrap() else {
            unreachable!("response type does not match the operation")
        };
        let key_id = created.key_metadata.as_ref().unwrap().key_id.clone();
        let (key, replica_region) = (key_id.parse().unwrap(), REPLICA.to_owned());
        if is_external {
            self.import(key).await;
        }
        let replicate = ReplicateKeyRequest { key_id, replica_region, ..Default::default() };
        call(replicate.into()).await.unwrap();
        key
    }

    /// Imports a placeholder as the material of a key. A real import would generate an RSA key.
    async fn import(&self, key: KeyId) {
        let token = self.primary.node().state().region_key().as_ref().unwrap().private_key.clone();
        let options = ImportOptions::default();
        let material = KeyMaterialId::new([1; 32]);
        let command = Command::ImportMaterial { key, material, token, options };
        LocalRegion::change(&*self.primary.links, command).await.unwrap();
    }

    fn all_materials(&self, key: KeyId) -> WantedMaterials {
        let shared = self.primary.node().state().view_of(&key).unwrap().shared.unwrap();
        let materials = shared.materials.iter().map(|material| material.id).collect();
        WantedMaterials { key, materials, version: shared.version.clone() }
    }

    /// Returns a request for all materials of a key.
    fn materials_request(&self, key: KeyId) -> RegionRequest {
        let WantedMaterials { materials, version, .. } = self.all_materials(key);
        RegionRequest::Materials { key, materials, version }
    }

    /// Requests all materials of these keys in one batch.
    async fn export_batch(&self, keys: &[KeyId]) -> RegionResponse {
        let wanted = keys.iter().map(|key| self.all_materials(*key)).collect();
        self.ask(&RegionRequest::MaterialBatch { wanted }).await
    }

    /// Requests all materials of a key.
    async fn export(&self, key: KeyId) -> RegionResponse {
        self.ask(&self.materials_request(key)).await
    }

    /// Like [`Self::send`], but retries if the lease expires on a busy machine.
    async fn ask(&self, request: &RegionRequest) -> RegionResponse {
        for _ in 0..1000 {
            match self.send(request).await {
                Ok(RegionResponse::NotLeader) => {}
                Err(error) if error.code == ErrorCode::DependencyTimeoutException => {}
                Ok(RegionResponse::Rejected(reason)) if reason.contains("lost its lease") => {}
                response => return response.unwrap(),
            }
            RealEnv.sleep(Duration::from_millis(50)).await;
        }
        unreachable!("the only voter renews its lease")
    }

    /// Sends a request from the replica Region to the primary Region.
    async fn send(&self, request: &RegionRequest) -> Result<RegionResponse, KmsError> {
        let id = self.replica.node().state().region.as_ref().unwrap().region_id;
        let sent =
            self.primary.links.handle_region_request(REPLICA.parse().unwrap(), id, encode(request));
        Ok(decode(&sent.await?).unwrap())
    }
}

/// Polls until `find` returns a value, for at most a minute.
async fn eventually<T: Send>(find: impl Fn() -> Option<T> + Sync) -> Option<T> {
    let found = async {
        loop {
            if let Some(value) = find() {
                return value;
            }
            RealEnv.sleep(Duration::from_millis(10)).await;
        }
    };
    RealEnv.timeout(6 * TIMEOUT, found).await
}

#[tokio::test]
async fn a_request_from_a_connection_of_a_replaced_authority_gets_no_answer() {
    let regions = LinkedRegions::start().await;
    let (own, other) = (regions.primary.node().state(), regions.replica.node().state());
    let public_key = other.region_key().as_ref().unwrap().public_key.clone();
    let send = async |authority: &[u8]| {
        let request = encode(&RegionRequest::HasBundle { public_key: public_key.clone() });
        let (region, authority) = (REPLICA.parse().unwrap(), Some(Arc::new(authority.to_vec())));
        let links = &regions.primary.links;
        let sent = links.handle_certified_request(region, other.region_id(), authority, request);
        sent.await.map(|bytes| decode::<RegionResponse>(&bytes).unwrap())
    };
    // The lease can expire on a busy machine.
    let current = &own.peer_region(&REPLICA.parse().unwrap()).unwrap().ca_certificate;
    let answer = loop {
        assert!(send(b"replaced").await.is_err());
        match send(current).await {
            Ok(answer) => break answer,
            Err(error) => assert!(!error.message.contains("was replaced"), "{error}"),
        }
        RealEnv.sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(answer, RegionResponse::Accepted);
    let earlier = regions.ask(&RegionRequest::HasBundle { public_key: vec![4; 65] }).await;
    assert!(matches!(earlier, RegionResponse::Rejected(_)), "{earlier:?}");
}

#[tokio::test]
async fn a_link_with_a_region_below_version_18_is_paused_in_both_directions() {
    let regions = Arc::new(LinkedRegions::start().await);
    let pull = PullRequest {
        awaits_backup: false,
        without_keys: false,
        own_head: 0,
        missing_objects: keyward_regions::MissingObjects::default(),
        applied: Cursor::default(),
        after: None,
        wait_ms: 0,
        limit: 256,
        history: [0; 16],
    };
    let (pull, id) = (RegionRequest::Pull(pull), regions.replica.node().state().region_id());
    let answer = async |version| loop {
        let (links, request) = (&regions.primary.links, codec::encode_for(version, &pull).unwrap());
        // The lease can expire on a busy machine.
        let sent = links.handle_region_request(REPLICA.parse().unwrap(), id, request).await;
        match sent.map(|bytes| decode(&bytes).unwrap()) {
            Ok(RegionResponse::NotLeader) => {}
            Err(error) if error.code == ErrorCode::DependencyTimeoutException => {}
            answer => break answer,
        }
        RealEnv.sleep(Duration::from_millis(50)).await;
    };
    let old = RegionVersion::new(17);
    let error = answer(old).await.unwrap_err();
    assert!(error.message.contains("the link is paused, because us-east-1"), "{error}");
    let page = answer(RegionVersion::OLDEST_SERVED).await.unwrap();
    assert!(matches!(page, RegionResponse::Page(_)), "{page:?}");

    // The binary of the other Region rejects the request, or responds in its Region's version.
    let too_new = Err(codec::CodecError::Schema(18).to_string());
    for response in [too_new, Ok(codec::encode_for(old, &page).unwrap())] {
        let (links, primary) = (&regions.replica.links, PRIMARY.parse().unwrap());
        LocalRegion::links(&**links).update(&primary, |link| link.failing = None);
        let is_reported = async {
            let paused = "the link is paused, because eu-west-1";
            while !links.link_status()[0].failing.as_ref().is_some_and(|it| it.contains(paused)) {
                RealEnv.sleep(Duration::from_millis(20)).await;
            }
        };
        let pulls = async {
            loop {
                let transport = Arc::new(FixedResponse(response.clone()));
                keyward_regions::pull(Arc::clone(links), transport, primary.clone()).await;
                RealEnv.sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = is_reported => {}
            () = pulls => {}
        }
        assert!(regions.replica.node().state().peer_region(&primary).unwrap().is_unread());
    }
}

/// A transport to a Region that always gives the same response.
struct FixedResponse(Result<Vec<u8>, String>);

impl RegionTransport for FixedResponse {
    fn call(
        &self,
        _: Arc<PeerRegion>,
        _: String,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(std::future::ready(self.0.clone()))
    }

    fn needs_identity(&self, _: i64) -> bool {
        false
    }

    fn set_identity(&self, _: Vec<Vec<u8>>, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn an_export_of_key_material_is_audited() {
    let regions = LinkedRegions::start().await;
    let key = regions.replicated_key("AWS_KMS").await;
    let response = regions.export(key).await;
    let RegionResponse::Materials(sealed) = response else { panic!("{response:?}") };

    let trail = regions.directory.path().join(PRIMARY);
    let record = eventually(|| {
        keyward_audit::read(Arc::new(RealFiles), &trail, Filter::default())
            .unwrap()
            .flatten()
            .map(|entry| entry.line)
            .find(|line| line.contains("ExportKeyMaterial"))
    });
    let record = record.await.expect("the export has no record");
    for expected in [REPLICA, &key.to_string(), &sealed[0].material.to_string()] {
        assert!(record.contains(expected), "{expected} is not in {record}");
    }
}

#[tokio::test]
async fn no_key_material_is_exported_without_a_record() {
    let regions = LinkedRegions::start().await;
    let key = regions.replicated_key("AWS_KMS").await;
    regions.primary.audit().close(&RealEnv).await;
    for response in [regions.export(key).await, regions.export_batch(&[key]).await] {
        let RegionResponse::Rejected(reason) = response else {
            panic!("the material was exported")
        };
        assert!(reason.contains("cannot write its audit trail"), "{reason}");
    }
}

#[tokio::test]
async fn a_batch_omits_what_must_not_leave_and_records_each_other_key() {
    let regions = LinkedRegions::start().await;
    let mut keys = Vec::new();
    for origin in ["AWS_KMS", "EXTERNAL", "AWS_KMS"] {
        keys.push(regions.replicated_key(origin).await);
    }
    let too_many = regions.export_batch(&[keys[0]; MATERIALS_PER_BATCH + 1]).await;
    assert!(matches!(&too_many, RegionResponse::Rejected(why) if why.contains("at most 256")));
    let response = regions.export_batch(&keys).await;
    let RegionResponse::MaterialBatch { omitted, .. } = response else { panic!("{response:?}") };
    assert_eq!(omitted, [keys[1]].into());

    regions.primary.audit().close(&RealEnv).await;
    let trail = regions.directory.path().join(PRIMARY);
    let records = keyward_audit::read(Arc::new(RealFiles), &trail, Filter::default()).unwrap();
    let exports: String =
        records.flatten().map(|it| it.line).filter(|it| it.contains("ExportKeyMaterial")).collect();
    let recorded: Vec<_> = keys.iter().map(|key| exports.contains(&key.to_string())).collect();
    assert_eq!(recorded, [true, false, true]);
}

#[tokio::test]
async fn the_material_of_a_key_with_origin_external_is_never_exported() {
    let regions = LinkedRegions::start().await;
    let key = regions.replicated_key("EXTERNAL").await;
    let response = regions.export(key).await;
    let RegionResponse::Rejected(reason) = response else { panic!("{response:?}") };
    assert!(reason.contains("never leaves this Region"), "{reason}");
}

#[tokio::test]
async fn a_leader_without_a_lease_serves_neither_the_feed_nor_key_material() {
    let regions = LinkedRegions::start().await;
    let materials = regions.materials_request(regions.replicated_key("AWS_KMS").await);
    let feed = PullRequest {
        awaits_backup: false,
        without_keys: false,
        own_head: 0,
        missing_objects: keyward_regions::MissingObjects::default(),
        applied: Cursor::default(),
        after: None,
        wait_ms: 0,
        limit: 1,
        history: [0; 16],
    };

    // The test has one thread. The node cannot renew its lease until the test yields.
    while regions.primary.node().still_serving() {
        #[allow(clippy::disallowed_methods, reason = "blocks the node's tasks on purpose")]
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(regions.primary.node().leads());
    let response = serve_pull(&*regions.primary.links, &REPLICA.parse().unwrap(), &feed).await;
    assert_eq!(response, RegionResponse::NotLeader);
    for request in [RegionRequest::Pull(feed), materials] {
        let error = regions.send(&request).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::DependencyTimeoutException);
    }
}

/// A transport to the primary Region that rejects the requests which a function selects.
struct RejectingTransport<F>(Arc<LinkedRegions>, F);

impl<F: Fn(RegionRequest) -> bool + Send + Sync + 'static> RegionTransport
    for RejectingTransport<F>
{
    fn call(
        &self,
        _: Arc<PeerRegion>,
        _: String,
        body: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            if self.1(decode(&body).unwrap()) {
                return Ok(encode(&RegionResponse::Rejected("the material is damaged".to_owned())));
            }
            // The bytes are passed on as they are, because their schema is the version of the link.
            let (links, id) = (&self.0.primary.links, self.0.replica.node().state().region_id());
            let response = links.handle_region_request(REPLICA.parse().unwrap(), id, body).await;
            response.map_err(|error| error.to_string())
        })
    }

    fn needs_identity(&self, _: i64) -> bool {
        false
    }

    fn set_identity(&self, _: Vec<Vec<u8>>, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// Lets the replica Region pull until the test ends.
fn start_pulling(
    regions: &Arc<LinkedRegions>,
    rejects: impl Fn(RegionRequest) -> bool + Send + Sync + 'static,
) {
    let transport: Arc<dyn RegionTransport> =
        Arc::new(RejectingTransport(Arc::clone(regions), rejects));
    let links = Arc::clone(&regions.replica.links);
    RealEnv.spawn(async move {
        // `pull` returns if the lease expires on a busy machine.
        loop {
            pull(Arc::clone(&links), Arc::clone(&transport), PRIMARY.parse().unwrap()).await;
            RealEnv.sleep(Duration::from_millis(10)).await;
        }
    });
}

#[tokio::test]
async fn the_keys_of_a_page_need_no_requests_of_their_own() {
    let regions = Arc::new(LinkedRegions::start().await);
    let keys = [regions.replicated_key("AWS_KMS").await, regions.replicated_key("AWS_KMS").await];
    start_pulling(&regions, |request| matches!(request, RegionRequest::Materials { .. }));
    let node = regions.replica.node();
    let arrived = eventually(|| keys.iter().all(|it| node.state().key(it).is_some()).then_some(()));
    arrived.await.expect("the keys were not replicated");
}

#[tokio::test]
async fn a_rejected_material_does_not_stop_later_changes() {
    let regions = Arc::new(LinkedRegions::start().await);
    let rejected = regions.replicated_key("AWS_KMS").await;
    let later = regions.replicated_key("AWS_KMS").await;
    start_pulling(&regions, move |request| match request {
        RegionRequest::Materials { key, .. } => key == rejected,
        RegionRequest::MaterialBatch { wanted } => wanted.iter().any(|it| it.key == rejected),
        _ => false,
    });

    let node = regions.replica.node();
    let state = eventually(|| Some(node.state()).filter(|state| state.key(&later).is_some()));
    let state = state.await.expect("the later key was not replicated");
    assert!(state.key(&rejected).is_none());
    // The cursor stays before the rejected key, so the next pull retries that key.
    assert_eq!(state.peer_region(&PRIMARY.parse().unwrap()).unwrap().cursor, Cursor::default());
}

/// Narrows the link of the primary Region, and creates an access key there. Returns its id and secret.
async fn access_key_behind_a_narrow_link(kms: &Arc<Kms<RealEnv>>) -> (String, String) {
    let operator = caller(OPERATOR, Issuer::Own);
    let trust = parse_link_trust(&["111122223333".to_owned()], "replicated").unwrap();
    kms.operate("TrustRegion", &operator, TIMEOUT, |call| {
        kms.links.trust_region(call, REPLICA, Some(trust))
    })
    .await
    .unwrap();
    let created = kms.operate("CreateAccessKey", &operator, TIMEOUT, |call| {
        kms.identities.create_access_key(call, USER, AccessKeyScope::LinkedRegions)
    });
    let (id, secret) = created.await.unwrap();
    (id, secret.to_string())
}

#[tokio::test]
async fn a_region_with_a_narrow_link_gets_no_secret_and_no_signing_key_for_iam() {
    let regions = LinkedRegions::start().await;
    let (id, _) = access_key_behind_a_narrow_link(&regions.primary).await;
    let secrets = regions.ask(&RegionRequest::AccessKeySecrets(vec![id.clone()])).await;
    assert_eq!(secrets, RegionResponse::AccessKeySecrets(Vec::new()));

    let request = |count, services: &[&str]| RegionRequest::SigningKeys {
        ids: vec![id.clone(); count],
        services: services.iter().map(ToString::to_string).collect(),
    };
    let response = regions.ask(&request(1, &["kms"])).await;
    let RegionResponse::AccessKeySecrets(sealed) = response else { panic!("{response:?}") };
    assert!(sealed[0].signing_scopes.is_some());
    for invalid in
        [request(1, &["kms", "iam"]), request(1, &["a/b"]), request(1, &[]), request(17, &["kms"])]
    {
        let response = regions.ask(&invalid).await;
        assert!(matches!(response, RegionResponse::Rejected(_)), "{invalid:?}");
    }
}

#[tokio::test]
async fn signing_keys_reach_30_days_ahead_and_are_topped_up() {
    let regions = Arc::new(LinkedRegions::start().await);
    let today = day_of(Timestamp(RealEnv.wall_now_ms()));
    let (id, secret) = access_key_behind_a_narrow_link(&regions.primary).await;
    let replica = &regions.replica;
    let topped_up = || {
        let row = replica.node().state().access_key(&id).cloned()?;
        row.signing_scopes.as_ref()?.has_day(today + 30).then_some(row)
    };
    start_pulling(&regions, |_| false);
    let row = eventually(topped_up).await.expect("the access key was not replicated");

    // As after a month without contact. A new puller stands for the next day's pass.
    let old = row.signing_scopes.clone().map(|scopes| SigningScopes {
        first_day: today - 29,
        last_day: today + 1,
        ..scopes
    });
    let renewal = SecretRenewal { id: id.clone(), secret: row.secret.clone(), signing_scopes: old };
    let command = Command::RenewSecrets { from: PRIMARY.parse().unwrap(), renewals: vec![renewal] };
    LocalRegion::change(&*replica.links, command).await.unwrap();
    // Its first request fails, as one does while the other Region elects a leader.
    let is_first = AtomicBool::new(true);
    start_pulling(&regions, move |request| {
        matches!(request, RegionRequest::SigningKeys { .. })
            && is_first.swap(false, Ordering::Relaxed)
    });
    let renewed = eventually(topped_up).await.expect("the signing keys were not topped up");
    assert_ne!(renewed.secret, row.secret);

    let key = replica.identities.find_access_key(&id, None).await.unwrap().unwrap();
    assert!(key.secret.is_none());
    for (days, region, service, is_known) in [
        (0, REPLICA, "kms", true),
        (30, REPLICA, "sts", true),
        // Midnight may have passed during the test.
        (32, REPLICA, "kms", false),
        (0, PRIMARY, "kms", false),
        (0, REPLICA, "iam", false),
    ] {
        let date = keyward_sigv4::basic_date(i64::from(today + days) * 86_400);
        let scope = format!("{date:.8}/{region}/{service}/aws4_request");
        let found = replica.identities.signing_key(&key, &scope).await;
        let expected = SigningKey::derive(secret.as_bytes(), &scope).sign(b"text");
        assert_eq!(
            found.map(|key| key.sign(b"text")).map_err(|error| error.code),
            is_known.then_some(expected).ok_or(ErrorCode::InvalidSignatureException),
            "{scope}"
        );
    }
}
