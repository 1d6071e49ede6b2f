//! A Region of one node, the calls that the sequences make, and their random choices.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_api::{ActionRequest, Operation, RPCS, decode_json, encode_json};
use keyward_authority::{Issuer, requested_key_sha256, signing_request};
use keyward_env::RealEnv;
use keyward_model::{KmsError, Timestamp};
use keyward_service::{
    AccessKeyScope, Call, Caller, Kms, OperatorRequest, PUBLIC_KEY_FIELD, Pipeline, Trace, sha256,
};
use serde_json::{Value as Json, json};

use crate::common::{OPERATOR, TIMEOUT, caller, region_of_one};

pub const DAY: Duration = Duration::from_secs(86_400);

pub type Credential = Arc<Caller>;
pub type Parameters = Vec<(&'static str, String)>;

pub fn arn(kind: &str, name: &str) -> String {
    format!("arn:aws:iam::111122223333:{kind}/{name}")
}

pub struct World {
    pub kms: Arc<Kms<RealEnv>>,
    /// The first operator.
    pub operator: Credential,
    /// Signing requests for three private keys.
    keys: [Vec<u8>; 3],
    random: Cell<[u8; 32]>,
    _directory: tempfile::TempDir,
}

fn certificate(arn: &str, serial: &[u8], not_after: Timestamp) -> Credential {
    Arc::new(Caller::new(arn.parse().unwrap(), serial.to_vec(), not_after, Issuer::Own))
}

/// Describes a request as the gRPC server does.
fn request(name: &str, fields: &[(&str, &str)]) -> OperatorRequest {
    OperatorRequest {
        rpc: RPCS.iter().find(|rpc| rpc.name == name).unwrap(),
        parameters: Vec::new(),
        fields: fields.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        trace: Trace::default(),
        timeout: TIMEOUT,
    }
}

impl World {
    pub async fn start(seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            kms: region_of_one(directory.path()).await,
            operator: caller(OPERATOR, Issuer::Own),
            keys: std::array::from_fn(|_| signing_request().unwrap().1),
            random: Cell::new(sha256(&seed.to_be_bytes())),
            _directory: directory,
        }
    }

    /// Returns a random number below `end`, which is at most 256.
    pub fn below(&self, end: usize) -> usize {
        self.random.set(sha256(&self.random.get()));
        usize::from(self.random.get()[0]) % end
    }

    pub fn one_of<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    pub fn key_hash(&self, key: usize) -> String {
        requested_key_sha256(&self.keys[key]).unwrap()
    }

    /// Creates a user of this kind, or with `None` issues another certificate. Both last a day.
    pub async fn certify(
        &self,
        by: &Credential,
        name: &str,
        kind: Option<&str>,
        key: usize,
    ) -> Result<Credential, KmsError> {
        let (kms, arn, csr, hash) =
            (&self.kms, &arn("user", name), &self.keys[key], self.key_hash(key));
        let fields = [("arn", &**arn), (PUBLIC_KEY_FIELD, &hash), ("kinds.1", kind.unwrap_or(""))];
        let Some(kind) = kind else {
            let issue = |call| kms.identities.issue_certificate(call, arn, csr, Some(1));
            let issued =
                kms.call_operator(request("IssueCertificate", &fields[..2]), by, issue).await?;
            return Ok(certificate(arn, &issued.serial, issued.not_after));
        };
        let kinds = [kind.to_owned()];
        let create = |call| kms.identities.create_principal(call, arn, &kinds, Some(csr), Some(1));
        let (principal, _) =
            kms.call_operator(request("CreatePrincipal", &fields), by, create).await?;
        let (serial, record) = principal.certificates.iter().next().unwrap();
        Ok(certificate(arn, serial, record.not_after))
    }

    /// Asks for the longest lifetime that any certificate can have.
    pub async fn renew(&self, by: &Credential) -> Result<Credential, KmsError> {
        let (certificates, csr) = (&self.kms.certificates, &self.keys[0]);
        let renew = |call| certificates.renew_certificate(call, csr, 397 * DAY);
        let (issued, _) = self.kms.operate("RenewCertificate", by, TIMEOUT, renew).await?;
        Ok(certificate(by.principal.as_str(), &issued.serial, issued.not_after))
    }

    pub async fn create_access_key(
        &self,
        by: &Credential,
        name: &str,
    ) -> Result<Credential, KmsError> {
        let (kms, arn) = (&self.kms, &arn("user", name));
        let create = |call| kms.identities.create_access_key(call, arn, AccessKeyScope::Local);
        let (id, _) =
            kms.call_operator(request("CreateAccessKey", &[("arn", arn)]), by, create).await?;
        Ok(self.access_key(&id))
    }

    fn access_key(&self, id: &str) -> Credential {
        let principal = self.kms.node().state().access_key(id).unwrap().principal.clone();
        Arc::new(Caller::of_access_key(principal, id))
    }

    /// Calls an action. Returns the credential in its response, if there is one.
    pub async fn act(
        &self,
        by: &Credential,
        name: &str,
        parameters: &[(&str, String)],
    ) -> Result<Option<Credential>, KmsError> {
        let parameters = parameters.iter().map(|(name, value)| ((*name).into(), value.clone()));
        let request = ActionRequest {
            action: Action::named(name).unwrap(),
            parameters: parameters.collect(),
        };
        let response = self.kms.call_action(by, &request, &Trace::default(), TIMEOUT).await?;
        let id = ["Credentials", "AccessKey"]
            .iter()
            .find_map(|it| response.0[it]["AccessKeyId"].as_str());
        Ok(id.map(|id| self.access_key(id)))
    }

    pub async fn call(
        &self,
        by: &Credential,
        operation: Operation,
        body: Json,
    ) -> Result<Json, KmsError> {
        let request = decode_json(operation, body.to_string().as_bytes()).unwrap();
        let call = Call::new(Arc::clone(by), request, TIMEOUT);
        let response = Pipeline::new(Arc::clone(&self.kms)).handle(call).await?;
        Ok(serde_json::from_slice(&encode_json(&response)).unwrap_or_default())
    }

    /// Creates a role that everybody may assume.
    pub async fn create_role(&self, name: &str) {
        let trust = json!({"Statement": {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}});
        let parameters =
            [("RoleName", name.into()), ("AssumeRolePolicyDocument", trust.to_string())];
        self.act(&self.operator, "CreateRole", &parameters).await.unwrap();
    }
}

pub fn assume(role: &str) -> Parameters {
    vec![("RoleArn", arn("role", role)), ("RoleSessionName", "test".into())]
}

/// Returns the parameters that seal break-glass with a secret, and those that open it.
pub fn shares(secret: &str) -> (Parameters, Parameters) {
    let seal = vec![("SecretSha256", hex::encode(sha256(secret.as_bytes())))];
    (seal, vec![("Secret", secret.into()), ("Reason", "test".into())])
}
