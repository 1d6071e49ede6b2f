//! What a certificate identifies, and who issued it.

use keyward_model::{NodeId, PrincipalArn, Region};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Certificate;

/// Prefix of the URI that identifies a node in its certificate: `urn:keyward:node:<id>`.
pub const NODE_URN: &str = "urn:keyward:node:";

/// Prefix of the URI that identifies an invited machine until it is a member:
/// `urn:keyward:joining-node:<id>`.
pub const JOINING_NODE_URN: &str = "urn:keyward:joining-node:";

/// Prefix of the URI that identifies a node while it waits for the shares of its root:
/// `urn:keyward:locked-node:<id>`.
pub const LOCKED_NODE_URN: &str = "urn:keyward:locked-node:";

/// Prefix of the URI that identifies an invitation: `urn:keyward:invitation:<id>`.
pub const INVITATION_URN: &str = "urn:keyward:invitation:";

/// Prefix of the URI that identifies a Region in the certificate that its nodes present to other
/// Regions: `urn:keyward:region:<name>:<id>`.
pub const REGION_URN: &str = "urn:keyward:region:";

/// Prefix of the URI that names the Region in a snapshot's certificate:
/// `urn:keyward:snapshot:<name>:<id>`. Such a certificate does not authenticate any connection.
pub const SNAPSHOT_URN: &str = "urn:keyward:snapshot:";

/// The subject that a certificate identifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A principal.
    Principal(PrincipalArn),
    /// A node of the Region.
    Node(NodeId),
    /// An invited machine that is not a member yet.
    JoiningNode(NodeId),
    /// A node that waits for the shares of its root.
    LockedNode(NodeId),
    /// An invitation.
    Invitation([u8; 16]),
    /// A Region, for connections to other Regions.
    Region(Region, [u8; 16]),
    /// A snapshot of a Region. No API accepts this certificate.
    Snapshot(Region, [u8; 16]),
}

impl Subject {
    pub(crate) fn uri(&self) -> String {
        match self {
            Self::Principal(arn) => arn.to_string(),
            Self::Node(node) => format!("{NODE_URN}{node}"),
            Self::JoiningNode(node) => format!("{JOINING_NODE_URN}{node}"),
            Self::LockedNode(node) => format!("{LOCKED_NODE_URN}{node}"),
            Self::Invitation(id) => format!("{INVITATION_URN}{}", hex::encode(id)),
            Self::Region(name, id) => format!("{REGION_URN}{name}:{}", hex::encode(id)),
            Self::Snapshot(name, id) => format!("{SNAPSHOT_URN}{name}:{}", hex::encode(id)),
        }
    }

    /// Parses the URI in a certificate's subject alternative name.
    #[must_use]
    pub fn from_uri(uri: &str) -> Option<Self> {
        if let Some(node) = uri.strip_prefix(NODE_URN) {
            return node.parse().ok().map(Self::Node);
        }
        if let Some(node) = uri.strip_prefix(JOINING_NODE_URN) {
            return node.parse().ok().map(Self::JoiningNode);
        }
        if let Some(node) = uri.strip_prefix(LOCKED_NODE_URN) {
            return node.parse().ok().map(Self::LockedNode);
        }
        if let Some(id) = uri.strip_prefix(INVITATION_URN) {
            let mut bytes = [0; 16];
            return hex::decode_to_slice(id, &mut bytes).ok().map(|()| Self::Invitation(bytes));
        }
        let name_and_id = |region: &str| {
            let (name, id) = region.split_once(':')?;
            let mut bytes = [0; 16];
            hex::decode_to_slice(id, &mut bytes).ok()?;
            Some((name.parse().ok()?, bytes))
        };
        if let Some(region) = uri.strip_prefix(REGION_URN) {
            return name_and_id(region).map(|(name, id)| Self::Region(name, id));
        }
        if let Some(region) = uri.strip_prefix(SNAPSHOT_URN) {
            return name_and_id(region).map(|(name, id)| Self::Snapshot(name, id));
        }
        uri.parse().ok().map(Self::Principal)
    }
}

/// Returns the subject that a certificate identifies.
#[must_use]
pub fn subject_of(certificate: &X509Certificate<'_>) -> Option<Subject> {
    let names = certificate.subject_alternative_name().ok().flatten()?;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => Subject::from_uri(uri),
        _ => None,
    })
}

/// What proves the identity of a caller: a certificate, by the authority that issued it, or an
/// access key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// This Region's own. The serial number must be registered.
    Own,
    /// The authority of the Region with this id. That Region must have registered the serial
    /// number.
    Region([u8; 16]),
    /// The outside authority whose certificate has this fingerprint. A Region must trust it.
    Outside([u8; 32]),
    /// No authority: the caller signs its requests with an access key.
    AccessKey,
    /// Any issuer: a KMIP client has registered the certificate, whose fingerprint stands for its serial number.
    Registered,
}

/// Returns the SHA-256 fingerprint of a certificate in DER (FIPS 180-4).
#[must_use]
pub fn fingerprint(certificate: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(digest.as_ref());
    fingerprint
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_in_certificates() {
        let (region, id) = ("eu-west-1".parse::<Region>().unwrap(), [0xa7; 16]);
        let samples = [
            Subject::Principal("arn:aws:iam::111122223333:user/a".parse().unwrap()),
            Subject::Node(1),
            Subject::JoiningNode(u64::MAX),
            Subject::LockedNode(2),
            Subject::Invitation(id),
            Subject::Region(region.clone(), id),
            Subject::Snapshot(region, id),
        ];
        crate::fuzz::fuzz(&samples.map(|subject| subject.uri()), |bytes| {
            let Some(subject) = Subject::from_uri(&String::from_utf8_lossy(bytes)) else {
                return false;
            };
            assert_eq!(Subject::from_uri(&subject.uri()), Some(subject));
            true
        });
    }
}
