//! Finds out whether this Region needs itself to start, because its roots are keys in Regions that
//! have their own roots here.
//!
//! A Region tells its callers which Regions it *needs*: itself, and those without which no majority
//! of its voters can open a root. A root in another Region needs what that Region has told it. So
//! each Region of a cycle, of any length, finds itself among the Regions that it needs.

use std::collections::{BTreeMap, BTreeSet};

use keyward_hsm::{RootId, RootKind};
use keyward_model::NodeId;
use keyward_model::root_needs::NEEDS_MAX;
use keyward_raft::NodeEnv;
use parking_lot::Mutex;

use super::Cluster;
use super::roots::LIST_TIMEOUT;
use crate::messages::roots::{RootCommand, RootInfo, RootResponse};
use crate::messages::{AppRequest, AppResponse};

/// The Regions without which each node can open none of its roots, as it has last reported.
#[derive(Default)]
pub(super) struct RootNeeds(Mutex<BTreeMap<NodeId, BTreeSet<String>>>);

/// One root is enough for a node, so it needs only what all of its working roots need. If none
/// works, it needs what any of them needs.
fn needs_of_node(roots: &[RootInfo]) -> BTreeSet<String> {
    let working = || roots.iter().filter(|root| !root.is_failing());
    let any = roots.iter().flat_map(|root| &root.needs);
    any.filter(|need| working().all(|root| root.needs.contains(need))).cloned().collect()
}

/// Returns the Regions that half of the voters or more need.
fn needs_of_region(voters: &[Option<&BTreeSet<String>>]) -> BTreeSet<String> {
    let known = || voters.iter().flatten();
    let blocks =
        |need: &&String| 2 * known().filter(|it| it.contains(*need)).count() >= voters.len();
    known().flat_map(|needs| needs.iter()).filter(blocks).cloned().collect()
}

impl<E: NodeEnv> Cluster<E> {
    /// Asks all voters what their roots need. Asks nobody unless a root is in another service.
    pub async fn update_root_needs(&self) {
        if !self.host.node.state().roots.keys().any(|id| RootKind::AwsKms.is_of(id)) {
            return self.root_needs.0.lock().clear();
        }
        let (members, request) = (self.host.node.members(), &AppRequest::Roots(RootCommand::List));
        let asked = members.iter().filter(|member| member.voter).map(|member| async move {
            let node = member.node;
            if node == self.host.node.id() {
                return (node, Some(self.list_roots()));
            }
            match self.host.call_peer(node, &member.address, request, LIST_TIMEOUT).await {
                Ok(AppResponse::Roots(Ok(RootResponse::Roots(roots)))) => (node, Some(roots)),
                _ => (node, None),
            }
        });
        self.note_root_needs(&futures_util::future::join_all(asked).await);
    }

    /// Remembers what the roots of the nodes that have responded need.
    pub(super) fn note_root_needs(&self, nodes: &[(NodeId, Option<Vec<RootInfo>>)]) {
        let reports = nodes.iter().filter_map(|(node, roots)| Some((*node, roots.as_ref()?)));
        self.root_needs.0.lock().extend(reports.map(|(node, roots)| (node, needs_of_node(roots))));
    }

    /// Returns this Region's own entry, and the Regions that its roots need.
    fn region_needs(&self) -> Option<(String, BTreeSet<String>)> {
        let (state, members) = (self.host.node.state(), self.host.node.members());
        let facts = state.region.as_ref()?;
        let own = format!("{}/{:032x}", facts.region, u128::from_be_bytes(facts.region_id));
        let nodes = self.root_needs.0.lock();
        let voters = members.iter().filter(|member| member.voter);
        let voters: Vec<_> = voters.map(|member| nodes.get(&member.node)).collect();
        Some((own, needs_of_region(&voters)))
    }

    /// Returns whether a root of this node opens only while this Region runs.
    pub(super) fn needs_own_region(&self, root: &RootId) -> bool {
        self.region_needs().is_some_and(|(own, _)| self.roots.needs(root).contains(&own))
    }

    /// Returns the value of the header `keyward-needs` for this Region's responses.
    #[must_use]
    pub fn needs_header(&self) -> Option<String> {
        let (own, mut needs) = self.region_needs()?;
        needs.remove(&own);
        Some(std::iter::once(own).chain(needs).take(NEEDS_MAX).collect::<Vec<_>>().join(","))
    }

    /// Returns a warning if this Region needs itself to start.
    #[must_use]
    pub fn root_cycle(&self) -> Option<String> {
        let (own, mut needs) = self.region_needs()?;
        needs.take(&own)?;
        let name = |entry: &str| entry.split('/').next().unwrap_or_default().to_owned();
        let others: Vec<_> = needs.iter().map(|entry| name(entry)).collect();
        let own = name(&own);
        let cycle = match others.is_empty() {
            true => {
                format!("Region {own} is its own only root, and cannot start again if it stops")
            }
            false => format!(
                "Regions {own} and {} are each other's only root, and cannot start again if they \
                 are down at the same time",
                others.join(" and ")
            ),
        };
        Some(format!("{cycle}: give a majority of the voters a root that needs no Region"))
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::root_needs::parse_needs;

    use super::*;

    fn set(header: &str) -> BTreeSet<String> {
        parse_needs(header).into_iter().collect()
    }

    /// Each root is given by its needs. "!," in front marks one that does not work.
    fn node(roots: &[&str]) -> BTreeSet<String> {
        let root = |needs: &&str| RootInfo {
            id: keyward_hsm::RootId::new("awskms", [0; 16]),
            location: String::new(),
            health: if needs.starts_with("!,") { "absent" } else { "healthy" }.to_owned(),
            reason: String::new(),
            registered: true,
            copies: 1,
            domain_keys: 1,
            needs: parse_needs(needs),
        };
        needs_of_node(&roots.iter().map(root).collect::<Vec<_>>())
    }

    #[test]
    fn a_node_needs_what_all_of_its_roots_need() {
        assert_eq!(node(&["b,a", "c,a"]), set("a"));
        assert_eq!(node(&["b,a", ""]), set(""));
        assert_eq!(node(&[]), set(""));
    }

    #[test]
    fn a_root_that_does_not_work_is_no_way_out() {
        assert_eq!(node(&["!,", "b,a"]), set("a,b"));
        assert_eq!(node(&["!,", "!,a"]), set("a"));
        assert_eq!(node(&["!,a", ""]), set(""));
    }

    #[test]
    fn a_region_needs_what_leaves_it_no_majority() {
        let (a, ab, nothing) = (set("a"), set("a,b"), set(""));
        assert_eq!(needs_of_region(&[Some(&a), Some(&ab), Some(&nothing)]), a);
        assert_eq!(needs_of_region(&[Some(&a), Some(&nothing), None]), nothing);
        assert_eq!(needs_of_region(&[Some(&ab), Some(&nothing)]), ab);
    }

    #[test]
    fn a_header_yields_a_bounded_number_of_plain_entries() {
        assert_eq!(parse_needs("a/1, b c,,\u{1b},d"), ["a/1", "d"]);
        assert_eq!(parse_needs(&"a,".repeat(1000)).len(), NEEDS_MAX);
    }
}
