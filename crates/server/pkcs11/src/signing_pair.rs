//! The key pair of a signing key in a custom key store. `root probe` makes the same one.

use cryptoki::object::Attribute;
use keyward_key_store::Fault;

use crate::module::{Error, Mechanism, ObjectHandle, Session};
use crate::store::fault;

/// `both` has the attributes that the two objects share.
pub(crate) fn private_template(both: &[Attribute]) -> Vec<Attribute> {
    let own = [
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
        Attribute::Decrypt(false),
        Attribute::Unwrap(false),
        Attribute::Derive(false),
    ];
    [both, &own].concat()
}

/// Generates a signing key pair. Returns the handles of the public and the private key.
pub(crate) fn generate(
    session: &Session,
    mechanism: &Mechanism<'_>,
    shape: &[Attribute],
    both: &[Attribute],
) -> Result<(ObjectHandle, ObjectHandle), Error> {
    let verifies = [Attribute::Verify(true), Attribute::Encrypt(false), Attribute::Wrap(false)];
    let generate = |further: &[Attribute]| {
        let public = [both, shape, &verifies, further].concat();
        session.generate_key_pair(mechanism, &public, &private_template(both))
    };
    // CloudHSM needs `CKA_PRIVATE` on a public key, while YubiHSM 2 and nShield reject it. A call that
    // fails creates no object (PKCS#11 3.1, section 5.18.2).
    match generate(&[Attribute::Private(true)]) {
        Err(error) if fault(&error) == Fault::Unsupported => generate(&[]),
        generated => generated,
    }
}
