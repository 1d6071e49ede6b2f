//! Outside authorities: certificate authorities that do not belong to a Region, and that operators
//! add, list and remove.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_authority::fingerprint;
use keyward_model::limits::{AUTHORITIES_MAX, AUTHORITY_BYTES_MAX};
use keyward_model::{KmsError, Region, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Fingerprint, OutsideAuthority};

use super::Certificates;
use crate::access::call::OperatorCall;
use crate::access::holders::holders_of;
use crate::errors::not_initialized;

/// An outside authority, as it is shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityInfo {
    /// The SHA-256 fingerprint of the certificate.
    pub fingerprint: Fingerprint,
    /// The subject of the certificate.
    pub subject: String,
    /// When the certificate expires. From then on no caller can authenticate with this authority.
    pub not_after: Timestamp,
    /// The Region whose operator added the authority. None for this Region.
    pub home: Option<Region>,
    /// True if this Region trusts the authority.
    pub trusted: bool,
}

/// Returns the subject and the expiry of an authority's certificate. Rejects certificates that
/// cannot certify others (RFC 5280, section 4.2.1.9).
fn parse_authority(certificate: &[u8]) -> Result<(String, Timestamp), KmsError> {
    if certificate.len() > AUTHORITY_BYTES_MAX {
        return Err(KmsError::validation(format!(
            "the authority's certificate has {} bytes, and at most {AUTHORITY_BYTES_MAX} are \
             allowed",
            certificate.len()
        )));
    }
    let (rest, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| {
        KmsError::validation(
            "this is not an X.509 certificate: send the outside authority's certificate, as PEM or \
             DER",
        )
    })?;
    if !rest.is_empty() {
        return Err(KmsError::validation(
            "there is more data after the certificate: add one certificate at a time",
        ));
    }
    if !parsed.is_ca() {
        return Err(KmsError::validation(format!(
            "the certificate of {} is not a CA certificate (RFC 5280, section 4.2.1.9): add the \
             authority's own certificate",
            parsed.subject()
        )));
    }
    let not_after = Timestamp(parsed.validity().not_after.timestamp().saturating_mul(1000));
    Ok((parsed.subject().to_string(), not_after))
}

/// Validates the authorities of an initialization request, and returns each one once, with its
/// fingerprint.
pub(crate) fn validate(certificates: &[Vec<u8>]) -> Result<Vec<(Fingerprint, Vec<u8>)>, KmsError> {
    let mut unique = BTreeMap::new();
    for certificate in certificates {
        parse_authority(certificate)?;
        unique.insert(fingerprint(certificate), certificate.clone());
    }
    if unique.len() > AUTHORITIES_MAX {
        return Err(KmsError::validation(format!(
            "a Region trusts at most {AUTHORITIES_MAX} outside authorities"
        )));
    }
    Ok(unique.into_iter().collect())
}

impl<E: NodeEnv> Certificates<E> {
    /// Trusts an authority to certify this Region's principals. This takes effect here immediately,
    /// and in each linked Region once it has pulled the change. Returns the fingerprint and the
    /// change token.
    pub async fn add_authority(
        &self,
        call: OperatorCall,
        certificate: Vec<u8>,
    ) -> Result<(Fingerprint, String), KmsError> {
        let state = call.state;
        let (subject, not_after) = parse_authority(&certificate)?;
        if not_after <= self.host.now() {
            return Err(KmsError::validation(format!("the certificate of {subject} has expired")));
        }
        let regions = state.peer_regions().map(|peer| &peer.ca_certificate);
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        if regions.chain([&facts.ca_certificate]).any(|known| *known == certificate) {
            return Err(KmsError::validation(
                "this is a Region's own authority, which is trusted already: there is nothing to \
                 add",
            ));
        }
        let fingerprint = fingerprint(&certificate);
        let added_by = holders_of(&state, &call.caller);
        self.host
            .change(call.deadline, Command::AddAuthority { fingerprint, certificate, added_by })
            .await?;
        tracing::warn!(by = %call.caller.principal, %subject, "an outside authority is now trusted");
        Ok((fingerprint, self.host.latest_change_token(call.deadline).await?))
    }

    /// Stops trusting an authority, whichever Region added it. This takes effect here immediately,
    /// and in each linked Region once it has pulled the change. Returns the change token.
    pub async fn remove_authority(
        &self,
        call: OperatorCall,
        fingerprint: &str,
    ) -> Result<String, KmsError> {
        let bytes = hex::decode(fingerprint).ok().and_then(|bytes| bytes.try_into().ok());
        let fingerprint: Fingerprint = bytes.ok_or_else(|| {
            KmsError::validation(format!(
                "'{fingerprint}' is not a fingerprint: expected the 64 hexadecimal digits that \
                 `keyward authority list` shows"
            ))
        })?;
        self.host.change(call.deadline, Command::RemoveAuthority { fingerprint }).await?;
        tracing::warn!(by = %call.caller.principal, fingerprint = hex::encode(fingerprint), "an outside authority is no longer trusted");
        self.host.latest_change_token(call.deadline).await
    }

    /// Lists all known outside authorities, including removed ones.
    pub async fn list_authorities(
        &self,
        call: OperatorCall,
    ) -> Result<Vec<AuthorityInfo>, KmsError> {
        let state = call.state;
        let me = state.region.as_ref().map(|me| me.region_id);
        let info = |row: &Arc<OutsideAuthority>| {
            let (subject, not_after) = parse_authority(&row.certificate).unwrap_or_default();
            AuthorityInfo {
                fingerprint: row.fingerprint,
                subject,
                not_after,
                home: (Some(row.home_id) != me).then(|| row.home.clone()),
                trusted: state.trusts(row),
            }
        };
        Ok(state.authorities().map(info).collect())
    }
}

#[cfg(test)]
mod tests {
    use keyward_env::{Env, RealEnv};

    use super::*;
    use keyward_authority::Authority;

    #[test]
    fn an_initialization_request_may_name_an_authority_twice_but_not_too_many() {
        let new = || {
            let now = Timestamp(RealEnv.wall_now_ms());
            let authority = Authority::generate("outside", &*RealEnv.entropy(), now).unwrap();
            authority.certificate().to_vec()
        };
        let one = new();
        assert_eq!(validate(&[one.clone(), one]).unwrap().len(), 1);
        let many: Vec<_> = (0..=AUTHORITIES_MAX).map(|_| new()).collect();
        assert_eq!(validate(&many[1..]).unwrap().len(), AUTHORITIES_MAX);
        assert!(validate(&many).is_err());
    }
}
