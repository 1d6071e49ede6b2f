//! Counts the memory allocations of a call on its way through the pipeline, with all features enabled:
//! an audit trail on disk, two quotas, leases and authorization. This test fails if a number grows.
//!
//! Every call allocates its request, which the audit record shares, and its future. The others are
//! the members of the response. A throttled call has one more if its retry time differs from that
//! of the last error.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use keyward_api::actions::Action;
use keyward_api::{
    ActionRequest, CreateAliasRequest, CreateGrantRequest, CreateKeyRequest, CreateKeyResponse,
    DecryptRequest, EncryptRequest, EncryptResponse, GenerateDataKeyRequest, Request, Response,
};
use keyward_audit::ConnectionInfo;
use keyward_authority::{Issuer, fingerprint};
use keyward_env::{Env, RealEnv};
use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_oidc::mint::{Signer, claims, key_set};
use keyward_service::{Call, Caller, Kms, Pipeline, Trace};
use keyward_usage::Hour;

use crate::authorization::{act, create_user};
use crate::common::{BUSY, OPERATOR, TIMEOUT, USER, caller, region_of_one};

/// Minimum number of measured calls of each kind.
const CALLS: usize = 200;

/// The system allocator, with a count of the allocations of each thread.
struct Counting;

thread_local! {
    pub static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

fn count() {
    // The thread-local counter is gone while a thread ends.
    let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
}

#[expect(
    unsafe_code,
    reason = "an allocator is an unsafe trait; this one forwards all calls to the system allocator"
)]
// SAFETY: every call is forwarded to the system allocator unchanged. Counting changes a number of
// the current thread, and allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller guarantees what `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count();
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, bytes) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Makes calls as a connection does.
struct Calls {
    kms: Arc<Kms<RealEnv>>,
    pipeline: Pipeline<RealEnv>,
    origin: ConnectionInfo,
    caller: Arc<Caller>,
}

impl Calls {
    fn new(kms: &Arc<Kms<RealEnv>>, arn: &str) -> Self {
        let suite = "TLS_AES_256_GCM_SHA384".to_owned();
        let origin = ConnectionInfo::new([127, 0, 0, 1].into(), "TLSv1.3", suite);
        let facts = kms.node().state().region.clone().expect("initialized");
        let caller = caller(arn, Issuer::Outside(fingerprint(&facts.ca_certificate)));
        Self { kms: Arc::clone(kms), pipeline: Pipeline::new(Arc::clone(kms)), origin, caller }
    }

    fn call(&self, request: Request) -> Call {
        let client = self.origin.client(Some("keyward-client/0.1 tonic/0.14"));
        let mut call = Call::new(Arc::clone(&self.caller), request, TIMEOUT);
        call.trace = Trace { client: Some(client), request_id: [7; 16] };
        call
    }

    async fn response(&self, request: Request) -> Result<Response, KmsError> {
        let call = self.call(request);
        self.pipeline.handle(call).await
    }

    /// Returns the median and the maximum number of allocations of many calls that end as expected.
    /// (A quota may admit some calls that should be throttled.) All layers and the response count.
    /// The request does not, because the API creates it. The calls do not wait for anything, so
    /// nothing else is counted. But they keep the node from renewing its lease. A call that finds it
    /// expired may wait, and is not counted.
    async fn counts(
        &self,
        request: impl Fn() -> Request,
        expected: impl Fn(&Result<Response, KmsError>) -> bool,
    ) -> (u64, u64) {
        let mut counts = Vec::new();
        for _ in 0..2 * CALLS {
            let request = request();
            let before = ALLOCATIONS.get();
            let call = self.call(request);
            let mut future = pin!(self.pipeline.handle(call));
            let polled = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(response) = polled else {
                assert!(!self.kms.node().still_serving(), "the call waits for something");
                drop(future.await);
                continue;
            };
            let allocations = ALLOCATIONS.get() - before;
            if expected(&response) {
                counts.push(allocations);
            }
        }
        assert!(counts.len() >= CALLS, "only {} calls ended as expected", counts.len());
        counts.sort_unstable();
        (counts[counts.len() / 2], counts[counts.len() - 1])
    }
}

#[tokio::test]
async fn a_call_allocates_its_response_and_two_more() {
    // The first call of an hour allocates the hour's usage counters, so no hour may end meanwhile.
    let hour_in = |ms| Hour::of(Timestamp(RealEnv.wall_now_ms() + ms));
    while hour_in(0) != hour_in(20_000) {
        RealEnv.sleep(TIMEOUT / 100).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let user = Calls::new(&kms, USER);
    let created = user.response(CreateKeyRequest::default().into()).await.unwrap();
    let key = CreateKeyResponse::try_from(created).unwrap().key_metadata.expect("metadata");
    let encrypt = || {
        let plaintext = vec![7; 32];
        EncryptRequest { key_id: key.key_id.clone(), plaintext, ..EncryptRequest::default() }.into()
    };
    let data_key = || {
        let key_spec = Some("AES_256".to_owned());
        GenerateDataKeyRequest {
            key_id: key.arn.clone(),
            key_spec,
            ..GenerateDataKeyRequest::default()
        }
        .into()
    };
    let sealed = user.response(encrypt()).await.unwrap();
    let ciphertext_blob = EncryptResponse::try_from(sealed).unwrap().ciphertext_blob.clone();
    let decrypt = || {
        let ciphertext_blob = ciphertext_blob.clone();
        DecryptRequest { ciphertext_blob, ..DecryptRequest::default() }.into()
    };
    for request in [decrypt(), data_key()] {
        user.response(request).await.unwrap();
    }
    let busy = Calls::new(&kms, BUSY);
    while busy.response(encrypt()).await.is_ok() {}

    let served = |response: &Result<Response, KmsError>| response.is_ok();
    let throttled = |response: &Result<Response, KmsError>| matches!(response, Err(error) if error.code == ErrorCode::ThrottlingException);
    let throttled = busy.counts(encrypt, throttled).await;
    let counts = [
        ("Encrypt", user.counts(encrypt, served).await),
        ("Decrypt", user.counts(decrypt, served).await),
        ("GenerateDataKey", user.counts(data_key, served).await),
        // An error with another retry time than the last one has to be created.
        ("a throttled call", (throttled.0, throttled.1.max(3))),
    ];
    let limits = [
        ("Encrypt", (5, 5)),
        ("Decrypt", (6, 6)),
        ("GenerateDataKey", (6, 6)),
        ("a throttled call", (2, 3)),
    ];
    assert_eq!(counts, limits);

    // A group's conditions do not hold, and only a grant allows the call.
    let policy = r#"{"Version": "2012-10-17", "Statement": {
        "Effect": "Allow", "Action": "kms:*", "Resource": "*",
        "Condition": {"ForAnyValue:StringLike": {"kms:ResourceAliases": "alias/${aws:username}"}}}}"#;
    let (name, group) = (("UserName", "grantee"), ("GroupName", "team"));
    create_user(&kms, name.1).await;
    for (action, parameters) in [
        ("CreateGroup", &[group][..]),
        ("AddUserToGroup", &[name, group]),
        ("PutGroupPolicy", &[group, ("PolicyName", "own"), ("PolicyDocument", policy)]),
    ] {
        act(&kms, OPERATOR, action, parameters).await.unwrap();
    }
    let grantee_principal = USER.replace("app", "grantee");
    let grantee = Calls::new(&kms, &grantee_principal);
    let alias =
        CreateAliasRequest { alias_name: "alias/other".to_owned(), target_key_id: key.arn.clone() };
    user.response(alias.into()).await.unwrap();
    grantee.response(encrypt()).await.unwrap_err();
    let grant = CreateGrantRequest {
        key_id: key.arn.clone(),
        grantee_principal,
        operations: vec!["Encrypt".to_owned()],
        ..Default::default()
    };
    user.response(grant.into()).await.unwrap();
    grantee.response(encrypt()).await.unwrap();
    assert_eq!(grantee.counts(encrypt, served).await, limits[0].1);

    let workload = Calls { caller: web_identity_session(&kms).await, ..grantee };
    workload.response(encrypt()).await.unwrap();
    assert_eq!(workload.counts(encrypt, served).await, limits[0].1);
}

/// Returns a session whose permissions depend on the subject of its token.
async fn web_identity_session(kms: &Arc<Kms<RealEnv>>) -> Arc<Caller> {
    let (url, signer) = ("https://issuer.example", Signer::new(0, "key"));
    let keys = key_set(&[&signer]).to_json();
    let trust = r#"{"Statement": {"Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity",
        "Principal": {"Federated": "arn:aws:iam::111122223333:oidc-provider/issuer.example"}}}"#;
    let policy = r#"{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "*",
        "Condition": {"StringEquals": {"issuer.example:sub": "pod"}}}}"#;
    let (role, client_id) = (("RoleName", "pods"), ("ClientIDList.member.1", "keyward"));
    for (action, parameters) in [
        ("CreateOpenIDConnectProvider", &[("Url", url), client_id, ("KeySet", &keys)][..]),
        ("CreateRole", &[role, ("AssumeRolePolicyDocument", trust)]),
        ("PutRolePolicy", &[role, ("PolicyName", "own"), ("PolicyDocument", policy)]),
    ] {
        act(kms, OPERATOR, action, parameters).await.unwrap();
    }
    let issuer = keyward_oidc::Issuer::parse(url).unwrap();
    let token = signer.sign(&claims(&issuer, "pod", client_id.1, kms.node().wall_now()));
    let parameters =
        [("RoleArn", "arn:aws:iam::111122223333:role/pods"), ("WebIdentityToken", &token)];
    let request = ActionRequest {
        action: Action::named("AssumeRoleWithWebIdentity").unwrap(),
        parameters: parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    };
    let response =
        kms.assume_role_with_web_identity(&request, &Trace::default(), TIMEOUT).await.unwrap();
    let [id, token] = ["AccessKeyId", "SessionToken"]
        .map(|name| response.0["Credentials"][name].as_str().unwrap());
    kms.identities.find_access_key(id, Some(token.as_bytes())).await.unwrap().unwrap().caller
}
