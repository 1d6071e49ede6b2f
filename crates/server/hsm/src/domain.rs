//! The id that is derived from a domain key, and the AAD under which a root wraps it.

use keyward_model::DomainKeyId;

use crate::arena::Secret;
use crate::kdf::counter_hmac_sha256;
use crate::provider::{CryptoProvider, scrub_stack};

/// Size of a domain key in bytes.
pub const DOMAIN_KEY_BYTES: usize = 32;

const DOMAIN_ID_LABEL: &[u8] = b"keyward domain key id v1";
pub(crate) const REQUEST_LABEL: &[u8] = b"keyward approved request v1";
pub(crate) const INDEX_LABEL: &[u8] = b"keyward audit index v1";
const DOMAIN_WRAP_LABEL: &[u8] = b"keyward domain key v1";

/// Returns the id of a domain key, which SP 800-108 derives from the key itself. So a key cannot be
/// passed off under the id of another key. The id reveals nothing about the key, since it is the
/// output of a PRF with a label of its own.
pub(crate) fn domain_key_id(crypto: &dyn CryptoProvider, secret: &Secret) -> DomainKeyId {
    let mut id = [0; 16];
    counter_hmac_sha256(crypto, secret.expose(), DOMAIN_ID_LABEL, &[], &mut id);
    scrub_stack();
    DomainKeyId::new(id)
}

/// Like [`domain_key_id`], with another label, and the message as the context.
pub(crate) fn mac(
    crypto: &dyn CryptoProvider,
    secret: &Secret,
    label: &[u8],
    message: &[u8],
) -> [u8; 32] {
    let mut mac = [0; 32];
    counter_hmac_sha256(crypto, secret.expose(), label, message, &mut mac);
    scrub_stack();
    mac
}

/// Returns the AAD under which a root wraps a domain key.
pub(crate) fn wrap_aad(id: DomainKeyId) -> Vec<u8> {
    [DOMAIN_WRAP_LABEL, id.bytes()].concat()
}
