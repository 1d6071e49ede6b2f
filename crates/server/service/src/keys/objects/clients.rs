//! The operations on the KMIP clients of a key.

use keyward_api::{
    AddKmipClientRequest, AddKmipClientResponse, KmipClientCertificate, ListKmipClientsRequest,
    ListKmipClientsResponse, RemoveKmipClientRequest, RemoveKmipClientResponse, date,
};
use keyward_authority::{KmipHolder, fingerprint, is_usable_key};
use keyward_model::limits::KMIP_CERTIFICATE_DAYS;
use keyward_model::{EntityKind, KmsError, PrincipalArn, Reason, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{ClientCertificate, Key, KmipClient, ObjectCommand, PortCertificate, State};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

use crate::certificates::kmip_port::{no_port_certificate, open_kmip_authority};
use crate::certificates::kmip_vouchers::{is_voucher_for, parse_fingerprint};
use crate::host::invocation::is_repeated;
use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::resolve;

/// Only users with the path `/kmip/` can be clients. So nobody can register a certificate in another's name.
fn arn_of(key: &Key, name: &str) -> Result<PrincipalArn, KmsError> {
    resolve::principal_arn(&EntityKind::User.arn(key.account, &format!("/kmip/{name}")))
}

fn described(state: &State, client: &KmipClient) -> keyward_api::KmipClient {
    let certificate = |it: &ClientCertificate| KmipClientCertificate {
        fingerprint: hex::encode(it.fingerprint),
        not_after: Some(date(it.not_after)),
    };
    keyward_api::KmipClient {
        client_name: client.name().to_owned(),
        arn: client.arn.to_string(),
        enabled: state.has_user(client)
            && state.principal(&client.arn).is_some_and(|it| !it.is_disabled()),
        creation_date: Some(date(client.created)),
        certificates: client.certificates.iter().map(certificate).collect(),
    }
}

/// Checks that a client could connect with a certificate.
fn registered(der: Vec<u8>, now: Timestamp) -> Result<ClientCertificate, KmsError> {
    let invalid = |why: &str| KmsError::validation(format!("the client's certificate {why}"));
    let Ok(([], parsed)) = X509Certificate::from_der(&der) else {
        return Err(invalid("is not X.509 in DER"));
    };
    if parsed.version() != X509Version::V3 {
        return Err(invalid(
            "is of X.509 version 1, which TLS no longer accepts: issue it again with any extension",
        ));
    }
    let is_rsa = matches!(parsed.public_key().parsed(), Ok(PublicKey::RSA(it)) if (2048..=8192).contains(&it.key_size()));
    if !is_usable_key(parsed.public_key().raw) && !is_rsa {
        return Err(invalid("needs a key of RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519"));
    }
    let not_after = Timestamp(parsed.validity().not_after.timestamp().saturating_mul(1000));
    if not_after <= now {
        return Err(invalid("has expired"));
    }
    Ok(ClientCertificate { fingerprint: fingerprint(&der), der, not_after, added: Timestamp(0) })
}

impl<E: NodeEnv> Keys<E> {
    /// Fails for a certificate that the caller brings, unless an operator has vouched for it.
    pub(crate) async fn check_voucher(
        &self,
        ctx: &CallContext<'_>,
        r: &AddKmipClientRequest,
    ) -> Result<(), KmsError> {
        if r.certificate.is_empty() {
            return Ok(());
        }
        let permitted = ctx.key()?;
        let subject = (permitted.key.id, fingerprint(&r.certificate));
        let why = match &r.voucher {
            Some(it) if is_voucher_for(&self.host, ctx.state, subject, it).await? => return Ok(()),
            Some(_) => "the voucher is not for this certificate and this key, or has expired",
            None => {
                "a certificate is public, so an operator must confirm that its holder is to use this key"
            }
        };
        let arn = permitted.arn.as_str();
        Err(KmsError::validation(format!(
            "{why}: ask an operator for `keyward kmip client vouch --certificate FILE --key-id {arn}`, and pass the result as --voucher"
        ))
        .about(Reason::NeedsVoucher, arn))
    }

    pub(crate) async fn add_kmip_client(
        &self,
        ctx: &CallContext<'_>,
        r: &AddKmipClientRequest,
    ) -> Result<AddKmipClientResponse, KmsError> {
        let key = ctx.key_for_objects()?;
        let (arn, port) = (
            arn_of(key, &r.client_name)?,
            ctx.state.port_certificate().ok_or_else(no_port_certificate)?,
        );
        let mut added = None;
        if !is_repeated() {
            let certificate =
                registered(self.client_certificate(ctx, port, r).await?, self.host.now())?;
            added = Some(certificate.der.clone());
            self.change_objects(ctx, ObjectCommand::AddClient(key.id, arn.clone(), certificate))
                .await?;
        }
        let state = self.host.state_after_change(ctx.deadline).await?;
        let client = state.kmip_client(&arn).filter(|it| it.key == key.id);
        let is_asked = |it: &&ClientCertificate| {
            let has_key = |(_, it): (_, X509Certificate<'_>)| it.public_key().raw == r.public_key;
            it.der == r.certificate || X509Certificate::from_der(&it.der).is_ok_and(has_key)
        };
        let certificate =
            added.or_else(|| Some(client?.certificates.iter().rfind(is_asked)?.der.clone()));
        let (client, certificate) = client
            .zip(certificate)
            .ok_or_else(|| KmsError::not_found(format!("{arn} was added, and removed since")))?;
        Ok(AddKmipClientResponse {
            client: Some(described(&state, client)),
            certificate,
            authority_certificate: port.authority.clone(),
        })
    }

    async fn client_certificate(
        &self,
        ctx: &CallContext<'_>,
        port: &PortCertificate,
        r: &AddKmipClientRequest,
    ) -> Result<Vec<u8>, KmsError> {
        match (r.public_key.is_empty(), r.certificate.is_empty(), r.validity_days) {
            (true, false, None)
                if [&port.authority, &port.certificate].contains(&&r.certificate) =>
            {
                return Err(KmsError::validation(
                    "this certificate belongs to the KMIP port: pass that of the client",
                ));
            }
            (true, false, None) => return Ok(r.certificate.clone()),
            (false, true, _) => {}
            _ => {
                return Err(KmsError::validation(
                    "pass either PublicKey, perhaps with ValidityDays, or Certificate",
                ));
            }
        }
        let (authority, now) =
            (open_kmip_authority(&self.host, ctx.state, port).await?, self.host.now());
        let not_after =
            now.plus_days(r.validity_days.map_or(KMIP_CERTIFICATE_DAYS, i32::unsigned_abs));
        let holder = KmipHolder::Client(&r.client_name);
        let issued =
            authority.issue_for_kmip(&r.public_key, holder, not_after, &*self.host.entropy, now);
        issued.map_err(|_| {
            KmsError::validation(
                "PublicKey must be RSA, P-256, P-384 or Ed25519, as a SubjectPublicKeyInfo in DER",
            )
        })
    }

    pub(crate) async fn remove_kmip_client(
        &self,
        ctx: &CallContext<'_>,
        r: &RemoveKmipClientRequest,
    ) -> Result<RemoveKmipClientResponse, KmsError> {
        let key = &ctx.key()?.key;
        let fingerprint = r.fingerprint.as_deref().map(parse_fingerprint).transpose()?;
        let command =
            ObjectCommand::RemoveClient(key.id, arn_of(key, &r.client_name)?, fingerprint);
        self.change_objects(ctx, command).await.map(|()| RemoveKmipClientResponse {})
    }

    pub(crate) async fn list_kmip_clients(
        &self,
        ctx: &CallContext<'_>,
        _: &ListKmipClientsRequest,
    ) -> Result<ListKmipClientsResponse, KmsError> {
        let clients = ctx.state.kmip_clients_of(ctx.key()?.key.id);
        Ok(ListKmipClientsResponse {
            clients: clients.map(|it| described(ctx.state, it)).collect(),
        })
    }
}
