//! The RPCs of operators. One that is not named here gets an empty request.

use keyward_api::RPCS;
use keyward_authority::{Authority, signing_request};
use keyward_env::OsEntropy;
use keyward_hsm::RecoverySecret;
use keyward_model::RegionVersion;
use keyward_proto::v1;
use prost::Message;

use super::account::{IAM, PAGE};
use super::actions::SERVICE;
use super::grpc::{Grpc, decode, is_for_callers};
use super::other_regions;
use crate::common::USER;

pub const CLUSTER: &str = "cluster-aaaaaaaaaaa";
/// They start work in the background, which would count for the next calls.
const LAST: [&str; 2] = ["RotateDomainKey", "ReplaceSecrets"];

/// Makes the call of a request, whose other members have their defaults.
macro_rules! call {
    ($grpc:expr, $request:ident $(, $member:ident = $value:expr)*) => {{
        #[allow(clippy::needless_update, clippy::useless_conversion, reason = "for some requests")]
        let message = v1::$request { $($member: $value.into(),)* ..Default::default() }.encode_to_vec();
        $grpc.call(stringify!($request).trim_end_matches("Request"), &message).await
    }};
}

fn accounts(count: u64) -> Vec<String> {
    (0..count).map(|at| (111_122_223_333 + at).to_string()).collect()
}

fn csr() -> Vec<u8> {
    signing_request().unwrap().1
}

fn quota_of(arn: &str) -> v1::QuotaName {
    v1::QuotaName { scope: "principal".into(), holder: Some(arn.into()), covers: "all".into() }
}

/// Adds a page of principals with access keys and quotas, a service, a token, and two links.
pub async fn set_up(grpc: &Grpc<'_>, [wide, narrow]: [v1::PeerBundle; 2]) {
    let limits = ["second", "minute", "day"].map(|it| v1::QuotaLimit {
        window: it.into(),
        limit: 1000,
        burst: None,
    });
    for at in 0..PAGE {
        let arn = &format!("{IAM}:user/u{at}");
        call!(
            grpc,
            CreatePrincipalRequest,
            arn = arn,
            kinds = ["user".to_owned()],
            certificate_signing_request = csr()
        );
        call!(grpc, CreateAccessKeyRequest, arn = arn);
        call!(grpc, SetQuotaRequest, name = quota_of(arn), limits = limits.clone());
    }
    call!(grpc, CreatePrincipalRequest, arn = SERVICE, kinds = ["service".to_owned()]);
    call!(
        grpc,
        RegisterHsmRequest,
        cluster_id = CLUSTER,
        module = "/m".repeat(512),
        label = "keys",
        accounts = accounts(100)
    );
    let trust = v1::LinkTrust { accounts: accounts(1000), keys: "all".into() };

    call!(grpc, AddNarrowRegionRequest, peer_bundle = narrow, trust = trust.clone());
    call!(grpc, TrustRegionRequest, region = "us-west-2", trust = trust);
    call!(grpc, ForgetRegionRequest, region = "us-west-2");
    call!(grpc, AddRegionRequest, peer_bundle = wide);
    other_regions::catch_up(&grpc.meter.kms).await;
}

async fn of_principals(grpc: &Grpc<'_>) {
    let (key, request) = signing_request().unwrap();
    let issued: v1::IssueCertificateResponse = decode(call!(
        grpc,
        IssueCertificateRequest,
        arn = USER,
        certificate_signing_request = request
    ));
    let user = &grpc.with(&issued.certificate, &key);
    call!(user, RenewCertificateRequest, certificate_signing_request = csr());
    call!(
        user,
        CallActionRequest,
        action = "ListRoles",
        parameters = [("MaxItems".to_owned(), PAGE.to_string())]
    );
    let random = v1::GenerateRandomRequest { number_of_bytes: Some(1024), ..Default::default() };
    call!(user, StreamRequest, call = v1::stream_request::Call::GenerateRandom(random));
    call!(grpc, ListPrincipalsRequest, limit = 1000);
    call!(grpc, ListCertificateFamiliesRequest, arn = USER);
    call!(grpc, RevokeCertificateRequest, arn = USER, serial_number = issued.serial_number);
    let created: v1::CreateAccessKeyResponse =
        decode(call!(grpc, CreateAccessKeyRequest, arn = USER));
    let id = &created.access_key_id;
    call!(grpc, SetAccessKeyStatusRequest, access_key_id = id, status = "Inactive");
    call!(grpc, DeleteAccessKeyRequest, access_key_id = id);
    call!(grpc, DisablePrincipalRequest, arn = USER);
    call!(grpc, EnablePrincipalRequest, arn = USER);
    let outside =
        Authority::generate("eu-north-1", &OsEntropy, grpc.meter.kms.node().wall_now()).unwrap();
    let added: v1::AddAuthorityResponse =
        decode(call!(grpc, AddAuthorityRequest, certificate = outside.certificate()));
    call!(grpc, RemoveAuthorityRequest, fingerprint = added.fingerprint);
}

async fn of_backups(grpc: &Grpc<'_>) {
    let node = grpc.meter.kms.node();
    let (now, location) = (node.wall_now().0, &"/l".repeat(1024));
    call!(
        grpc,
        SetRecoveryKeyRequest,
        public_key = RecoverySecret::generate(&OsEntropy).public_key()
    );
    call!(grpc, SaveSnapshotRequest);
    let recorded: v1::RecordBackupResponse = decode(call!(
        grpc,
        RecordBackupRequest,
        taken_ms = now,
        location = location,
        bytes = 1_u64,
        has_recovery_key = true
    ));
    call!(grpc, CheckStoreRequest, file_system = location.to_owned(), region = location.to_owned());
    call!(grpc, RecordRetentionRequest, store = location, oldest_ms = now);
    let position = node.state().journal().head();
    let position = v1::JournalPosition { number: position.number, mark: position.mark };
    call!(grpc, CheckLastBackupRequest, stored_ms = recorded.stored_ms, position = position);
    call!(grpc, ConfirmBackupRequest, position = position);
    let stored = |number: u64| v1::StoredHistory {
        history: format!("{number:032x}"),
        snapshot: "s".repeat(256),
        snapshot_number: number,
        ends: vec![v1::JournalPosition { number, mark: 1 }; 2],
        stretch: Some(number),
        rank: Some(number),
    };
    let (store, histories) = ("s".repeat(2048), Vec::from_iter((1..=256).map(stored)));
    call!(grpc, ReportStoreRequest, store = store.clone(), histories = histories);
    call!(grpc, AdoptStoreRequest, store = store, keys_may_be_lost = true);
    let kinds = ["file", "passphrase", "pkcs11", "tpm", "aws-kms", "shamir"];
    call!(grpc, SetRootKindsRequest, kinds = kinds.map(str::to_owned).to_vec());
    call!(grpc, SetRootKindsRequest, kinds = Vec::new());
    call!(grpc, AcceptRiskRequest, name = "no-backup-rule".to_owned());
    for at in 0..PAGE {
        call!(grpc, DisablePrincipalRequest, arn = format!("{IAM}:user/u{at}"));
    }
    other_regions::catch_up(&grpc.meter.kms).await;
    let read: v1::ReadChangesResponse = decode(call!(grpc, ReadChangesRequest, after = position));
    assert!(!read.needs_snapshot);
    call!(grpc, SetBackupRuleRequest, reason = "r".repeat(200));
    let found: v1::GetRecoveryKeyResponse = decode(call!(grpc, GetRecoveryKeyRequest));
    call!(grpc, RemoveRecoveryKeyRequest, fingerprint = found.recovery_key.unwrap().fingerprint);
    call!(grpc, QueryAuditTrailRequest, node_id = 1_u64, limit = 1000);
    let stored = |node_id| v1::StoredTrail { node_id, sequence: 1, time_ms: 1 };
    call!(grpc, ReportStoredTrailsRequest, trails = Vec::from_iter((1..=1000).map(stored)));
    call!(
        grpc,
        ServeStoredTrailsRequest,
        search_id = 1_u64,
        answer = vec![b' '; 250_000],
        continues = true
    );
    call!(grpc, VerifyAuditTrailRequest, node_id = 1_u64);
    call!(grpc, PruneAuditTrailRequest, node_id = 1_u64, keep_days = 1_u32, without_backup = true);
}

async fn of_members(grpc: &Grpc<'_>) {
    let version = u32::from(RegionVersion::NEWEST.number());
    call!(grpc, FinalizeUpgradeRequest, region_version = version);
    call!(grpc, TransferLeadershipRequest, to = 1);
    let invited: v1::InviteResponse = decode(call!(grpc, InviteRequest));
    let machine = &grpc.with(&invited.certificate, &invited.private_key);
    call!(machine, EnterRequest);
    call!(
        machine,
        JoinRequest,
        certificate_signing_request = csr(),
        address = "127.0.0.1:2",
        newest_region_version = version
    );
}

pub async fn call_the_rest(grpc: &Grpc<'_>) {
    of_principals(grpc).await;
    of_backups(grpc).await;
    of_members(grpc).await;
    call!(grpc, UpdateHsmRequest, cluster_id = CLUSTER, remove_accounts = accounts(99));
    call!(grpc, ListHsmsRequest);
    call!(grpc, RemoveHsmRequest, cluster_id = CLUSTER);
    call!(grpc, DeleteQuotaRequest, name = quota_of(USER));
    call!(grpc, ApplyQuotaProfileRequest, profile = "aws-us-east-1");
    call!(grpc, SetBudgetRequest, scope = "each-account", limit_bytes = 1 << 30);
    let keys = Vec::from_iter(
        grpc.meter.kms.node().state().keys_after(None).take(PAGE).map(|it| it.id.to_string()),
    );
    call!(grpc, VouchForKmipClientRequest, key_id = keys[0].clone(), fingerprint = "0".repeat(64));
    call!(grpc, ConfirmDeletionsRequest, key_ids = keys);
    grpc.meter.kms.faults.allow();
    call!(grpc, AddFaultRuleRequest, effect = "hang", seconds = 60_u32);
    call!(grpc, AdvanceClockRequest, milliseconds = 1);
    call!(grpc, FailOverRegionRequest, to = "us-east-1");
    call!(grpc, PromoteRegionRequest, lost = "us-east-1", force = true);
    for rpc in RPCS.iter().filter(|it| is_for_callers(it) && !LAST.contains(&it.name)) {
        if !grpc.meter.has(rpc.name) {
            grpc.call(rpc.name, &[]).await;
        }
    }
    call!(grpc, RotateDomainKeyRequest);
    call!(grpc, ReplaceSecretsRequest, number = 1_u64);
}
