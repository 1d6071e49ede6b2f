//! **No stale permissions** (invariant 3). After an acknowledged restriction, no call that starts
//! later succeeds under the old permission, on any node. The same holds for permissions that were
//! granted, for created keys, and for descriptions and aliases. And no node shows a value that is
//! older than one it has shown before.
//!
//! Each response is checked alone, as it leaves. `linearizability.rs` checks the outcomes of
//! commands together, at the end.

use keyward_model::NodeId;

use crate::reference_model::{ObservedKeyState, ReferenceModel};
use keyward_check::{History, Step};

/// A response that shows a value.
#[derive(Clone, Debug)]
pub struct ObservedResponse {
    /// When the call started.
    pub began: Step,
    /// When the call ended.
    pub ended: Step,
    /// The node that showed the value. `None` if the value may come from the leader.
    pub node: Option<NodeId>,
    /// The source of the response, for the text of a violation.
    pub source: String,
}

impl ReferenceModel {
    /// Checks an observed state of a key. A deleted key must work on no node.
    pub fn check_state(&mut self, key: usize, view: ObservedKeyState, observed: &ObservedResponse) {
        let history = &mut self.keys[key];
        let lives = matches!(view, ObservedKeyState::Enabled | ObservedKeyState::Disabled);
        let what = if history.deleted_since.is_some_and(|gone| gone < observed.began) && lives {
            format!(
                "RESURRECTION of key {} through {}: it is {view:?}",
                history.id, observed.source
            )
        } else {
            match check(&mut history.state, &view, observed) {
                Ok(()) => return,
                Err(why) => {
                    format!("STALE STATE of key {} through {}: {why}", history.id, observed.source)
                }
            }
        };
        self.add_violation(what);
    }

    /// Checks an observed description of a key.
    pub fn check_description(&mut self, key: usize, text: &str, observed: &ObservedResponse) {
        let history = &mut self.keys[key];
        if let Err(why) = check(&mut history.description, &text.to_owned(), observed) {
            let what = format!(
                "STALE DESCRIPTION of key {} through {}: {why}",
                history.id, observed.source
            );
            self.add_violation(what);
        }
    }

    /// Checks the observed target of an alias.
    pub fn check_alias(&mut self, alias: usize, to: Option<&str>, observed: &ObservedResponse) {
        let target = match to {
            None => None,
            Some(id) => match self.keys.iter().position(|key| key.id == id) {
                Some(key) => Some(key),
                None => {
                    let what = format!("alias {alias} points at {id}, which no client created");
                    return self.add_violation(what);
                }
            },
        };
        if let Err(why) = check(&mut self.aliases[alias], &target, observed) {
            self.add_violation(format!("STALE ALIAS {alias} through {}: {why}", observed.source));
        }
    }
}

fn check<V: Clone + PartialEq + std::fmt::Debug>(
    history: &mut History<V>,
    value: &V,
    observed: &ObservedResponse,
) -> Result<(), String> {
    history.check_read(value, observed.began, observed.ended)?;
    match observed.node {
        Some(node) => history.check_monotonic_read(node, value, observed.began, observed.ended),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reference_model::{Acknowledgement, Change};

    fn observed(began: Step, ended: Step) -> ObservedResponse {
        ObservedResponse { began, ended, node: Some(1), source: "node 1".to_owned() }
    }

    /// Returns a model with one key, and one alias that points nowhere.
    fn model() -> ReferenceModel {
        let mut model = ReferenceModel::default();
        model.aliases.push(History::new(None));
        let begun = model.begin(Change::Create, 1);
        model.end(&begun, &Ok(Acknowledgement::Created("a key".to_owned())), 2, false);
        model
    }

    fn change(model: &mut ReferenceModel, change: Change, step: Step) {
        let begun = model.begin(change, step);
        model.end(&begun, &Ok(Acknowledgement::Done), step + 1, false);
    }

    fn only_violation(model: &ReferenceModel) -> &str {
        assert_eq!(model.violations.len(), 1, "{:?}", model.violations);
        &model.violations[0]
    }

    #[test]
    fn a_call_that_starts_after_an_acknowledged_disable_must_see_it() {
        let mut model = model();
        change(&mut model, Change::SetEnabled(0, false), 10);
        model.check_state(0, ObservedKeyState::Enabled, &observed(9, 12));
        assert!(model.violations.is_empty(), "the call started before");
        model.check_state(0, ObservedKeyState::Enabled, &observed(12, 13));
        assert!(only_violation(&model).starts_with("STALE STATE"));
    }

    #[test]
    fn a_deleted_key_works_on_no_node() {
        let mut model = model();
        model.keys[0].deleted_since = Some(30);
        model.check_state(0, ObservedKeyState::Enabled, &observed(29, 32));
        assert!(model.violations.is_empty(), "the call started before");
        model.check_state(0, ObservedKeyState::Enabled, &observed(31, 32));
        assert!(only_violation(&model).starts_with("RESURRECTION"));
    }

    #[test]
    fn an_old_description_an_old_alias_and_an_unknown_target_are_found() {
        let mut model = model();
        change(&mut model, Change::UpdateDescription(0, "new".to_owned()), 10);
        change(&mut model, Change::CreateAlias(0, 0), 20);
        model.check_description(0, "", &observed(12, 13));
        model.check_alias(0, None, &observed(22, 23));
        model.check_alias(0, Some("another"), &observed(24, 25));
        let begins = ["STALE DESCRIPTION", "STALE ALIAS", "alias 0 points at another"];
        assert_eq!(model.violations.len(), begins.len(), "{:?}", model.violations);
        for (violation, begin) in model.violations.iter().zip(begins) {
            assert!(violation.starts_with(begin), "{violation}");
        }
    }

    #[test]
    fn a_node_that_has_shown_a_change_in_flight_must_keep_showing_it() {
        let mut model = model();
        let _under_way = model.begin(Change::UpdateDescription(0, "new".to_owned()), 10);
        model.check_description(0, "new", &observed(11, 12));
        model.check_description(0, "", &ObservedResponse { node: Some(2), ..observed(13, 14) });
        assert!(model.violations.is_empty(), "{:?}", model.violations);
        model.check_description(0, "", &observed(13, 14));
        assert!(only_violation(&model).contains("after one until 12 saw \"new\""));
    }
}
