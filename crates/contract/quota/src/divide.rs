//! Divides a quota among nodes.

use std::collections::BTreeMap;

use keyward_model::NodeId;

use crate::rate::Share;

/// Divides `total` whole tokens in proportion to the nodes' demands. Each node with a demand gets
/// at least one token, as long as there are enough. A node without a demand gets none. The parts
/// add up to `total`, or to 0 if there is no demand.
#[must_use]
pub fn divide(total: u64, demands: &BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, u64> {
    let sum: u128 = demands.values().map(|demand| u128::from(*demand)).sum();
    let claimants = demands.values().filter(|demand| **demand > 0).count() as u64;
    if sum == 0 {
        return demands.keys().map(|node| (*node, 0)).collect();
    }
    // Each node gets one token first, and the rest in proportion. The tokens that rounding leaves
    // go to the nodes with the largest demands.
    let each = u64::from(total >= claimants);
    let rest = total - each * claimants;
    let part = |demand: u64| {
        let part = u128::from(rest) * u128::from(demand) / sum;
        u64::try_from(part).unwrap_or(rest) + if demand > 0 { each } else { 0 }
    };
    let mut parts: BTreeMap<NodeId, u64> =
        demands.iter().map(|(node, demand)| (*node, part(*demand))).collect();
    let mut left = total - parts.values().sum::<u64>();
    let mut by_demand: Vec<(&NodeId, &u64)> =
        demands.iter().filter(|(_, demand)| **demand > 0).collect();
    by_demand.sort_by_key(|(node, demand)| (std::cmp::Reverse(**demand), **node));
    for (node, _) in by_demand.iter().cycle() {
        if left == 0 {
            break;
        }
        *parts.entry(**node).or_default() += 1;
        left -= 1;
    }
    parts
}

/// Divides rate and burst of a share in proportion to the nodes' demands.
#[must_use]
pub fn divide_share(total: Share, demands: &BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, Share> {
    let rates = divide(total.rate, demands);
    let bursts = divide(total.burst, demands);
    rates
        .into_iter()
        .map(|(node, rate)| {
            let burst = bursts.get(&node).copied().unwrap_or(0);
            (node, Share { rate, burst })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(total: u64, demands: &[u64]) -> Vec<u64> {
        let demands = (1..).zip(demands.iter().copied()).collect();
        divide(total, &demands).into_values().collect()
    }

    #[test]
    fn parts_are_proportional_to_demands() {
        assert_eq!(parts(100, &[0, 7, 0]), [0, 100, 0]);
        assert_eq!(parts(100, &[1, 1, 1]), [34, 33, 33]);
        assert_eq!(parts(100, &[900, 100, 0]), [90, 10, 0]);
        assert_eq!(parts(100, &[1_000_000, 1, 1]), [98, 1, 1]);
        assert_eq!(parts(100, &[0, 0, 0]), [0, 0, 0]);
        assert_eq!(parts(2, &[5, 9, 1]), [0, 2, 0]);
    }

    proptest::proptest! {
        #[test]
        fn parts_add_up(
            total in 0_u64..1_000_000,
            demands in proptest::collection::vec(0_u64..u64::MAX / 8, 1..8),
        ) {
            let found = parts(total, &demands);
            let any = demands.iter().any(|demand| *demand > 0);
            proptest::prop_assert_eq!(found.iter().sum::<u64>(), if any { total } else { 0 });
            for (part, demand) in found.iter().zip(&demands) {
                proptest::prop_assert!(*demand > 0 || *part == 0);
                if total >= demands.len() as u64 {
                    proptest::prop_assert!(*demand == 0 || *part > 0);
                }
            }
        }
    }
}
