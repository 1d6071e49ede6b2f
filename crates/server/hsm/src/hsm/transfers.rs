//! What goes to the HSM of another Region, and what comes from there.

use keyward_model::Region;
use keyward_sealed::Admissions;

use super::*;
use crate::handles::SIGNING_KEY_BYTES;
use crate::requests::{BatchEntry, BatchImport, CallerSecret, Import, Purpose, Transferred};

impl Hsm {
    pub(super) fn seal_for_region(
        &self,
        state: &dyn Admissions,
        region: &Region,
        what: Transferred<'_>,
        token: &SealedToken,
        info: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let link = state.link(region).ok_or(HsmError::NotAdmitted)?;
        let own = self.open_secret(link.own_key, transfer::KEY_LABEL)?;
        let seal = |secret: &[u8]| {
            transfer::seal(
                &*self.entropy,
                own.expose(),
                link.public_key,
                &bound_info(what, info),
                secret,
            )
        };
        match what {
            Transferred::Material(key, material) if state.has_replica(region, key) => {
                seal(self.open_token(key, material, token)?.encoded())
            }
            Transferred::AccessKey if link.is_wide => {
                seal(self.open_caller_secret(CallerSecret::AccessKey, token)?.expose())
            }
            Transferred::SigningKeys(scopes) => {
                seal(self.open_access_key(token)?.signing_keys(scopes).expose())
            }
            Transferred::Material(..) | Transferred::AccessKey => Err(HsmError::NotAdmitted),
        }
    }

    pub(super) fn open_from_region(
        &self,
        domain: DomainKeyId,
        import: &Import<'_>,
    ) -> Result<SealedToken, HsmError> {
        let own = self.open_secret(import.own_key, transfer::KEY_LABEL)?;
        let info = bound_info(import.what, import.info);
        let opened = transfer::open(own.expose(), import.sender, &info, import.message)?;
        let seal = |kind| self.seal_secret(domain, Purpose::Caller(kind), &opened);
        match import.what {
            Transferred::Material(key, material) => {
                self.seal_received(domain, key, material, &opened)
            }
            Transferred::AccessKey if (1..=SLOT_BYTES).contains(&opened.len()) => {
                seal(CallerSecret::AccessKey)
            }
            Transferred::SigningKeys(scopes)
                if opened.len() == scopes.len() * SIGNING_KEY_BYTES =>
            {
                seal(CallerSecret::SigningKeys)
            }
            Transferred::AccessKey | Transferred::SigningKeys(_) => {
                Err(HsmError::TransferDecryptionFailed)
            }
        }
    }

    pub(super) fn seal_batch(
        &self,
        state: &dyn Admissions,
        region: &Region,
        materials: &[(BatchEntry, SealedToken)],
    ) -> Result<Vec<u8>, HsmError> {
        let link = state.link(region).ok_or(HsmError::NotAdmitted)?;
        if !materials.iter().all(|(entry, _)| state.has_replica(region, entry.key)) {
            return Err(HsmError::NotAdmitted);
        }
        let own = self.open_secret(link.own_key, transfer::KEY_LABEL)?;
        transfer::seal_batch(&*self.entropy, own.expose(), link.public_key, |batch| {
            materials.iter().try_for_each(|(entry, token)| {
                batch.add(&entry.info, self.open_token(entry.key, entry.material, token)?.encoded())
            })
        })
    }

    pub(super) fn open_batch(
        &self,
        domain: DomainKeyId,
        import: &BatchImport<'_>,
    ) -> Result<Vec<SealedToken>, HsmError> {
        let own = self.open_secret(import.own_key, transfer::KEY_LABEL)?;
        transfer::open_batch(own.expose(), import.sender, import.message, |batch| {
            let open = |entry: &BatchEntry| {
                self.seal_received(domain, entry.key, entry.material, &batch.take(&entry.info)?)
            };
            import.entries.iter().map(open).collect()
        })
    }

    /// Seals what another Region has sent, if it is the material with this id.
    fn seal_received(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        material: KeyMaterialId,
        opened: &[u8],
    ) -> Result<SealedToken, HsmError> {
        let plain = match opened.len() {
            BACKING_KEY_BYTES => self.symmetric_material(opened)?,
            bytes if (BACKING_KEY_BYTES..=MATERIAL_BYTES_MAX).contains(&bytes) => {
                PlainMaterial::decode(SecretVec::new(opened.to_vec()))?
            }
            _ => return Err(HsmError::WrongMaterial(material)),
        };
        let (id, token) = self.seal_plain(domain, key, &plain)?;
        (id == material).then_some(token).ok_or(HsmError::WrongMaterial(material))
    }
}

fn bound_info(what: Transferred<'_>, info: &[u8]) -> Vec<u8> {
    let of_secret = |kind| transfer::secret_info(&Purpose::Caller(kind).label(), info);
    match what {
        Transferred::Material(..) => info.to_vec(),
        Transferred::AccessKey => of_secret(CallerSecret::AccessKey),
        Transferred::SigningKeys(_) => of_secret(CallerSecret::SigningKeys),
    }
}
