//! The actions that somebody gains or loses when an identity policy or a boundary changes.

use keyward_api::actions::ACTIONS;
use keyward_api::request_review::Place;
use keyward_policy::PolicyKind;
use keyward_state::{Document, PolicyChange};
use serde_json::{Value as Json, json};

use super::policies::kms_actions;

/// What an entity without a boundary is bounded by.
const EVERYTHING: &str = r#"{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;

/// A policy, and for each statement whether it allows, and all that limits it apart from its actions.
struct Version(Option<Document>, Vec<(bool, Json)>);

impl Version {
    fn of(text: Option<&str>) -> Self {
        let policy: Json =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let statements = &policy["Statement"];
        let statements =
            statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice);
        let terms = |one: &Json| {
            (
                one["Effect"] == "Allow",
                json!([one["Resource"], one["NotResource"], one["Condition"]]),
            )
        };
        let document =
            text.and_then(|text| Document::parse(PolicyKind::Identity, "policy", text).ok());
        Self(document, statements.iter().map(terms).collect())
    }

    /// Returns the terms of the statements with this effect on an action.
    fn terms(&self, action: &str, allows: bool) -> Vec<&Json> {
        let places = self.0.iter().flat_map(|it| it.policy().statements_about(action));
        places.filter_map(|at| self.1.get(at)).filter(|it| it.0 == allows).map(|it| &it.1).collect()
    }

    /// Returns false only if this allows no request with the action that `other` does not.
    fn may_exceed(&self, other: &Self, action: &str) -> bool {
        let has_further = |these: Vec<&Json>, those: Vec<&Json>| {
            !those.contains(&&json!(["*", null, null]))
                && these.iter().any(|it| !those.contains(it))
        };
        has_further(self.terms(action, true), other.terms(action, true))
            || has_further(other.terms(action, false), self.terms(action, false))
    }
}

/// Returns the actions of Keyward that the change may allow in further requests, and in fewer.
pub(super) fn changed_actions(change: &PolicyChange<'_>) -> [Vec<String>; 2] {
    let absent = match change.place {
        Place::Identity => None,
        Place::Boundary => Some(EVERYTHING),
        Place::Trust | Place::Key => return Default::default(),
    };
    let [present, new] = [change.present, change.new].map(|text| Version::of(text.or(absent)));
    [(&new, &present), (&present, &new)].map(|(wider, other)| {
        let all =
            kms_actions().map(|(_, action)| action).chain(ACTIONS.iter().map(|it| it.permission));
        all.filter(|action| wider.may_exceed(other, action)).map(str::to_owned).collect()
    })
}
