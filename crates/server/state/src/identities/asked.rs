//! A change, as its approver and its record see it.

use keyward_model::AccountId;

use super::approval::Approval;

/// A call that changes something, as approvers see it.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    /// The name of the RPC or the action.
    pub operation: &'a str,
    /// Its parameters.
    pub parameters: &'a [(String, String)],
    /// The account in which it acts.
    pub account: AccountId,
    /// Whether an operator calls.
    pub is_of_operator: bool,
    /// The caller's ARN, in a request for approval.
    pub requester: Option<&'a str>,
}

impl Approval {
    /// Returns the call that waits. Only an operator can choose its account.
    #[must_use]
    pub fn asked(&self) -> Asked<'_> {
        let Self { operation, parameters, is_of_operator, .. } = self;
        let (account, is_of_operator) = (self.requester.arn.account(), *is_of_operator);
        let requester = Some(self.requester.arn.as_str());
        let own = Asked { operation, parameters, account, is_of_operator, requester };
        let chosen = own.parameter("account").filter(|_| is_of_operator);
        Asked { account: chosen.and_then(|id| id.parse().ok()).unwrap_or(account), ..own }
    }
}

impl<'a> Asked<'a> {
    /// Returns a parameter.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<&'a str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the items of a list, which are named `name.1` or `name.member.1`.
    pub fn items(&self, name: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        let is_item =
            move |known: &str| known.strip_prefix(name).is_some_and(|it| it.starts_with('.'));
        self.parameters.iter().filter(move |it| is_item(&it.0)).map(|it| it.1.as_str())
    }

    /// Returns whether the call is on another account's key or role. Its own account must not learn
    /// the present values then.
    #[must_use]
    pub fn is_across_accounts(&self) -> bool {
        let arn = self.parameter("keyArn").or(self.parameter("roleArn"));
        let owner = arn.and_then(|arn| arn.split(':').nth(4)?.parse::<AccountId>().ok());
        owner.is_some_and(|owner| owner != self.account)
    }
}
