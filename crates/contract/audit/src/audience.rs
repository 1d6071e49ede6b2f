//! The accounts that a record concerns. Authorization decides that, the record stores it, and readers
//! take it from there.

use keyward_model::AccountId;
use serde_json::Value as Json;

use crate::connection::account_in;
use crate::json;

/// Who reads a record, besides operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audience {
    /// The account in which the call acts. `None` if it concerns the Region.
    pub account: Option<AccountId>,
    /// The accounts that see a part of the record.
    pub others: Others,
}

/// The accounts, other than the one in which the call acts, that see a part of the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Others {
    /// No other account sees the record.
    #[default]
    None,
    /// The accounts that own the keys or the role that the call was allowed to use.
    Owners([Option<AccountId>; 2]),
    /// The accounts that an operator's call has read, or whose permissions it changes.
    Affected(Vec<AccountId>),
    /// An operator's call that affects all accounts.
    All,
}

/// The role in which an account reads a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// See [`Audience::account`].
    Main,
    /// See [`Others::Owners`].
    Owner,
    /// See [`Others::Affected`].
    Affected,
}

/// The audience of a record that only operators read.
pub(crate) static OPERATORS: Audience = Audience { account: None, others: Others::None };

impl Audience {
    /// Returns the audience of a call that concerns one account. Services belong to none.
    #[must_use]
    pub fn of(account: AccountId) -> Self {
        Self { account: (account != AccountId::NONE).then_some(account), others: Others::None }
    }

    /// Returns the audience of an operator's call that concerns the Region and these accounts.
    #[must_use]
    pub fn affecting(accounts: impl IntoIterator<Item = AccountId>) -> Self {
        let mut accounts = Vec::from_iter(accounts);
        accounts.sort_unstable();
        accounts.dedup();
        Self { account: None, others: Others::Affected(accounts) }
    }

    /// Returns the audience of a call that changes who has power in every account.
    #[must_use]
    pub const fn everybody() -> Self {
        Self { account: None, others: Others::All }
    }

    /// Adds the owners of what the call was allowed to use.
    #[must_use]
    pub fn with_owners(self, [first, second]: [Option<AccountId>; 2]) -> Self {
        let other = |owner: Option<AccountId>| owner.filter(|_| owner != self.account);
        match [other(first), other(second).filter(|_| second != first)] {
            [None, None] => self,
            owners => Self { others: Others::Owners(owners), ..self },
        }
    }

    /// Returns the role in which an account reads the record, or `None` if it may not read it.
    #[must_use]
    pub fn reader(&self, account: AccountId) -> Option<Reader> {
        match &self.others {
            _ if self.account == Some(account) => Some(Reader::Main),
            Others::Owners(owners) => owners.contains(&Some(account)).then_some(Reader::Owner),
            Others::Affected(all) => all.contains(&account).then_some(Reader::Affected),
            Others::All => Some(Reader::Affected),
            Others::None => None,
        }
    }

    /// Writes members of `additionalEventData.keyward`. `recipient` is the record's `recipientAccountId`.
    pub(crate) fn write(&self, out: &mut Vec<u8>, recipient: Option<AccountId>) {
        // Nearly all records have this form, and each byte of theirs is hashed.
        if matches!(self.others, Others::None)
            && self.account.is_some()
            && self.account == recipient
        {
            return out.extend_from_slice(b",\"own\":1");
        }
        out.extend_from_slice(b",\"concerns\":\"");
        match self.account {
            Some(account) => out.extend_from_slice(&account.text()),
            None => out.extend_from_slice(b"Region"),
        }
        out.push(b'"');
        let (name, accounts): (_, Vec<_>) = match &self.others {
            Others::None => return,
            Others::All => return json::member(out, "affects", "all"),
            Others::Owners(owners) => ("owners", owners.iter().flatten().collect()),
            Others::Affected(all) => ("affects", all.iter().collect()),
        };
        json::name(out, name);
        json::serialize(out, &Vec::from_iter(accounts.iter().map(ToString::to_string)));
    }

    /// Returns the audience that a record stores. `None` for a record of an earlier release.
    pub(crate) fn stored(record: &Json) -> Option<Self> {
        let data = &record["additionalEventData"]["keyward"];
        let others = match (data.get("owners"), data.get("affects")) {
            (Some(owners), _) => Others::Owners([0, 1].map(|at| account(&owners[at]))),
            (_, Some(Json::Array(all))) => {
                Others::Affected(all.iter().filter_map(account).collect())
            }
            (_, Some(all)) if all == "all" => Others::All,
            _ => Others::None,
        };
        let own = || data.get("own").map(|_| &record["recipientAccountId"]);
        Some(Self { account: account(data.get("concerns").or_else(own)?), others })
    }

    /// Returns the audience of a record of any release.
    #[must_use]
    pub fn of_record(record: &Json) -> Self {
        Self::stored(record).or_else(|| Self::beyond_doubt(record)).unwrap_or_default()
    }

    /// Earlier releases stored no audience, and did not mark the calls of operators, whose ARNs have an
    /// account too. So only operators read what may have been such a call outside of that account.
    fn beyond_doubt(record: &Json) -> Option<Self> {
        let (own, has_failed) =
            (account(&record["recipientAccountId"]), record["errorCode"].is_string());
        let key = |at: usize| account(&record["resources"][at]["accountId"]);
        let (source, parameters) = (record["eventSource"].as_str()?, &record["requestParameters"]);
        if record["eventType"] == "AwsServiceEvent" {
            return key(0).or(account(&record["serviceEventDetails"]["accountId"])).map(Self::of);
        }
        if let Some(of_request) = account(&record["additionalEventData"]["requestAccountId"]) {
            return Some(Self::of(of_request));
        }
        let own = own.filter(|it| *it != AccountId::NONE).or(key(0))?;
        let role = parameters["roleArn"].as_str().and_then(|arn| account_in(arn)?.parse().ok());
        let chosen = account(&parameters["account"]);
        match (source, has_failed) {
            ("operator.keyward", _) => None,
            ("iam.amazonaws.com", false) => Some(Self::of(chosen.unwrap_or(own))),
            (_, false) => Some(Self::of(own).with_owners([key(0).or(role), key(1)])),
            (_, true) => (chosen.is_none_or(|it| it == own) && names_only(parameters, own))
                .then(|| Self::of(own)),
        }
    }
}

fn account(text: &Json) -> Option<AccountId> {
    text.as_str()?.parse().ok()
}

fn names_only(parameters: &Json, account: AccountId) -> bool {
    let texts = parameters.as_object().into_iter().flatten().filter_map(|(_, it)| it.as_str());
    let mut accounts = texts.filter(|text| text.starts_with("arn:")).filter_map(account_in);
    accounts.all(|other| other.parse() == Ok(account))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const IDS: [&str; 2] = ["111122223333", "444455556666"];

    #[test]
    fn a_record_keeps_its_audience() {
        let [a, b] = IDS.map(|id| id.parse().unwrap());
        for audience in [
            Audience::default(),
            Audience::of(a),
            Audience::of(b),
            Audience::of(a).with_owners([Some(b), Some(b)]),
            Audience::affecting([b, a, b]),
            Audience { account: Some(b), ..Audience::everybody() },
        ] {
            let mut line = b"{\"additionalEventData\":{\"keyward\":{\"nodeId\":1".to_vec();
            audience.write(&mut line, Some(a));
            line.extend_from_slice(format!("}}}},\"recipientAccountId\":\"{a}\"}}").as_bytes());
            assert_eq!(Audience::of_record(&serde_json::from_slice(&line).unwrap()), audience);
        }
    }

    #[test]
    fn in_doubt_only_operators_read_a_record_of_an_earlier_release() {
        let ([a, b], [own, other]) = (IDS, IDS.map(|id| id.parse().unwrap()));
        let key = format!("arn:aws:kms:eu-west-1:{b}:key/k");
        let readers = |source: &str, parameters: Json, error: Option<&str>| {
            let resources =
                Vec::from_iter(parameters.get("keyId").map(|_| json!({"accountId": b})));
            let record = json!({"eventSource": source, "requestParameters": parameters,
                "errorCode": error, "recipientAccountId": a, "resources": resources});
            [own, other].map(|account| Audience::of_record(&record).reader(account))
        };
        let (kms, iam, denied) = ("kms.amazonaws.com", "iam.amazonaws.com", Some("AccessDenied"));
        assert_eq!(
            readers(kms, json!({"keyId": key}), None),
            [Some(Reader::Main), Some(Reader::Owner)]
        );
        assert_eq!(readers(iam, json!({"account": b}), None), [None, Some(Reader::Main)]);
        assert_eq!(readers(iam, json!({"userName": "x"}), denied), [Some(Reader::Main), None]);
        assert_eq!(readers(iam, json!({"account": b}), denied), [None, None]);
        assert_eq!(readers(kms, json!({"keyId": key}), denied), [None, None]);
        assert_eq!(readers("operator.keyward", json!({"text": "x"}), None), [None, None]);
    }
}
