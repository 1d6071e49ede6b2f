//! Generates, lists and destroys keys. The objects of a key have its id as `CKA_ID`, and its ARN as
//! `CKA_LABEL`.

use cryptoki::mechanism::MechanismType;
use cryptoki::object::{Attribute, AttributeType, ObjectClass};
use keyward_hsm::AES_256_KEY_BYTES;
use keyward_key_store::{Fault, StoreError, TokenKey};
use keyward_model::{AccountId, KeyId, KeySpec, Region, key_arn};

use super::Result;
use super::error::invalid_response;
use super::signing::{Curve, RSA_EXPONENT};
use super::worker::Worker;
use crate::module::{Mechanism, ObjectHandle};
use crate::root::rsa_spki;
use crate::signing_pair;

/// What keeps a secret or private key inside the token.
fn protection() -> Vec<Attribute> {
    vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
    ]
}

fn names(key: &TokenKey) -> Vec<Attribute> {
    vec![Attribute::Id(key.id.bytes().to_vec()), Attribute::Label(key.arn.clone().into_bytes())]
}

fn unsupported(detail: String) -> StoreError {
    StoreError::new(Fault::Unsupported, detail)
}

/// Returns the key that a label names, if it is the ARN of a KMS key.
fn labelled_key(label: &[u8]) -> Option<TokenKey> {
    let arn = std::str::from_utf8(label).ok()?;
    let ["arn", _, "kms", region, account, resource] = arn.split(':').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let (region, account) = (region.parse::<Region>().ok()?, account.parse::<AccountId>().ok()?);
    let id = resource.strip_prefix("key/")?.parse().ok()?;
    (key_arn(&region, account, id) == arn).then(|| TokenKey { id, arn: arn.to_owned() })
}

impl Worker<'_> {
    /// Returns the public key of a key pair. After a failure, the token has no part of the key.
    pub(super) fn generate(&self, key: &TokenKey, spec: KeySpec) -> Result<Option<Vec<u8>>> {
        if !self.objects(key.id)?.is_empty() {
            let detail = format!("the token already has a key with the id {}", key.id);
            return Err(StoreError::new(Fault::Internal, detail));
        }
        let generated = match spec {
            KeySpec::SymmetricDefault => self.generate_aes(key).map(|()| None),
            KeySpec::Rsa2048 => self.generate_rsa(key, 2048).map(Some),
            KeySpec::Rsa3072 => self.generate_rsa(key, 3072).map(Some),
            KeySpec::Rsa4096 => self.generate_rsa(key, 4096).map(Some),
            _ => match Curve::of(spec) {
                Some(curve) => self.generate_ec(key, &curve).map(Some),
                None => return Err(unsupported(format!("a token cannot hold a key of {spec}"))),
            },
        };
        let checked = generated.and_then(|spki| match &spki {
            Some(der) if keyward_crypto::check_public_key(spec, der).is_err() => {
                Err(invalid_response("an invalid public key"))
            }
            _ => Ok(spki),
        });
        // If this fails too, the Region has a record of the key, and destroys it later.
        checked.inspect_err(|_| drop(self.destroy(key.id)))
    }

    fn generate_aes(&self, key: &TokenKey) -> Result<()> {
        self.require_any(&[MechanismType::AES_GCM])?;
        let required = [
            protection(),
            vec![
                Attribute::ValueLen((AES_256_KEY_BYTES as u64).into()),
                Attribute::Encrypt(true),
                Attribute::Decrypt(true),
                Attribute::Wrap(false),
                Attribute::Unwrap(false),
                Attribute::Sign(false),
                Attribute::Verify(false),
                Attribute::Derive(false),
            ],
            names(key),
        ]
        .concat();
        let handle =
            self.change(|session| session.generate_key(&Mechanism::AesKeyGen, &required))?;
        self.check_attributes(handle, &required)?;
        self.test_encryption(handle).map(drop)
    }

    fn generate_rsa(&self, key: &TokenKey, bits: u64) -> Result<Vec<u8>> {
        self.require_any(&[MechanismType::RSA_PKCS, MechanismType::RSA_PKCS_PSS])?;
        let shape = vec![
            Attribute::ModulusBits(bits.into()),
            Attribute::PublicExponent(RSA_EXPONENT.into()),
        ];
        let public = self.generate_pair(key, &Mechanism::RsaPkcsKeyPairGen, shape)?;
        let parts = [AttributeType::Modulus, AttributeType::PublicExponent];
        match &self.checked(self.session.get_attributes(public, &parts))?[..] {
            [Attribute::Modulus(modulus), Attribute::PublicExponent(exponent)] => {
                Ok(rsa_spki(modulus, exponent))
            }
            _ => Err(invalid_response("no public key")),
        }
    }

    fn generate_ec(&self, key: &TokenKey, curve: &Curve) -> Result<Vec<u8>> {
        self.require_any(&[MechanismType::ECDSA])?;
        let shape = vec![Attribute::EcParams(curve.parameters())];
        let public = self.generate_pair(key, &Mechanism::EccKeyPairGen, shape)?;
        let spki = match &self
            .checked(self.session.get_attributes(public, &[AttributeType::EcPoint]))?[..]
        {
            [Attribute::EcPoint(point)] => curve.spki(point),
            _ => None,
        };
        spki.ok_or_else(|| invalid_response("no public key"))
    }

    /// Generates a signing key pair in the token, and returns the handle of the public key.
    fn generate_pair(
        &self,
        key: &TokenKey,
        mechanism: &Mechanism<'_>,
        shape: Vec<Attribute>,
    ) -> Result<ObjectHandle> {
        let both = [vec![Attribute::Token(true)], names(key)].concat();
        let (public, private) =
            self.change(|session| signing_pair::generate(session, mechanism, &shape, &both))?;
        let required = signing_pair::private_template(&both);
        self.check_attributes(private, &required)?;
        Ok(public)
    }

    fn require_any(&self, mechanisms: &[MechanismType]) -> Result<()> {
        let offered = self.checked(self.login.slot.mechanisms())?;
        match mechanisms.iter().any(|mechanism| offered.contains(mechanism)) {
            true => Ok(()),
            false => Err(unsupported(format!("the token lacks the mechanism {}", mechanisms[0]))),
        }
    }

    /// Checks that the token has followed a template. It may leave out a usage that it does not
    /// know, but no part of the protection.
    fn check_attributes(&self, handle: ObjectHandle, required: &[Attribute]) -> Result<()> {
        let types: Vec<_> = required.iter().map(Attribute::attribute_type).collect();
        let actual = self.checked(self.session.get_attributes(handle, &types))?;
        let protection = protection();
        let missing = protection.iter().find(|attribute| !actual.contains(attribute));
        match missing.or_else(|| actual.iter().find(|attribute| !required.contains(attribute))) {
            None => Ok(()),
            Some(wrong) => Err(unsupported(format!(
                "the token ignores {} of a new key",
                wrong.attribute_type()
            ))),
        }
    }

    fn objects(&self, key: KeyId) -> Result<Vec<ObjectHandle>> {
        let template = [Attribute::Token(true), Attribute::Id(key.bytes().to_vec())];
        self.find(&template)
    }

    pub(super) fn destroy(&self, key: KeyId) -> Result<()> {
        self.login.handles.forget(key);
        for handle in self.objects(key)? {
            let destroyed = self
                .check_handle(key, handle)
                .and_then(|()| self.change(|session| session.destroy_object(handle)));
            match destroyed {
                // Another node may have destroyed it at the same time.
                Err(error) if error.fault != Fault::KeyNotFound => return Err(error),
                _ => {}
            }
        }
        let remaining = self.objects(key)?;
        self.check_login()?;
        match remaining[..] {
            [] => Ok(()),
            _ => Err(StoreError::new(Fault::Internal, format!("the token has kept the key {key}"))),
        }
    }

    /// Ignores public keys: a pair whose private key was deleted is missing.
    pub(super) fn keys(&self) -> Result<Vec<TokenKey>> {
        let mut keys = Vec::new();
        for class in [ObjectClass::SECRET_KEY, ObjectClass::PRIVATE_KEY] {
            let template = [Attribute::Token(true), Attribute::Class(class)];
            for handle in self.find(&template)? {
                let label = self.session.get_attributes(handle, &[AttributeType::Label]);
                match self.checked(label).as_deref() {
                    Ok([Attribute::Label(label)]) => keys.extend(labelled_key(label)),
                    Err(error) if error.fault != Fault::KeyNotFound => return Err(error.clone()),
                    _ => {}
                }
            }
        }
        self.check_login()?;
        keys.sort_by(|a, b| a.arn.cmp(&b.arn));
        keys.dedup();
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_arn_of_a_key_is_the_label_of_a_key() {
        let id = KeyId::from_random([7; 16]);
        let arn = format!("arn:aws:kms:eu-west-1:111122223333:key/{id}");
        assert_eq!(labelled_key(arn.as_bytes()), Some(TokenKey { id, arn: arn.clone() }));
        let others = [arn.replace("key/", "alias/"), arn.replace("aws", "x"), format!("{arn}:1")];
        for label in others.iter().map(String::as_bytes).chain([&b"root"[..], b"", b"\xff"]) {
            assert_eq!(labelled_key(label), None);
        }
    }
}
