//! Buckets, their default encryption and their policies.

use std::sync::Arc;

use http::StatusCode;
use keyward_policy::{ConditionKey, Policy, PolicyKind};
use s3s::{S3Response, S3Result, dto, s3_error};
use serde::Deserialize;
use serde_json::Value;

use super::{Call, Response, empty, named};
use crate::error::{custom, not_implemented};
use crate::format::random_id;
use crate::now;
use crate::operations::{AES256, AWS_KMS, CONDITIONS, actions_on};
use crate::peers::Peer;
use crate::request::arn;
use crate::store::{Bucket, DefaultEncryption};

const POLICY_BYTES_MAX: usize = 20 << 10;
const KEY_ID_BYTES_MAX: usize = 2048;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct CreateBucketConfiguration {
    #[serde(rename = "@xmlns")]
    _namespace: Option<String>,
    location_constraint: Option<String>,
}

impl Call {
    /// Returns the peer in whose Region CreateBucket asks for the bucket, or `None` for this Region.
    pub fn creating_peer(&self, body: &[u8], can_forward: bool) -> S3Result<Option<&Arc<Peer>>> {
        let configuration = match body {
            [] => CreateBucketConfiguration::default(),
            _ => quick_xml::de::from_reader(body).map_err(|_| {
                not_implemented("this CreateBucketConfiguration. Set only LocationConstraint")
            })?,
        };
        let peer = |region: &str| self.server.peers.by_region.get(region).filter(|_| can_forward);
        match configuration.location_constraint.as_deref() {
            // Clients omit the constraint for us-east-1.
            None | Some("") => Ok(peer(&self.request.proof.region)),
            Some(region) if region == self.server.region => Ok(None),
            Some(region) => peer(region).map(Some).ok_or_else(|| {
                let own = &self.server.region;
                s3_error!(
                    InvalidLocationConstraint,
                    "This server is in {own}, and has no peer in {region:?}."
                )
            }),
        }
    }

    pub async fn create_bucket(&self) -> Response<dto::CreateBucketOutput> {
        let bucket = Bucket {
            name: self.request.bucket.clone(),
            id: random_id(),
            owner: self.caller.account.clone(),
            created: now(),
            policy: None,
            encryption: self.server.initial_encryption.clone(),
        };
        let location = Some(format!("/{}", bucket.name));
        let claim = self.server.peers.claim(&self.request).await?;
        self.server
            .store
            .run(move |store| store.create_bucket(&bucket).map(|()| drop(claim)))
            .await?;
        Ok(S3Response::new(dto::CreateBucketOutput { location }))
    }

    pub async fn head_bucket(&self) -> Response<dto::HeadBucketOutput> {
        let bucket_region = Some(self.server.region.clone());
        Ok(S3Response::new(dto::HeadBucketOutput { bucket_region, ..Default::default() }))
    }

    pub async fn delete_bucket(&self) -> Response<dto::DeleteBucketOutput> {
        self.store(|store, bucket, _| store.delete_bucket(bucket)).await?;
        empty()
    }

    pub async fn get_bucket_location(&self) -> Response<dto::GetBucketLocationOutput> {
        let region = &self.server.region;
        let location_constraint = named(region).filter(|_| region != "us-east-1");
        Ok(S3Response::new(dto::GetBucketLocationOutput { location_constraint }))
    }

    async fn update<T: Default>(
        &self,
        update: impl Fn(&mut Bucket) + Send + 'static,
    ) -> Response<T> {
        self.store(|store, bucket, _| store.update_bucket(bucket, update)).await?;
        empty()
    }

    pub async fn get_bucket_encryption(&self) -> Response<dto::GetBucketEncryptionOutput> {
        let default = self.server.keys.default_of(self.bucket()?).cloned().ok_or_else(|| {
            let code = "ServerSideEncryptionConfigurationNotFoundError";
            custom(StatusCode::NOT_FOUND, code, "The bucket has no default encryption.")
        })?;
        let rules = vec![dto::ServerSideEncryptionRule {
            apply_server_side_encryption_by_default: Some(dto::ServerSideEncryptionByDefault {
                kms_master_key_id: default.key_id,
                sse_algorithm: dto::ServerSideEncryption::from_static(if default.is_aes256 {
                    AES256
                } else {
                    AWS_KMS
                }),
            }),
            bucket_key_enabled: Some(default.bucket_key),
        }];
        let configuration = Some(dto::ServerSideEncryptionConfiguration { rules });
        Ok(S3Response::new(dto::GetBucketEncryptionOutput {
            server_side_encryption_configuration: configuration,
        }))
    }

    pub async fn put_bucket_encryption(
        &self,
        input: dto::PutBucketEncryptionInput,
    ) -> Response<dto::PutBucketEncryptionOutput> {
        let malformed =
            || s3_error!(MalformedXML, "Give one rule with ApplyServerSideEncryptionByDefault.");
        let [rule] = &input.server_side_encryption_configuration.rules[..] else {
            return Err(malformed());
        };
        let default =
            rule.apply_server_side_encryption_by_default.as_ref().ok_or_else(malformed)?;
        let (is_aes256, key_id) =
            match (default.sse_algorithm.as_str(), default.kms_master_key_id.as_deref()) {
                (AWS_KMS, key_id) => (false, key_id.map(str::to_owned)),
                (AES256, None | Some("")) => (true, None),
                (AES256, Some(_)) => {
                    return Err(s3_error!(
                        InvalidArgument,
                        "KMSMasterKeyID needs the SSEAlgorithm {AWS_KMS}."
                    ));
                }
                (other, _) => {
                    return Err(not_implemented(format!(
                        "the SSEAlgorithm {other}. Use {AES256} or {AWS_KMS}"
                    )));
                }
            };
        if key_id.as_ref().is_some_and(|id| !(1..=KEY_ID_BYTES_MAX).contains(&id.len())) {
            return Err(s3_error!(InvalidArgument, "KMSMasterKeyID is invalid. Use a key ARN."));
        }
        let default = DefaultEncryption {
            key_id,
            bucket_key: rule.bucket_key_enabled == Some(true),
            is_aes256,
        };
        self.update(move |bucket| bucket.encryption = Some(default.clone())).await
    }

    pub async fn delete_bucket_encryption(&self) -> Response<dto::DeleteBucketEncryptionOutput> {
        let initial = self.server.initial_encryption.clone();
        self.update(move |bucket| bucket.encryption = initial.clone()).await
    }

    pub async fn get_bucket_policy(&self) -> Response<dto::GetBucketPolicyOutput> {
        match self.bucket()?.policy.clone() {
            None => Err(s3_error!(NoSuchBucketPolicy, "The bucket policy does not exist.")),
            policy => Ok(S3Response::new(dto::GetBucketPolicyOutput { policy })),
        }
    }

    pub async fn put_bucket_policy(
        &self,
        input: dto::PutBucketPolicyInput,
    ) -> Response<dto::PutBucketPolicyOutput> {
        check_policy(&self.request.bucket, &input.policy)
            .map_err(|problem| custom(StatusCode::BAD_REQUEST, "MalformedPolicy", problem))?;
        self.update(move |bucket| bucket.policy = Some(input.policy.clone())).await
    }

    pub async fn delete_bucket_policy(&self) -> Response<dto::DeleteBucketPolicyOutput> {
        self.update(|bucket| bucket.policy = None).await
    }
}

/// Rejects invalid policies, and statements that would silently never apply.
fn check_policy(bucket: &str, text: &str) -> Result<(), String> {
    fn list(value: &Value) -> &[Value] {
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
    }
    fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
        value.as_object().into_iter().flatten()
    }
    if text.len() > POLICY_BYTES_MAX {
        return Err(format!("The policy exceeds {POLICY_BYTES_MAX} bytes."));
    }
    let policy =
        Policy::parse(PolicyKind::Resource, bucket, text).map_err(|error| error.to_string())?;
    if let Some(error) = policy.forbidden(false).next() {
        return Err(error.to_string());
    }
    let document: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let own = arn(bucket, "");
    if let Some(action) = policy.inapplicable_action(actions_on) {
        return Err(match policy.inapplicable_action(|_| actions_on("*")) {
            Some(unknown) => format!(
                "Policy has invalid action {unknown:?}. Use only actions that this server supports."
            ),
            None => format!(
                "Action {action:?} does not apply to any resource in its statement. Actions on \
                 objects need {own}/*, and actions on the bucket need {own}."
            ),
        });
    }
    for statement in list(&document["Statement"]) {
        for resource in list(&statement["Resource"]).iter().filter_map(Value::as_str) {
            let named = resource.split('/').next().unwrap_or_default();
            if !named.split_once('*').map_or(named == own, |(start, _)| own.starts_with(start)) {
                return Err(format!(
                    "Policy has invalid resource {resource:?}. Use {own} or {own}/*."
                ));
            }
        }
        for (key, _) in members(&statement["Condition"]).flat_map(|(_, keys)| members(keys)) {
            let is_supported = match key.to_ascii_lowercase().split_once(':') {
                Some(("s3", name)) => CONDITIONS.contains(&name),
                // AuthorizeRequest does not learn the caller's user agent.
                Some(("aws", _)) => !matches!(
                    ConditionKey::parse(key),
                    Some(ConditionKey::Other(_) | ConditionKey::UserAgent)
                ),
                _ => false,
            };
            if !is_supported {
                let known = CONDITIONS.join(", s3:");
                return Err(format!(
                    "The condition key {key:?} is not supported. Use s3:{known}, or an aws: key \
                     that Keyward sets."
                ));
            }
        }
    }
    Ok(())
}
