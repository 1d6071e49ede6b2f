//! Creates a development Region on its running nodes: its members, and its user with credentials.

use std::time::Duration;

use keyward_authority::{Authority, signing_request};
use keyward_client::{Client, Retry};
use keyward_node::CALLER_CERTIFICATE_DAYS;
use keyward_proto::v1;
use keyward_terminal::{Failure, pem};

use crate::region::SavedAccessKey;
use crate::{DevRegion, retry};

/// The timeout of one attempt of a step.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

impl DevRegion {
    /// Creates the Region, adds the other nodes, and creates a principal that can use it.
    pub async fn bootstrap(&mut self, authority: &Authority) -> Result<(), Failure> {
        self.wait_started(1).await?;
        let operator = self.client("operator", &[1], CALL_TIMEOUT)?;
        let request = v1::InitializeRegionRequest {
            operator_arn: self.arn("operator"),
            ca_certificate: authority.certificate().to_vec(),
            ca_private_key: authority.private_key().to_vec(),
            outside_authorities: Vec::new(),
            purpose: Some("dev".to_owned()),
            ..Default::default()
        };
        retry::create(|| {
            operator.operator(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                c.initialize_region(r).await
            })
        })
        .await?;
        for node in 2..=self.config.nodes {
            self.wait_started(node).await?;
            let request = v1::AddNodeRequest {
                node_id: u64::from(node),
                address: self.endpoint(node),
                learner: false,
            };
            retry::create(|| {
                operator.operator(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                    c.add_node(r).await
                })
            })
            .await?;
        }
        self.create_user(&operator).await?;
        self.config.ready = true;
        self.save()
    }

    async fn create_user(&self, operator: &Client) -> Result<(), Failure> {
        let arn = self.arn("dev");
        let (key, signing_request) = signing_request().map_err(Failure::from_error)?;
        let request = v1::CreatePrincipalRequest {
            arn: arn.clone(),
            kinds: vec!["administrator".to_owned(), "user".to_owned()],
            certificate_signing_request: Some(signing_request.clone()),
            validity_in_days: Some(CALLER_CERTIFICATE_DAYS),
        };
        let created = retry::create(|| {
            operator.operator(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                c.create_principal(r).await
            })
        });
        let certificate = match created.await? {
            Some(created) => created.certificate.unwrap_or_default(),
            // The response with the certificate was lost.
            None => {
                let request = v1::IssueCertificateRequest {
                    arn: arn.clone(),
                    certificate_signing_request: signing_request,
                    validity_in_days: Some(CALLER_CERTIFICATE_DAYS),
                };
                let issued = retry::repeat(|| {
                    operator.operator(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                        c.issue_certificate(r).await
                    })
                });
                issued.await?.certificate
            }
        };
        pem::write(&self.pki("dev.key"), "PRIVATE KEY", &key, 0o600)?;
        pem::write(&self.pki("dev.pem"), "CERTIFICATE", &certificate, 0o644)?;
        for policy in ["IAMFullAccess", "KeywardAccessAuditor"] {
            attach_to_dev_user(operator, policy).await?;
        }
        let created = create_access_key(operator, &arn).await?;
        let access_key = SavedAccessKey {
            access_key_id: created.access_key_id,
            secret_access_key: created.secret_access_key,
        };
        let text =
            serde_json::to_string_pretty(&access_key).map_err(|e| Failure::new(e.to_string()))?;
        pem::write_text(&self.access_key_file(), &text, 0o600)
    }
}

/// Attaches a built-in policy to the user `dev`.
pub(super) async fn attach_to_dev_user(operator: &Client, policy: &str) -> Result<(), Failure> {
    let parameters = [
        ("UserName".to_owned(), "dev".to_owned()),
        ("PolicyArn".to_owned(), format!("arn:aws:iam::aws:policy/{policy}")),
    ];
    retry::repeat(|| operator.call_action("AttachUserPolicy", parameters.clone().into())).await?;
    Ok(())
}

/// Creates the first access key of a principal. Deletes those whose responses were lost, since a
/// principal can have only two.
pub(super) async fn create_access_key(
    operator: &Client,
    arn: &str,
) -> Result<v1::CreateAccessKeyResponse, Failure> {
    let list = async || {
        let request = v1::ListAccessKeysRequest { arn: Some(arn.to_owned()), marker: None };
        let listed = operator
            .operator(Retry::Safe, request, |mut c, r| async move { c.list_access_keys(r).await });
        listed.await.map(|page| page.access_keys)
    };
    let before = retry::repeat(list).await?;
    let mut is_retry = false;
    retry::repeat(async || {
        let found = if std::mem::replace(&mut is_retry, true) { list().await? } else { Vec::new() };
        for v1::AccessKey { access_key_id, .. } in found {
            if before.iter().all(|earlier| earlier.access_key_id != access_key_id) {
                let request = v1::DeleteAccessKeyRequest { access_key_id };
                let deleted = operator.operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.delete_access_key(r).await
                });
                deleted.await?;
            }
        }
        let request = v1::CreateAccessKeyRequest { arn: arn.to_owned(), local: false };
        operator
            .operator(
                Retry::IfUnsent,
                request,
                |mut c, r| async move { c.create_access_key(r).await },
            )
            .await
    })
    .await
}
