//! The heads of audit chains that the Region has signed. With them, a rewritten copy is found offline.

use keyward_audit::ChainHead;
use keyward_backup_file::{Header, Part};
use keyward_client::Client;
use keyward_commands::audit::remote::RegionHeads;
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::manifest::TrailRecord;

fn head_in(header: &Header, node: NodeId) -> Option<ChainHead> {
    let head = header.audit_heads.iter().find(|head| head.node == node)?;
    Some(ChainHead { sequence: head.sequence, hash: head.hash.clone().try_into().ok()? })
}

/// Lets the Region sign its heads, and adds them to `heads`, so that the copy reaches them. Returns
/// [`TrailRecord::signed`].
pub async fn fetch(client: &Client, heads: &mut RegionHeads) -> Result<String, Failure> {
    let request = v1::SignAuditHeadsRequest {};
    let call = client.call(request);
    let signed = Part::parse(call.await?.part).map_err(Failure::from_error)?;
    for (node, chain) in &mut heads.chains {
        let head = head_in(signed.header(), *node).filter(|head| !chain.heads.contains(head));
        chain.heads.extend(head);
    }
    Ok(hex::encode(signed.bytes()))
}

/// The verified header of the newest snapshot. It has heads, and names who may have signed later ones.
pub struct Witnesses<'a>(pub Option<&'a Header>);

impl Witnesses<'_> {
    /// Returns the nodes whose trails the store must have.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.into_iter().flat_map(|header| &header.audit_heads).map(|head| head.node)
    }

    /// Returns the signed heads of a trail. That of the snapshot is for the node's newest trail.
    pub fn heads(&self, node: NodeId, record: &TrailRecord, is_newest: bool) -> Vec<ChainHead> {
        let Some(snapshot) = self.0 else { return Vec::new() };
        let signed = record.signed.as_ref().and_then(|it| Part::parse(hex::decode(it).ok()?).ok());
        let signed = signed.filter(|signed| {
            let mut authorities = snapshot.authorities.iter().flat_map(hex::decode);
            authorities.any(|authority| signed.trailer().verify(&authority).is_ok())
        });
        let headers = signed.iter().map(Part::header).chain(is_newest.then_some(snapshot));
        headers.filter_map(|header| head_in(header, node)).collect()
    }
}
