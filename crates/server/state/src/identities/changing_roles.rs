//! The roles that decide differently once the Region's version is raised. From version 14 on, a trust
//! policy sees the further claims of a token.

use keyward_model::RegionVersion;
use keyward_policy::ConditionKey;

use super::{Document, IdentitiesPart};

/// A role whose trust policy tests a claim that an earlier Region version has ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangingRole {
    /// The role's ARN.
    pub arn: String,
    /// Whether the role could then admit every customer of a shared issuer.
    pub is_open: bool,
}

impl Document {
    /// Returns a claim that this trust policy tests, and that a Region of this version ignores.
    #[must_use]
    pub fn ignored_claim(&self, version: RegionVersion) -> Option<&ConditionKey> {
        if version < RegionVersion::CLAIMS { self.policy().further_claim() } else { None }
    }
}

impl IdentitiesPart {
    /// Returns the roles that decide differently at version `from` than in a Region that serves.
    #[must_use]
    pub fn changing_roles(&self, from: RegionVersion) -> Vec<ChangingRole> {
        if from >= RegionVersion::CLAIMS {
            return Vec::new();
        }
        let changing = self.entities_below(String::new()).filter_map(|role| {
            let document = &role.trust.as_ref()?.document;
            document.ignored_claim(from)?;
            let is_open = document.policy().open_shared_issuer().is_some();
            Some(ChangingRole { arn: role.arn.clone(), is_open })
        });
        changing.collect()
    }
}
