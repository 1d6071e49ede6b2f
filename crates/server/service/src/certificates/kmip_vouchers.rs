//! A certificate is public, and the KMIP port sends its holder to the key that has registered it. So whoever
//! registered another's certificate would get the keys that its holder creates. An operator must therefore *vouch*
//! that a certificate belongs with a key. The voucher is a date and a MAC, so the Region stores nothing.

use keyward_model::{KeyId, KmsError, Timestamp, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{Fingerprint, Frozen, State};

use super::Certificates;
use crate::access::call::OperatorCall;
use crate::digest::sha256;
use crate::errors::{hsm_error, not_initialized};
use crate::host::Host;

const VOUCHER_DAYS: u32 = 7;

pub(crate) fn parse_fingerprint(digits: &str) -> Result<Fingerprint, KmsError> {
    let bytes = hex::decode(digits).ok().and_then(|it| it.try_into().ok());
    bytes.ok_or_else(|| KmsError::validation("Fingerprint must be 64 hexadecimal digits"))
}

async fn voucher<E: NodeEnv>(
    host: &Host<E>,
    state: &State,
    (key, certificate): (KeyId, Fingerprint),
    expires: Timestamp,
) -> Result<String, KmsError> {
    let claim = Frozen::default().text("keyward KMIP voucher").key(key).array(&certificate);
    let claim = claim.number(expires.0.cast_unsigned()).into_bytes();
    let mac = host.hsm.request_mac(host.active_domain_key(state).await?, &claim);
    Ok(format!("{}-{}", expires.0, hex::encode(mac.map_err(|e| hsm_error(&e))?)))
}

/// Returns whether `given` is a voucher for this key and certificate that has not expired.
pub(crate) async fn is_voucher_for<E: NodeEnv>(
    host: &Host<E>,
    state: &State,
    subject: (KeyId, Fingerprint),
    given: &str,
) -> Result<bool, KmsError> {
    let expires = given.split_once('-').and_then(|(date, _)| date.parse().ok()).map(Timestamp);
    let Some(expires) = expires.filter(|it| host.node.region_now() < *it) else { return Ok(false) };
    let expected = voucher(host, state, subject, expires).await?;
    // The time that it takes to compare digests says nothing about the MAC.
    Ok(sha256(expected.as_bytes()) == sha256(given.as_bytes()))
}

impl<E: NodeEnv> Certificates<E> {
    /// Returns a voucher for a certificate and a key, and the ARN of that key.
    pub async fn vouch_for_kmip_client(
        &self,
        call: OperatorCall,
        key: &str,
        fingerprint: &str,
    ) -> Result<(String, String), KmsError> {
        let (state, certificate) = (&call.state, parse_fingerprint(fingerprint)?);
        let region = &state.region.as_ref().ok_or_else(not_initialized)?.region;
        let id = key.rsplit_once(":key/").map_or(key, |(_, id)| id).parse::<KeyId>();
        let found = id.ok().and_then(|id| state.key(&id));
        // An operator trusts the account in an ARN, so that must be the key's.
        let found = found.map(|it| (it.id, key_arn(region, it.account, it.id)));
        let (id, arn) =
            found.filter(|(_, arn)| !key.contains(':') || arn == key).ok_or_else(|| {
                KmsError::not_found(format!(
                    "this Region has no key '{key:.200}': pass the id or the ARN of a key, and no alias"
                ))
            })?;
        let expires = self.host.node.region_now().plus_days(VOUCHER_DAYS);
        Ok((voucher(&self.host, state, (id, certificate), expires).await?, arn))
    }
}
