//! The Region's certificate authority in a snapshot, compared with the one that this machine knows.
//!
//! The Region replaces its authority when a node is removed. So the CA file of a machine may be
//! older or newer than the snapshot. Each replaced authority issues a certificate for a later
//! one. Nodes present it to callers that know only the replaced one.

use keyward_authority::succession_chain;
use keyward_connection::chain_of;
use keyward_env::{Env, RealEnv};
use keyward_hsm::Hsm;
use keyward_model::Timestamp;
use keyward_node::config::Config;
use keyward_node::node_key::NodeFiles;
use keyward_service::open_authority;
use keyward_state::{RegionFacts, State};
use keyward_terminal::{Failure, pem};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::offline_hsm::path_string;
use super::restore_error::RestoreError;

/// The replaced authorities whose private keys a snapshot has.
#[derive(Default)]
pub struct Succession {
    /// The certificates of the replaced authorities, DER.
    former: Vec<Vec<u8>>,
    /// The [`succession_chain`] from the replaced authorities to the snapshot's authority.
    pub chain: Vec<Vec<u8>>,
}

/// Opens the replaced authorities in `state`. The domain keys must be open in `hsm`.
pub fn succession(hsm: &Hsm, state: &State) -> Result<Succession, Failure> {
    let Some(facts) = &state.region else { return Ok(Succession::default()) };
    let current = open_authority(hsm, facts).map_err(Failure::from_error)?;
    let mut opened = Vec::new();
    for former in state.former_authorities().get(&facts.region_id).into_iter().flatten() {
        let Some(private_key) = &former.private_key else { continue };
        let former = RegionFacts {
            ca_certificate: former.certificate.clone(),
            ca_private_key: private_key.clone(),
            ..RegionFacts::clone(facts)
        };
        opened.push(open_authority(hsm, &former).map_err(Failure::from_error)?);
    }
    let now = Timestamp(RealEnv.wall_now_ms());
    let chain = succession_chain(&opened, &current, &*RealEnv.entropy(), now)
        .map_err(Failure::from_error)?;
    Ok(Succession { former: opened.iter().map(|one| one.certificate().to_vec()).collect(), chain })
}

/// Checks that the snapshot is of this machine's Region. Accepts every Region if the machine has no
/// CA file. `in_snapshot` is the authority in the snapshot.
pub fn check_authority(
    config: &Config,
    in_snapshot: &[u8],
    succession: &Succession,
) -> Result<(), Failure> {
    let path = &config.tls.authority;
    if !path.exists() {
        return Ok(());
    }
    // The certificate of this machine's node, with those that link it to replaced authorities.
    let own = NodeFiles::read(config).map(|files| chain_of(&files.certificate)).unwrap_or_default();
    if pem::authorities(path)?
        .iter()
        .any(|known| is_same_region(known, in_snapshot, succession, &own))
    {
        return Ok(());
    }
    Err(RestoreError::OtherAuthority { file: path_string(path) }.into())
}

/// Returns whether `known`, the authority in this machine's CA file, belongs to the snapshot's
/// Region. It does if it equals the snapshot's authority, or if it is in the chain to it (`known`
/// is older). If `known` is newer, one of the snapshot's authorities has signed a part of the
/// node's own chain. After the loss of the data directory, that is the node's first certificate.
fn is_same_region(
    known: &[u8],
    in_snapshot: &[u8],
    succession: &Succession,
    own_chain: &[Vec<u8>],
) -> bool {
    known == in_snapshot
        || has_issued(known, &succession.chain)
        || has_issued(in_snapshot, own_chain)
        || succession.former.iter().any(|former| has_issued(former, own_chain))
}

/// Returns whether the authority has issued one of the certificates. All are DER.
fn has_issued(authority: &[u8], certificates: &[Vec<u8>]) -> bool {
    let Ok((_, authority)) = X509Certificate::from_der(authority) else { return false };
    certificates.iter().any(|certificate| {
        X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| {
            certificate.verify_signature(Some(authority.public_key())).is_ok()
        })
    })
}

#[cfg(test)]
mod tests {
    use keyward_authority::{Authority, signing_request};

    use super::*;

    #[test]
    fn a_snapshot_from_before_or_after_the_removal_of_a_node_is_of_the_same_region() {
        let (entropy, now) = (RealEnv.entropy(), Timestamp(1_800_000_000_000));
        let [old, new, other] =
            [(); 3].map(|()| Authority::generate("eu-west-1", &*entropy, now).unwrap());
        let successor = old.certify_successor(&new, None, &*entropy, now).unwrap();
        let (_, request) = signing_request().unwrap();
        let node = new.issue_node(&request, 1, &[], &*entropy, now).unwrap().certificate;
        let first = [old.issue_node(&request, 1, &[], &*entropy, now).unwrap().certificate];
        let newest = Authority::generate("eu-west-1", &*entropy, now).unwrap();
        let (old, new, other) = (old.certificate(), new.certificate(), other.certificate());
        let none = Succession::default();
        let replaced = Succession { former: vec![old.to_vec()], chain: vec![successor.clone()] };
        // The CA file is older than the snapshot.
        assert!(is_same_region(old, new, &replaced, &[]));
        // The CA file is newer than the snapshot.
        let chain = [node, successor];
        assert!(is_same_region(new, old, &none, &chain));
        // The same, but the node has only a certificate that is older than the snapshot.
        assert!(is_same_region(newest.certificate(), new, &replaced, &first));
        assert!(!is_same_region(newest.certificate(), new, &replaced, &[]));
        // Another Region of the same name.
        assert!(!is_same_region(other, new, &replaced, &[]));
        assert!(!is_same_region(new, other, &none, &chain));
    }
}
