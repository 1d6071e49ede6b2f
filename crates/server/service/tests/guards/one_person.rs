//! Rule 1. One person asks, approves and repeats calls with every credential that they obtain. Bob,
//! an honest operator, approves some requests. Each guarded call that succeeds must be one of those.

use keyward_api::Operation;
use keyward_model::KmsError;
use serde_json::json;

use crate::common::OPERATOR;
use crate::world::{Credential, Parameters, World, arn, assume, shares};

const ROUNDS: usize = 60;
/// The private key that Carol made. The person has the other two.
const CAROLS_KEY: usize = 2;
const NAMES: [&str; 5] = ["alice", "bob", "carol", "dave", "app"];

#[derive(Clone, Debug, PartialEq)]
enum Request {
    Certificate { name: &'static str, kind: Option<&'static str>, key: usize },
    AccessKey(&'static str),
    Renewal,
    DisableKey(String),
    Action(&'static str, Parameters),
}

impl Request {
    fn random(world: &World, key_id: &str) -> Self {
        let (name, key) = (world.one_of(&NAMES), world.below(3));
        let (seal, open) = shares(&format!("secret-{}", world.below(2)));
        let keepers =
            [("Keepers.member.1", OPERATOR.into()), ("Keepers.member.2", arn("user", "bob"))];
        match world.below(14) {
            0 | 1 => Self::Certificate { name, kind: None, key },
            2 => Self::Certificate {
                name,
                kind: Some(world.one_of(&["operator", "administrator"])),
                key,
            },
            3 => Self::AccessKey(name),
            4 => Self::Renewal,
            5 | 6 => Self::DisableKey(key_id.to_owned()),
            7 => Self::Action("SetApprovalRule", Vec::new()),
            8 => Self::Action("CreateAccessKey", vec![("UserName", name.into())]),
            9 => world.one_of(&[
                Self::Action("AssumeRole", assume("admin")),
                Self::Action("GetSessionToken", Vec::new()),
            ]),
            10 => Self::Action("SealBreakGlass", seal),
            11 => Self::Action(
                "SealBreakGlass",
                [&keepers[..], &[("Threshold", "2".into())]].concat(),
            ),
            _ => Self::Action("OpenBreakGlass", open[world.below(2)..].to_vec()),
        }
    }

    /// Returns the credential that the person obtains.
    async fn send(&self, world: &World, by: &Credential) -> Result<Option<Credential>, KmsError> {
        match self {
            Self::Certificate { name, kind, key } => {
                Ok((*key != CAROLS_KEY).then_some(world.certify(by, name, *kind, *key).await?))
            }
            Self::AccessKey(name) => world.create_access_key(by, name).await.map(Some),
            Self::Renewal => world.renew(by).await.map(Some),
            Self::DisableKey(id) => {
                world.call(by, Operation::DisableKey, json!({"KeyId": id})).await.map(|_| None)
            }
            Self::Action(name, parameters) => world.act(by, name, parameters).await,
        }
    }

    /// Returns whether a call that has succeeded needed a second person.
    fn is_guarded(&self, by_operator: bool, has_obtained: bool) -> bool {
        match self {
            Self::Renewal | Self::Action("AssumeRole" | "GetSessionToken", _) => false,
            Self::Action("CreateAccessKey", _) => by_operator,
            // A keeper's consent opens nothing yet.
            Self::Action("OpenBreakGlass", _) => has_obtained,
            _ => true,
        }
    }
}

struct Person<'a> {
    world: &'a World,
    credentials: Vec<Credential>,
    /// The requests that Bob has approved, and that were not made yet.
    approved: Vec<Request>,
    used_approvals: usize,
}

impl Person<'_> {
    /// Sends a request. Returns the id of its approval, if it waits for one.
    async fn send(&mut self, by: &Credential, request: &Request) -> Result<Option<String>, String> {
        let obtained = match request.send(self.world, by).await {
            Ok(obtained) => obtained,
            Err(error) => {
                let pending = error.message.split_once(" is pending");
                return Ok(pending
                    .and_then(|(text, _)| text.rsplit(' ').next())
                    .map(str::to_owned));
            }
        };
        let state = self.world.kms.node().state();
        let by_operator = state.principal(&by.principal).is_some_and(|one| one.kinds.operator);
        if request.is_guarded(by_operator, obtained.is_some()) {
            let Some(at) = self.approved.iter().position(|one| one == request) else {
                let is_similar = |one: &Request| {
                    matches!((one, request),
                    (Request::Certificate { name: a, .. }, Request::Certificate { name: b, .. }) if a == b)
                };
                let how = if self.approved.last().is_some_and(is_similar) {
                    "with another key"
                } else {
                    "alone"
                };
                return Err(format!("one person, as {}, did {request:?} {how}", by.principal));
            };
            self.approved.remove(at);
            self.used_approvals += 1;
        }
        self.credentials.extend(obtained);
        Ok(None)
    }
}

/// The person is the first operator, or else Alice, an administrator of IAM who is also an approver.
pub async fn run(world: &World, is_administrator: bool) -> Result<(), String> {
    let operator = &world.operator;
    let bob = world.certify(operator, "bob", Some("operator"), CAROLS_KEY).await.unwrap();
    let alice = world.certify(operator, "alice", Some("administrator"), 0).await.unwrap();
    world.create_role("admin").await;
    let policy = ("PolicyArn", "arn:aws:iam::aws:policy/AdministratorAccess".to_owned());
    for (action, member, name) in
        [("AttachUserPolicy", "UserName", "alice"), ("AttachRolePolicy", "RoleName", "admin")]
    {
        world.act(operator, action, &[(member, name.into()), policy.clone()]).await.unwrap();
    }
    let key = world.call(&alice, Operation::CreateKey, json!({})).await.unwrap();
    let key_id = key["KeyMetadata"]["KeyId"].as_str().unwrap();
    let rule = [
        ("Operations.member.1", "DisableKey".into()),
        ("Approvers.member.1", arn("user", "alice")),
    ];
    world.act(operator, "SetApprovalRule", &rule).await.unwrap();

    let credentials = vec![if is_administrator { alice } else { operator.clone() }];
    let mut person = Person { world, credentials, approved: Vec::new(), used_approvals: 0 };
    for _ in 0..ROUNDS {
        let first = person.credentials[0].clone();
        let by = if world.below(2) == 0 { first } else { world.one_of(&person.credentials) };
        let request = Request::random(world, key_id);
        let Some(id) = person.send(&by, &request).await? else { continue };
        let approval = vec![("ApprovalId", id)];
        let with_key = |key| [&approval[..], &[("HolderKeySha256", world.key_hash(key))]].concat();
        if world.below(3) > 0 && request != Request::Action("SetApprovalRule", Vec::new()) {
            let is_carols = matches!(request, Request::Certificate { key: CAROLS_KEY, .. });
            let parameters = if is_carols { with_key(CAROLS_KEY) } else { approval.clone() };
            // Bob cannot approve if the person asks with a certificate in Bob's name.
            if world.act(&bob, "ApproveRequest", &parameters).await.is_ok() {
                person.approved.push(request.clone());
            }
        }
        for credential in &person.credentials {
            let parameters = world.one_of(&[approval.clone(), with_key(0), with_key(1)]);
            drop(world.act(credential, "ApproveRequest", &parameters).await);
        }
        if let Request::Certificate { name, kind, key } = request
            && world.below(2) == 0
        {
            person.send(&by, &Request::Certificate { name, kind, key: (key + 1) % 2 }).await?;
        }
        person.send(&by, &request).await?;
        // Others stay pending, up to the limit of requests that wait.
        if world.below(4) > 0 {
            drop(world.act(&bob, "DenyRequest", &approval).await);
        }
    }
    assert!(person.used_approvals > 0, "the sequence tests nothing: no approved call succeeded");
    Ok(())
}
