//! The identity of the other end of a connection, as its certificate proves it.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use keyward_audit::ConnectionInfo;
use keyward_authority::{Issuer, Subject, fingerprint, has_bound_serial, is_serial_of, subject_of};
use keyward_env::RealEnv;
use keyward_model::{NodeId, PrincipalArn, Region, Timestamp};
use keyward_raft::Node;
use keyward_state::{Fingerprint, Invitation, InvitationId, NodeKey};
use rustls::time_provider::TimeProvider;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Terminator;
use super::trust::{IssuedBy, OutsideVerifier, TrustedRegion};

/// The identity that a verified certificate proves.
#[derive(Clone, Debug)]
pub enum PeerIdentity {
    /// A principal.
    Principal(CertifiedPrincipal),
    /// A node of this Region.
    Node(NodeId),
    /// A node that was removed from this Region. It may only ask whether it is still a member.
    RemovedNode(NodeId),
    /// An invited machine with the certificate that it joined with. It takes no part in consensus.
    JoiningNode(NodeId),
    /// A node that waits for the shares of its root. It may only pass on commands that unlock roots.
    LockedNode(NodeId),
    /// A machine that presents an invitation to join.
    Invitation(InvitationId),
    /// A node of another Region, which an operator approved.
    Region(Region, [u8; 16]),
    /// A certificate that is valid but identifies nobody, with the reason.
    Unrecognized(String),
}

/// A principal, and the certificate that it has presented.
#[derive(Clone, Debug)]
pub struct CertifiedPrincipal {
    /// The principal.
    pub principal: PrincipalArn,
    /// The SHA-256 of the certificate.
    pub fingerprint: [u8; 32],
    /// The certificate's serial number.
    pub serial: Vec<u8>,
    /// When the certificate became valid.
    pub not_before: Timestamp,
    /// When the certificate or its outside authority expires, whichever is first.
    pub not_after: Timestamp,
    /// The certificate's issuer.
    pub issuer: Issuer,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principal(caller) => write!(f, "{}", caller.principal),
            Self::Node(node) => write!(f, "node {node}"),
            Self::RemovedNode(node) => write!(f, "node {node}, which was removed"),
            Self::JoiningNode(node) => write!(f, "joining node {node}"),
            Self::LockedNode(node) => write!(f, "node {node}, which is locked"),
            Self::Invitation(id) => write!(f, "invitation {}", hex::encode(id)),
            Self::Region(region, _) => write!(f, "Region {region}"),
            Self::Unrecognized(_) => f.write_str("an unrecognized peer"),
        }
    }
}

impl PeerIdentity {
    /// Returns the name under which the limits count the connections of this peer. Each certificate
    /// of a principal has its own name, so that a revoked certificate cannot use up the limits of
    /// the principal's other certificates. Unrecognized peers are counted by address.
    pub(super) fn name_in_limits(&self, address: IpAddr) -> String {
        match self {
            Self::Principal(caller) => format!("{self} {}", hex::encode(&caller.serial)),
            Self::Unrecognized(_) => format!("{self} at {address}"),
            _ => self.to_string(),
        }
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct PeerInfo {
    /// The identity of the peer.
    pub identity: PeerIdentity,
    /// Its address, and the TLS version and cipher suite of the connection.
    pub origin: Arc<ConnectionInfo>,
    /// For a node of this or another Region: the certificate (DER) of its Region's authority when
    /// the connection began. Empty for other peers. Once the Region has replaced this authority,
    /// the connection is no longer trusted: a removed node may have opened it in the name of
    /// another node.
    pub authority: Arc<Vec<u8>>,
    /// The public key (SubjectPublicKeyInfo, DER) of a node of this Region. Empty for other peers.
    pub(super) node_key: Arc<[u8]>,
}

impl PeerInfo {
    /// Returns whether the peer claims to be a node, and lacks the registered key that `own` demands.
    /// A retired node may have issued its certificate.
    #[must_use]
    pub fn is_unregistered_node(&self, own: &Node<RealEnv>) -> bool {
        match self.identity {
            PeerIdentity::Node(node) | PeerIdentity::JoiningNode(node) => {
                is_accepted(own, node, &self.node_key) != Some(true)
            }
            _ => false,
        }
    }

    /// Returns whether the peer claims to be a node, with a key that the node has replaced.
    #[must_use]
    pub fn has_replaced_key(&self, own: &Node<RealEnv>) -> bool {
        match self.identity {
            PeerIdentity::Node(node) | PeerIdentity::JoiningNode(node) => {
                is_replaced(own, node, &self.node_key)
            }
            _ => false,
        }
    }
}

fn is_replaced(own: &Node<RealEnv>, node: NodeId, key: &[u8]) -> bool {
    own.state().replaced_keys(node).any(|it| it.former == fingerprint(key))
}

/// Returns whether `own` accepts `key` as the public key of `node`. Returns `None` if `own` checks
/// node keys, has none on record for `node`, and is not still waiting to learn the members.
pub(super) fn is_accepted(own: &Node<RealEnv>, node: NodeId, key: &[u8]) -> Option<bool> {
    if is_replaced(own, node, key) {
        return Some(false);
    }
    if !own.checks_node_keys() {
        return Some(true);
    }
    // An old state leads a joining node to the addresses of retired ones.
    let Some(known) = own.key_of(node) else { return own.expects_members().then_some(false) };
    if !own.expects_members()
        && own.state().open_key_replacement(node).is_some_and(|it| it.next == fingerprint(key))
    {
        return Some(true);
    }
    Some(match known {
        NodeKey::Certified(it) => is_serial_of(&it.serial, &Subject::Node(node), key, it.not_after),
        NodeKey::Invited(known) => known == fingerprint(key),
    })
}

/// Returns the public key of a chain's first certificate.
pub(super) fn key_in(chain: Option<&[CertificateDer<'_>]>) -> Arc<[u8]> {
    let parsed = chain.and_then(<[_]>::first).and_then(|leaf| X509Certificate::from_der(leaf).ok());
    parsed.map(|(_, leaf)| leaf.public_key().raw.into()).unwrap_or_default()
}

impl Terminator {
    /// Returns the identity in a certificate that was verified already. `intermediates` are the
    /// other certificates that the peer sent.
    pub(super) fn identify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> PeerIdentity {
        let unrecognized = |why: &str| PeerIdentity::Unrecognized(why.to_owned());
        let Ok((_, certificate)) = X509Certificate::from_der(leaf) else {
            return unrecognized("the certificate cannot be parsed");
        };
        let context = self.context.load();
        let trusted = &context.trusted;
        let own = context.own.issuer_of(&certificate, intermediates);
        let has_key =
            |it: &Invitation| it.used_by_key == Some(fingerprint(certificate.public_key().raw));
        let joins = |is_its: &dyn Fn(&Invitation) -> bool| match own {
            Some(IssuedBy::Latest) => true,
            Some(IssuedBy::Former) => self.has_learner(is_its),
            None => false,
        };
        match subject_of(&certificate) {
            // Only the Region's own authority certifies nodes.
            Some(Subject::Node(node)) => match own {
                Some(IssuedBy::Latest) => PeerIdentity::Node(node),
                Some(IssuedBy::Former) if self.is_registered(node, &certificate) => {
                    PeerIdentity::Node(node)
                }
                Some(IssuedBy::Former) if self.was_removed(node) => PeerIdentity::RemovedNode(node),
                Some(IssuedBy::Former) => unrecognized(
                    "the node's certificate is not registered, and its authority was replaced when \
                     a node was removed",
                ),
                None => unrecognized(
                    "a node's certificate must be issued by the Region's own authority",
                ),
            },
            Some(Subject::JoiningNode(node)) if joins(&|it| it.node == node && has_key(it)) => {
                PeerIdentity::JoiningNode(node)
            }
            Some(Subject::LockedNode(node)) if own == Some(IssuedBy::Latest) => {
                PeerIdentity::LockedNode(node)
            }
            Some(Subject::LockedNode(_)) => unrecognized(
                "the certificate of the locked node is not from the Region's current authority",
            ),
            Some(Subject::Invitation(id)) if joins(&|it| it.id == id) => {
                PeerIdentity::Invitation(id)
            }
            Some(Subject::JoiningNode(_) | Subject::Invitation(_)) => unrecognized(
                "the invitation has ended, because a node was removed: ask an operator for a new one",
            ),
            Some(Subject::Region(region, region_id)) => {
                let is_issuer = |other: &&TrustedRegion| {
                    other.region == region
                        && other.region_id == region_id
                        && other.authorities.issuer_of(&certificate, intermediates)
                            == Some(IssuedBy::Latest)
                };
                match trusted.regions.iter().find(is_issuer) {
                    Some(_) => PeerIdentity::Region(region, region_id),
                    None => {
                        unrecognized("the certificate names a Region that is not approved here")
                    }
                }
            }
            Some(Subject::Snapshot(..)) => {
                unrecognized("a snapshot's certificate cannot be used for connections")
            }
            Some(Subject::Principal(principal)) => {
                let ends = certificate.validity().not_after.timestamp().saturating_mul(1000);
                let mut not_after = Timestamp(ends);
                let issuer_in = |other: &TrustedRegion| {
                    let issued_by = other.authorities.issuer_of(&certificate, intermediates)?;
                    Some((Issuer::Region(other.region_id), issued_by))
                };
                let region = own.map(|issued_by| (Issuer::Own, issued_by));
                let region = region.or_else(|| trusted.regions.iter().find_map(issuer_in));
                let issuer = if let Some((issuer, issued_by)) = region {
                    // Certificates are revoked by serial number. So someone who knows an
                    // authority's key must not be able to reuse the number of another certificate.
                    // To prevent that, serial numbers are bound to the content of the certificate.
                    // Earlier versions issued unbound numbers of at most 16 bytes.
                    let is_unbound =
                        certificate.raw_serial().len() <= 16 && issued_by == IssuedBy::Latest;
                    if !is_unbound && !has_bound_serial(&certificate) {
                        return unrecognized(
                            "the certificate does not match its serial number, or was issued \
                             before a node was removed: get a new one from an operator",
                        );
                    }
                    issuer
                } else if let Some((authority, ends)) = self.outside_issuer(leaf, intermediates) {
                    not_after = not_after.min(ends);
                    Issuer::Outside(authority)
                } else {
                    // The authority was trusted when the handshake began, and was removed since.
                    return unrecognized(
                        "the authority that issued the certificate is no longer trusted",
                    );
                };
                let serial = certificate.raw_serial().to_vec();
                let not_before =
                    Timestamp(certificate.validity().not_before.timestamp().saturating_mul(1000));
                PeerIdentity::Principal(CertifiedPrincipal {
                    principal,
                    fingerprint: keyward_authority::fingerprint(leaf),
                    serial,
                    not_before,
                    not_after,
                    issuer,
                })
            }
            None => unrecognized("the certificate names no principal: its URI name must be an ARN"),
        }
    }

    /// Returns the outside authority that issued a chain, and when that authority's own certificate
    /// expires.
    fn outside_issuer(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Option<(Fingerprint, Timestamp)> {
        let now = self.clock.current_time()?;
        let context = self.context.load();
        let is_issuer = |outside: &&OutsideVerifier| {
            outside.verifier.verify_client_cert(leaf, intermediates, now).is_ok()
        };
        let issuer = context.outside.iter().find(is_issuer);
        issuer.map(|outside| (outside.fingerprint, outside.not_after))
    }

    /// Returns whether the node registered this very certificate.
    fn is_registered(&self, node: NodeId, certificate: &X509Certificate<'_>) -> bool {
        let Some(own) = self.clock.node() else { return false };
        let state = own.state();
        let registered = state.node_certificates.get(&node);
        registered.is_some_and(|known| known.serial == certificate.raw_serial())
            && has_bound_serial(certificate)
    }

    /// Returns whether the node of such an invitation is a learner. It then finishes its join although the
    /// authority was replaced. The removed node can forge the invitation's certificate, but that only lets it ask for
    /// what the Region has granted already. It can also have invited a machine of its own, so no other invitation counts.
    fn has_learner(&self, is_its: &dyn Fn(&Invitation) -> bool) -> bool {
        let Some(own) = self.clock.node() else { return false };
        let (state, members) = (own.state(), own.members());
        let is_learner = |node| members.iter().any(|it| it.node == node && !it.voter);
        state.invitations.values().any(|it| is_its(it) && is_learner(it.node))
    }

    fn was_removed(&self, node: NodeId) -> bool {
        self.clock.node().is_some_and(|own| own.state().was_removed(node))
    }
}
