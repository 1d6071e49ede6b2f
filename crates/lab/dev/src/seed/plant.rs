//! Creates what a seed describes, with ordinary calls.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_authority::signing_request;
use keyward_client::{Client, Retry};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_model::WrappingAlgorithm;
use keyward_node::{CALLER_CERTIFICATE_DAYS, CUSTOM_ID_TAG, CUSTOM_MATERIAL_TAG};
use keyward_proto::v1;
use keyward_terminal::{Failure, pem};

use super::{Key, Principal, Quota, Seed};
use crate::bootstrap::create_access_key;
use crate::region::SavedAccessKey;
use crate::{DevRegion, POLL_INTERVAL, READY_TIMEOUT, retry};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes a call that creates something. If that exists already, an earlier attempt created it, so
/// the call counts as successful.
macro_rules! call {
    ($client:ident.$service:ident.$method:ident($request:expr)) => {
        Box::pin(retry::create(|| {
            $client.$service(Retry::IfUnsent, $request.clone(), |mut c, r| async move {
                c.$method(r).await
            })
        }))
        .await?
        .unwrap_or_default()
    };
}

impl Seed {
    pub async fn plant(&self, regions: &[DevRegion]) -> Result<(), Failure> {
        let at = |span: std::ops::Range<usize>| {
            move |failure: Failure| {
                let why =
                    failure.to_json()["Error"]["Message"].as_str().unwrap_or_default().to_owned();
                Failure::from(self.text.error_at(span.start, why))
                    .next("correct the seed: the next start begins again")
            }
        };
        for principal in &self.contents.principals {
            principal.get_ref().plant(regions).await.map_err(at(principal.span()))?;
        }
        for key in &self.contents.keys {
            key.get_ref().plant(regions).await.map_err(at(key.span()))?;
        }
        for quota in &self.contents.quotas {
            for region in regions {
                quota.get_ref().plant(region).await.map_err(at(quota.span()))?;
            }
        }
        Ok(())
    }
}

impl Principal {
    async fn plant(&self, regions: &[DevRegion]) -> Result<(), Failure> {
        let (home, name) = (&regions[0], self.name.as_str());
        let (operator, arn) = (home.client("operator", &[], CALL_TIMEOUT)?, home.arn(name));
        let permission = match &self.policy {
            Some(policy) => {
                ("PutUserPolicy", vec![("PolicyName", "seed"), ("PolicyDocument", policy)])
            }
            None => {
                ("AttachUserPolicy", vec![("PolicyArn", "arn:aws:iam::aws:policy/KeywardKeyUser")])
            }
        };
        for (action, mut parameters) in [("CreateUser", Vec::new()), permission] {
            parameters.push(("UserName", name));
            let owned =
                || parameters.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
            retry::create(|| operator.call_action(action, owned())).await?;
        }
        let (key, certificate_signing_request) = signing_request().map_err(Failure::from_error)?;
        let request = v1::IssueCertificateRequest {
            arn: arn.clone(),
            certificate_signing_request,
            validity_in_days: Some(CALLER_CERTIFICATE_DAYS),
        };
        let issued = call!(operator.operator.issue_certificate(request));
        pem::write(&home.pki(&format!("{name}.key")), "PRIVATE KEY", &key, 0o600)?;
        pem::write(&home.pki(&format!("{name}.pem")), "CERTIFICATE", &issued.certificate, 0o644)?;
        let v1::CreateAccessKeyResponse { access_key_id, secret_access_key, .. } =
            create_access_key(&operator, &arn).await?;
        let text =
            serde_json::to_string_pretty(&SavedAccessKey { access_key_id, secret_access_key });
        pem::write_text(
            &home.pki(&format!("{name}.access-key.json")),
            &text.map_err(Failure::from_error)?,
            0o600,
        )?;
        for region in regions {
            region.wait_access_keys(Some(&arn), 1).await?;
        }
        Ok(())
    }
}

impl Key {
    async fn plant(&self, regions: &[DevRegion]) -> Result<(), Failure> {
        let client = |name: Option<&String>| {
            let named = regions
                .iter()
                .find(|it| Some(it.config.region.as_str()) == name.map(String::as_str));
            named.unwrap_or(&regions[0]).client("dev", &[], CALL_TIMEOUT)
        };
        let tag = |key: &str, value: &str| v1::Tag { tag_key: key.into(), tag_value: value.into() };
        let tags: Vec<_> = self.tags.iter().map(|(key, value)| tag(key, value)).collect();
        let mut request = v1::CreateKeyRequest {
            description: self.description.clone(),
            key_spec: self.spec.map(|spec| spec.name().to_owned()),
            key_usage: self.usage.clone(),
            origin: self.is_external.then(|| "EXTERNAL".to_owned()),
            multi_region: Some(self.id.starts_with("mrk-")),
            tags: [&tags[..], &[tag(CUSTOM_ID_TAG, &self.id)]].concat(),
            ..Default::default()
        };
        if !self.is_external && !self.materials.is_empty() {
            let encoded: Vec<_> = self.materials.iter().map(|it| STANDARD.encode(it)).collect();
            request.tags.push(tag(CUSTOM_MATERIAL_TAG, &encoded.join(",")));
        }
        let primary = client(self.region.as_ref())?;
        call!(primary.key.create_key(request));
        let request = v1::UntagResourceRequest {
            key_id: self.id.clone(),
            tag_keys: vec![CUSTOM_ID_TAG.into()],
        };
        call!(primary.key.untag_resource(request));
        for material in self.materials.iter().filter(|_| self.is_external) {
            self.import(&primary, material).await?;
        }
        if self.rotates {
            let request =
                v1::EnableKeyRotationRequest { key_id: self.id.clone(), ..Default::default() };
            call!(primary.key.enable_key_rotation(request));
        }
        for region in &self.replicas {
            let request = v1::ReplicateKeyRequest {
                key_id: self.id.clone(),
                replica_region: region.clone(),
                description: self.description.clone(),
                tags: tags.clone(),
                ..Default::default()
            };
            call!(primary.key.replicate_key(request));
            let replica = client(Some(region))?;
            self.wait_until_enabled(&replica).await?;
            self.complete(&replica).await?;
        }
        self.complete(&primary).await
    }

    async fn import(&self, client: &Client, material: &[u8]) -> Result<(), Failure> {
        let algorithm = WrappingAlgorithm::RsaAesKeyWrapSha256;
        let request = v1::GetParametersForImportRequest {
            key_id: self.id.clone(),
            wrapping_algorithm: algorithm.name().to_owned(),
            wrapping_key_spec: "RSA_2048".to_owned(),
        };
        let parameters = call!(client.key.get_parameters_for_import(request));
        let wrapped = keyward_crypto::wrap_for_import(
            algorithm,
            &parameters.public_key,
            material,
            &OsEntropy,
        );
        let request = v1::ImportKeyMaterialRequest {
            key_id: self.id.clone(),
            import_token: parameters.import_token,
            encrypted_key_material: wrapped.map_err(Failure::from_error)?,
            expiration_model: Some("KEY_MATERIAL_DOES_NOT_EXPIRE".to_owned()),
            ..Default::default()
        };
        call!(client.key.import_key_material(request));
        Ok(())
    }

    async fn wait_until_enabled(&self, client: &Client) -> Result<(), Failure> {
        // With `--aws-like-delays`, a replica takes two minutes.
        let end = RealEnv.boot_now() + 2 * READY_TIMEOUT;
        while RealEnv.boot_now() < end {
            let request = v1::DescribeKeyRequest { key_id: self.id.clone(), ..Default::default() };
            let described =
                client.key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await });
            if described.await.is_ok_and(|it| it.key_metadata.is_some_and(|key| key.enabled)) {
                return Ok(());
            }
            RealEnv.sleep(POLL_INTERVAL * 4).await;
        }
        Err(Failure::new("a replica did not arrive in time"))
    }

    /// Sets what each Region has for itself. The policy is last, since it may lock the user `dev` out.
    async fn complete(&self, client: &Client) -> Result<(), Failure> {
        for alias in &self.aliases {
            let request = v1::CreateAliasRequest {
                alias_name: alias.clone(),
                target_key_id: self.id.clone(),
            };
            call!(client.key.create_alias(request));
        }
        if self.is_disabled {
            let request = v1::DisableKeyRequest { key_id: self.id.clone() };
            call!(client.key.disable_key(request));
        }
        if let Some(policy) = &self.policy {
            let request = v1::PutKeyPolicyRequest {
                key_id: self.id.clone(),
                policy: policy.clone(),
                bypass_policy_lockout_safety_check: true,
                ..Default::default()
            };
            call!(client.key.put_key_policy(request));
        }
        Ok(())
    }
}

impl Quota {
    async fn plant(&self, region: &DevRegion) -> Result<(), Failure> {
        let operator = region.client("operator", &[], CALL_TIMEOUT)?;
        let name = v1::QuotaName {
            scope: if self.principal.is_some() { "principal" } else { "each-account" }.to_owned(),
            holder: self.principal.as_ref().map(|name| region.arn(name)),
            covers: self.covers.as_deref().unwrap_or("all").to_owned(),
        };
        let limit =
            v1::QuotaLimit { window: "second".to_owned(), limit: self.rate, burst: self.burst };
        let request = v1::SetQuotaRequest { name: Some(name), limits: vec![limit] };
        call!(operator.quota.set_quota(request));
        Ok(())
    }
}
