//! Records in which Regions a multi-Region key was deleted, and lets a Region prove its own
//! deletions.
//!
//! A Region that is restored from a backup has keys again that it had deleted after the backup.
//! Other Regions remember the deletions, but any of them could lie. So a Region authenticates each
//! of its deletions with a secret that only its nodes have. When another Region reports such a
//! deletion, the restored Region believes the report only with that proof.
//!
//! In the same way, it may have forgotten that it replicated a key again to a Region that had
//! deleted it. So it gives such a replica a [`ReplicaProof`].

use std::fmt;

use keyward_model::{KeyId, Region, RegionVersion};
use ring::hmac;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::multi_region::MultiRegionKey;
use crate::tables::meta_row;

/// The HMAC key of the proofs. Never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionSecret(pub [u8; 32]);

meta_row! {
    DeletionSecretRow: "deletion_secret" in keys::KeysPart, since OLDEST, backup AtOnce;
    fn put_deletion_secret(DeletionSecret) = |part, row| part.deletion_secret = Some(row)
}

impl fmt::Debug for DeletionSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeletionSecret(..)")
    }
}

type Proof = [u8; 32];

/// Set in the stored generation if a proof follows.
const HAS_PROOF: u64 = 1 << 63;
/// Set in the stored generation if the last replicated generation follows.
const HAS_REPLICATED: u64 = 1 << 62;

/// The last deletion of a multi-Region key in one Region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaDeletion {
    /// The generation of the last deleted replica ([`crate::RelatedKey::generation`]). Zero if the
    /// Region never deleted the key.
    pub generation: u64,
    /// HMAC-SHA-256 of key and generation under that Region's [`DeletionSecret`]. Other Regions
    /// cannot verify it.
    proof: Option<Proof>,
    /// The last generation that a primary replicated to the Region after a deletion. For a key with
    /// imported material, the first replica counts too, and so does any replica that the primary's
    /// list lacks. Zero if there is none.
    pub replicated: u64,
}

fn message(key: &KeyId, generation: u64) -> Vec<u8> {
    [b"keyward deletion v1".as_slice(), key.to_string().as_bytes(), &generation.to_be_bytes()]
        .concat()
}

/// Proves to a primary Region that it has replicated a key to a Region that had deleted it. It is
/// an HMAC-SHA-256 of key, generation and Region, under the primary Region's [`DeletionSecret`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProof(Proof);

impl ReplicaProof {
    fn message(key: &KeyId, generation: u64, to: &Region) -> Vec<u8> {
        format!("keyward replica v1 {key} {generation} {to}").into_bytes()
    }

    pub(crate) fn new(key: &KeyId, generation: u64, to: &Region, secret: &DeletionSecret) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
        let mut proof = Proof::default();
        proof.copy_from_slice(hmac::sign(&secret, &Self::message(key, generation, to)).as_ref());
        Self(proof)
    }

    pub(crate) fn verify(
        &self,
        key: &KeyId,
        generation: u64,
        to: &Region,
        secret: &DeletionSecret,
    ) -> bool {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
        hmac::verify(&secret, &Self::message(key, generation, to), &self.0).is_ok()
    }
}

impl ReplicaDeletion {
    /// Returns the record of a deletion in this Region, with a proof if there is a secret.
    #[must_use]
    pub fn new(key: &KeyId, generation: u64, secret: Option<&DeletionSecret>) -> Self {
        let proof = secret.map(|secret| {
            let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
            let mut proof = Proof::default();
            proof.copy_from_slice(hmac::sign(&secret, &message(key, generation)).as_ref());
            proof
        });
        Self { generation, proof, replicated: 0 }
    }

    /// Whether the proof is valid under this secret.
    #[must_use]
    pub fn verify(&self, key: &KeyId, secret: &DeletionSecret) -> bool {
        self.proof.is_some_and(|proof| {
            let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
            hmac::verify(&secret, &message(key, self.generation), &proof).is_ok()
        })
    }

    /// Whether the key was replicated to the Region after its last deletion there, if any.
    pub(crate) fn is_replicated_since(&self) -> bool {
        self.replicated > self.generation
    }

    /// Keeps the later deletion. Of two records of the same deletion, keeps the one with a proof.
    pub(crate) fn merge(&mut self, other: &Self) {
        if (other.generation, other.proof) > (self.generation, self.proof) {
            (self.generation, self.proof) = (other.generation, other.proof);
        }
    }
}

impl MultiRegionKey {
    /// Merges another record of the last generation that was replicated to `region`, with its proof.
    /// Returns whether that generation is a later one. Needs a record of the Region's deletions.
    pub(crate) fn merge_replicated(
        &mut self,
        region: &Region,
        replicated: u64,
        proof: Option<&ReplicaProof>,
        version: RegionVersion,
    ) -> bool {
        let Some(deletion) = self.deletions.get_mut(region) else { return false };
        let is_later = replicated > deletion.replicated;
        if is_later {
            deletion.replicated = replicated;
            self.replica_proofs.remove(region);
        }
        if let Some(proof) = proof
            && replicated == deletion.replicated
            && version >= RegionVersion::REPLICA_PROOFS
        {
            self.replica_proofs.entry(region.clone()).or_insert(*proof);
        }
        is_later
    }
}

/// A deletion without a proof or a replicated generation is stored as the bytes of its generation
/// alone. Older rows and log entries have that form.
impl Serialize for ReplicaDeletion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_proof = if self.proof.is_some() { HAS_PROOF } else { 0 };
        let has_replicated = if self.replicated > 0 { HAS_REPLICATED } else { 0 };
        let mut parts = serializer.serialize_tuple(3)?;
        parts.serialize_element(&(self.generation | has_proof | has_replicated))?;
        if let Some(proof) = &self.proof {
            parts.serialize_element(proof)?;
        }
        if self.replicated > 0 {
            parts.serialize_element(&self.replicated)?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for ReplicaDeletion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Parts;
        impl<'de> Visitor<'de> for Parts {
            type Value = ReplicaDeletion;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a generation, then the parts that its flags announce")
            }

            fn visit_seq<A: SeqAccess<'de>>(
                self,
                mut parts: A,
            ) -> Result<ReplicaDeletion, A::Error> {
                let missing =
                    || A::Error::invalid_length(0, &"a generation and the parts that follow it");
                let first = parts.next_element::<u64>()?.ok_or_else(missing)?;
                let mut deletion = ReplicaDeletion {
                    generation: first & !HAS_PROOF & !HAS_REPLICATED,
                    ..ReplicaDeletion::default()
                };
                if first & HAS_PROOF != 0 {
                    deletion.proof = parts.next_element()?;
                }
                if first & HAS_REPLICATED != 0 {
                    deletion.replicated = parts.next_element()?.ok_or_else(missing)?;
                }
                Ok(deletion)
            }
        }
        deserializer.deserialize_tuple(3, Parts)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::codec;

    const SECRET: DeletionSecret = DeletionSecret([7; 32]);

    fn key(number: u8) -> KeyId {
        KeyId::from_parts(true, [number; 16])
    }

    #[test]
    fn only_the_region_with_the_secret_can_prove_a_deletion() {
        let deletion = ReplicaDeletion::new(&key(1), 3, Some(&SECRET));
        assert!(deletion.verify(&key(1), &SECRET));
        assert!(!deletion.verify(&key(2), &SECRET), "another key");
        assert!(!deletion.verify(&key(1), &DeletionSecret([8; 32])), "another Region");
        assert!(
            !ReplicaDeletion { generation: 4, ..deletion }.verify(&key(1), &SECRET),
            "a later replica"
        );
        assert!(!ReplicaDeletion::new(&key(1), 3, None).verify(&key(1), &SECRET));
    }

    #[test]
    fn the_proof_of_a_replica_is_bound_to_its_key_generation_region_and_secret() {
        let [to, other]: [Region; 2] = ["eu-west-1", "us-east-1"].map(|it| it.parse().unwrap());
        let proof = ReplicaProof::new(&key(1), 3, &to, &SECRET);
        assert!(proof.verify(&key(1), 3, &to, &SECRET));
        assert!(!proof.verify(&key(2), 3, &to, &SECRET), "another key");
        assert!(!proof.verify(&key(1), 4, &to, &SECRET), "a later replica");
        assert!(!proof.verify(&key(1), 3, &other, &SECRET), "a replica in another Region");
        assert!(!proof.verify(&key(1), 3, &to, &DeletionSecret([8; 32])), "another primary");
    }

    #[test]
    fn a_row_keeps_the_proof_of_the_latest_replica() {
        let to: Region = "eu-west-1".parse().unwrap();
        let mut row = MultiRegionKey {
            key: key(1),
            account: "111122223333".parse().unwrap(),
            replication: None,
            deletions: [(to.clone(), ReplicaDeletion::new(&key(1), 1, None))].into(),
            declined_offer: None,
            failed_replica: None,
            feed_index: 0,
            changed_at: Default::default(),
            replica_proofs: BTreeMap::new(),
        };
        let proof = |generation| ReplicaProof::new(&key(1), generation, &to, &SECRET);
        // The generation that is merged, whether it has a proof, and whose proof the row has then.
        let steps = [
            (2, true, Some(2)),
            (4, false, None),
            (3, true, None),
            (4, true, Some(4)),
            (5, true, Some(5)),
        ];
        for (generation, is_proved, kept) in steps {
            let sent = is_proved.then(|| proof(generation));
            row.merge_replicated(&to, generation, sent.as_ref(), RegionVersion::REPLICA_PROOFS);
            assert_eq!(row.replica_proofs.get(&to).copied(), kept.map(proof), "{generation}");
        }
    }

    #[test]
    fn rows_without_proofs_can_be_decoded() {
        let old = BTreeMap::from([('a', 1_u64), ('b', 300)]);
        let new = BTreeMap::from([
            ('a', ReplicaDeletion::new(&key(1), 1, None)),
            ('b', ReplicaDeletion::new(&key(1), 300, None)),
        ]);
        assert_eq!(codec::encode(&old), codec::encode(&new));
        assert_eq!(codec::decode(&codec::encode(&old)), Ok(new));
        let proved = BTreeMap::from([
            ('a', ReplicaDeletion::new(&key(1), 1, Some(&SECRET))),
            (
                'b',
                ReplicaDeletion {
                    replicated: 301,
                    ..ReplicaDeletion::new(&key(1), 300, Some(&SECRET))
                },
            ),
            ('c', ReplicaDeletion { replicated: 2, ..ReplicaDeletion::new(&key(1), 1, None) }),
        ]);
        assert_eq!(codec::decode(&codec::encode(&proved)), Ok(proved));
    }
}
