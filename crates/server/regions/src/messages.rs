//! Messages between Regions. A pull has the schema of the sender's Region version, and the response
//! that of the lower one of the two Regions. This is the version of the link.

use std::collections::BTreeSet;

use keyward_model::{KeyId, KeyMaterialId, Region};
use keyward_state::codec::{self, CodecError};
use keyward_state::{
    AccessKeyView, Cursor, Entity, ForeignPrincipal, Frozen, HistoryId, KeyView, ObjectPage,
    OutsideAuthority, SigningScopes, Version,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::forward::{ForwardedRequest, ForwardedResponse};

/// A request to another Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionRequest {
    /// Requests changes.
    Pull(PullRequest),
    /// Requests materials of a key, sealed for the requesting Region.
    Materials {
        /// The key.
        key: KeyId,
        /// The materials.
        materials: Vec<KeyMaterialId>,
        /// The version of the key's shared properties that names these materials.
        version: Version,
    },
    /// Announces the new authority of the requesting Region after the former one was replaced. The
    /// other Region must not have to learn it from a pull, which a removed node could serve.
    Announce {
        /// The authority's certificate, DER.
        ca_certificate: Vec<u8>,
    },
    /// Requests the secrets of the access keys with these ids, sealed for the requesting Region. A
    /// Region with a narrow link gets none.
    AccessKeySecrets(Vec<String>),
    /// Asks whether the node serves forwarded requests at the moment.
    Probe,
    /// Forwards a client's signed request.
    Forward(ForwardedRequest),
    /// Requests signing keys for the name of the requesting Region, sealed for it. The response is
    /// [`RegionResponse::AccessKeySecrets`].
    SigningKeys {
        /// The ids of the access keys.
        #[serde(with = "codec::Requires::<5>")]
        ids: Vec<String>,
        /// The services, by their names in credential scopes.
        services: BTreeSet<String>,
    },
    /// Asks whether an operator has added a peer bundle of the requesting Region with this public
    /// key. The response is [`RegionResponse::Accepted`] or [`RegionResponse::Rejected`].
    HasBundle {
        /// The key to which material is sealed.
        #[serde(with = "codec::Requires::<10>")]
        public_key: Vec<u8>,
    },
    /// Requests the materials of many keys, sealed together for the requesting Region.
    MaterialBatch {
        /// The keys and their materials.
        #[serde(with = "codec::Requires::<18>")]
        wanted: Vec<WantedMaterials>,
    },
    /// Requests the objects of a key that have changed after a place in the feed.
    Objects {
        /// The key.
        #[serde(with = "codec::Requires::<18>")]
        key: KeyId,
        /// The position in the feed after which changes are wanted.
        after: Cursor,
    },
}

/// Materials of one key that a Region lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedMaterials {
    /// The key.
    pub key: KeyId,
    /// The materials.
    pub materials: Vec<KeyMaterialId>,
    /// The version of the key's shared properties that names these materials.
    pub version: Version,
}

/// Requests the changes after a position in the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    /// Everything up to here is applied and fenced in the requesting Region.
    pub applied: Cursor,
    /// Return the changes after this position instead. The requesting Region sets it while it
    /// cannot apply an earlier change, so that one key does not delay all others.
    pub after: Option<Cursor>,
    /// How long to wait if there is no change, in milliseconds.
    pub wait_ms: u64,
    /// The most changes in the response.
    pub limit: u32,
    /// The history of the requesting Region, which `applied` holds for.
    #[serde(with = "codec::Since::<10>")]
    pub history: HistoryId,
    /// Whether the material of a rotation, although applied, still waits for its backup there.
    #[serde(with = "codec::Since::<11>")]
    pub awaits_backup: bool,
    /// Whether to leave out the keys. Such a page reaches much further into the feed.
    #[serde(with = "codec::Since::<18>")]
    pub without_keys: bool,
    /// Index of the last change in the feed of the requesting Region.
    #[serde(with = "codec::Since::<18>")]
    pub own_head: u64,
    /// The keys for which the requesting Region has applied a change, but not stored all objects.
    #[serde(with = "codec::Since::<19>")]
    pub missing_objects: MissingObjects,
}

/// The keys for which a Region lacks objects of another one, because they are on their way or exceed a budget.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingObjects(BTreeSet<KeyId>);

impl MissingObjects {
    /// A list of this length stands for all keys.
    const KEYS_MAX: usize = 256;

    pub(crate) fn new(keys: impl Iterator<Item = KeyId>) -> Self {
        Self(keys.take(Self::KEYS_MAX).collect())
    }

    /// Returns whether objects of this key may be missing.
    #[must_use]
    pub fn includes(&self, key: KeyId) -> bool {
        self.0.len() >= Self::KEYS_MAX || self.0.contains(&key)
    }

    /// Returns the keys that are listed.
    pub fn listed(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().copied().take(Self::KEYS_MAX)
    }
}

/// The response to a [`RegionRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionResponse {
    /// A page of changes.
    Page(FeedPage),
    /// The materials, in the order of the request.
    Materials(Vec<SealedMaterial>),
    /// This node does not lead. Another node has to be asked.
    NotLeader,
    /// The request was rejected, with the reason.
    Rejected(String),
    /// The announced authority is accepted, or the probed node serves forwarded requests.
    Accepted,
    /// The secrets of the requested access keys, except for deleted ones.
    AccessKeySecrets(Vec<SealedSecret>),
    /// The response to a forwarded request.
    Forwarded(ForwardedResponse),
    /// The materials of many keys.
    MaterialBatch {
        /// The requested keys that the message lacks. A request for one of them alone tells why.
        #[serde(with = "codec::Requires::<18>")]
        omitted: BTreeSet<KeyId>,
        /// The materials of the others in the order of the request, sealed for the HSM of the requesting Region.
        message: Vec<u8>,
    },
    /// A page of objects.
    Objects(ObjectPage),
}

/// A page of a Region's feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The history of the Region that the page belongs to.
    pub history: HistoryId,
    /// Certificate of the Region's authority, DER. The Region replaces it when a node is removed.
    pub ca_certificate: Vec<u8>,
    /// The changed keys, in their current state.
    pub views: Vec<KeyView>,
    /// The changed principals, in their current state.
    pub principals: Vec<ForeignPrincipal>,
    /// The changed outside authorities, in their current state.
    pub authorities: Vec<OutsideAuthority>,
    /// The position after this page.
    pub end: Cursor,
    /// Index of the last change in the feed.
    pub head: u64,
    /// Region time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The changed access keys, in their current state.
    #[serde(with = "codec::Since::<2>")]
    pub access_keys: Vec<AccessKeyView>,
    /// The changed IAM entities, in their current state.
    #[serde(with = "codec::Since::<3>")]
    pub entities: Vec<Entity>,
    /// Whether the Region's link with the reader is narrow, so that it sends signing keys and no
    /// secrets.
    #[serde(with = "codec::Since::<5>")]
    pub is_narrow: bool,
    /// The certificates of the Region's former authorities, DER, oldest first. Its callers keep the
    /// certificates that these have issued.
    #[serde(with = "codec::Since::<5>")]
    pub former_authorities: Vec<Vec<u8>>,
}

/// The secret of an access key, sealed for the requesting Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecret {
    /// The access key's id.
    pub id: String,
    /// The secret, sealed for the HSM of the requesting Region.
    pub message: Vec<u8>,
    /// Set if `message` has the signing keys for these scopes, and not the secret.
    #[serde(with = "codec::Since::<5>")]
    pub signing_scopes: Option<SigningScopes>,
}

/// A key material, sealed for the requesting Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedMaterial {
    /// The material's id.
    pub material: KeyMaterialId,
    /// The material, sealed for the HSM of the requesting Region.
    pub message: Vec<u8>,
}

/// The context that a sealed material is bound to. Sender and receiver compute it independently,
/// and the material opens only if both agree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaterialContext<'a> {
    /// The sending Region.
    pub source: &'a Region,
    /// The history of the sending Region.
    pub history: HistoryId,
    /// The receiving Region.
    pub target: &'a Region,
    /// Id of the receiving Region, since a Region's name can be reused.
    pub target_id: [u8; 16],
    /// The key.
    pub key: KeyId,
    /// The material.
    pub material: KeyMaterialId,
    /// The version of the key's shared properties that names the material.
    pub version: &'a Version,
}

impl MaterialContext<'_> {
    /// Returns the encoded context, which is the same in all versions.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        Frozen::default()
            .array(&[3])
            .text(self.source.as_str())
            .array(&self.history)
            .text(self.target.as_str())
            .array(&self.target_id)
            .key(self.key)
            .array(self.material.bytes())
            .number(self.version.epoch.number)
            .text(self.version.epoch.region.as_str())
            .number(self.version.sequence)
            .into_bytes()
    }
}

/// Encodes a message.
#[must_use]
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    codec::encode(message)
}

/// Decodes a message.
///
/// # Errors
/// Fails if this build does not know the message.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    codec::decode(bytes)
}

#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_of_a_material_has_the_bytes_of_version_0_1_0() {
        let (source, target) = ("eu-west-1".parse().unwrap(), "us-east-1".parse().unwrap());
        let epoch = keyward_state::Epoch { number: 300, region: "eu-west-2".parse().unwrap() };
        let context = MaterialContext {
            source: &source,
            history: [1; 16],
            target: &target,
            target_id: [2; 16],
            key: KeyId::from_parts(true, [4; 16]),
            material: KeyMaterialId::new([5; 32]),
            version: &Version { epoch, sequence: 7 },
        };
        let expected: [&[u8]; 8] = [
            b"\x03\x09eu-west-1",
            &[1; 16],
            b"\x09us-east-1",
            &[2; 16],
            &[1],
            &[4; 16],
            &[5; 32],
            b"\xac\x02\x09eu-west-2\x07",
        ];
        assert_eq!(context.bytes(), expected.concat());
    }

    #[test]
    fn fuzz_region_messages() {
        let applied = Cursor::default();
        let pull = PullRequest {
            applied,
            after: Some(applied),
            wait_ms: 9,
            limit: 9,
            history: [1; 16],
            awaits_backup: true,
            without_keys: true,
            own_head: 9,
            missing_objects: MissingObjects([KeyId::from_parts(true, [4; 16])].into()),
        };
        let page = FeedPage {
            history: [1; 16],
            ca_certificate: vec![1; 300],
            views: Vec::new(),
            principals: Vec::new(),
            authorities: Vec::new(),
            end: applied,
            head: 7,
            now_ms: 8,
            access_keys: Vec::new(),
            entities: Vec::new(),
            is_narrow: true,
            former_authorities: Vec::new(),
        };
        let sealed =
            SealedMaterial { material: KeyMaterialId::new([3; 32]), message: vec![2; 100] };
        let forwarded = ForwardedRequest {
            source: [127, 0, 0, 1].into(),
            headers: vec![("host".to_owned(), b"localhost".to_vec())],
            body: b"{}".to_vec().into(),
            is_secure: true,
        };
        let samples = [
            encode(&RegionRequest::Forward(forwarded)),
            encode(&RegionRequest::AccessKeySecrets(vec!["AKIA".to_owned()])),
            encode(&RegionRequest::SigningKeys {
                ids: vec!["AKIA".to_owned()],
                services: ["kms".to_owned()].into(),
            }),
            encode(&RegionRequest::Pull(pull)),
            encode(&RegionRequest::Objects {
                key: KeyId::from_parts(true, [4; 16]),
                after: applied,
            }),
            encode(&RegionRequest::Announce { ca_certificate: vec![1; 300] }),
            encode(&RegionResponse::Page(page)),
            encode(&RegionResponse::Materials(vec![sealed])),
            encode(&RegionResponse::MaterialBatch {
                omitted: [KeyId::from_parts(true, [4; 16])].into(),
                message: vec![2; 100],
            }),
            encode(&RegionResponse::Rejected("no".to_owned())),
        ];
        fuzz::fuzz(&samples, |bytes| {
            let _ = decode::<RegionRequest>(bytes);
            let _ = decode::<RegionResponse>(bytes);
        });
    }
}
