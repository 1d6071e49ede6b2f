//! Explanations of decisions.

mod grants;
mod statements;

use std::sync::{Arc, LazyLock};

use keyward_model::ground::{Ground, Part};
use serde::{Deserialize, Serialize};

use crate::evaluate::{Evaluation, Permission, visit_policies};
use crate::matcher::{Matcher, Mode};
use crate::policy::Statement;
use crate::principal::Level;
use crate::text::{excerpt, shorten};
use crate::{Allowed, Budget, Denial, PolicyKind, PolicyType, Principal, Request};

const FINDINGS_MAX: usize = 8;
const FINDING_BYTES_MAX: usize = 500;
/// The limit on findings of one kind, which leaves space for the other kinds.
const EXAMPLES_MAX: usize = 3;
/// How often an explanation may read each statement.
const PASSES: usize = 4;

/// A verdict with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The verdict.
    pub allowed: bool,
    /// True if [`could`] allows, but the verdict depends on unknown values.
    pub conditional: bool,
    /// The deciding statements and grants, the missing Allows, and the near misses.
    pub findings: Vec<Finding>,
    /// One change that would alter the verdict. It says if a second obstacle remains.
    pub remedy: Finding,
}

/// One fact in an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The account that may see the text.
    pub side: Side,
    /// At most 500 bytes of English.
    pub text: String,
    /// The machine-readable form of the finding.
    pub ground: Ground,
}

impl Finding {
    /// Returns a finding that has only human-readable text.
    #[must_use]
    pub fn plain(side: Side, text: String) -> Self {
        Self { side, text, ground: Ground::default() }
    }

    /// Returns the same finding about other actions.
    #[must_use]
    pub fn for_actions(mut self, actions: String) -> Self {
        self.ground.actions = actions;
        Self {
            text: self.ground.sentence().map_or(self.text, |it| shorten(&it, FINDING_BYTES_MAX)),
            ..self
        }
    }

    fn of(policy_type: PolicyType, ground: Ground) -> Self {
        let finding = Self::new(policy_type, &ground.sentence().unwrap_or_default());
        Self {
            ground: Ground { detail: shorten(&ground.detail, FINDING_BYTES_MAX), ..ground },
            ..finding
        }
    }

    fn new(policy_type: PolicyType, text: &str) -> Self {
        let side = if policy_type == PolicyType::Resource { Side::Resource } else { Side::Caller };
        Self::plain(side, shorten(text, FINDING_BYTES_MAX))
    }
}

/// The account whose documents a finding reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// The caller's account.
    Caller,
    /// The account that owns the resource.
    Resource,
}

/// Returns the verdict of [`evaluate()`](crate::evaluate()) with its reasons.
#[must_use]
pub fn explain(request: &Request<'_, '_>) -> Explanation {
    explain_within(request, &Budget::unlimited())
}

pub(crate) fn explain_within(request: &Request<'_, '_>, budget: &Budget) -> Explanation {
    Explainer::new(request, Mode::Exact, budget).explain()
}

/// Returns whether any request could be allowed.
///
/// Grant constraints and conditions on unknown keys count as satisfiable in Allows, and as
/// avoidable in Denies. Each condition counts separately, so contradictions go unnoticed.
#[must_use]
pub fn could(request: &Request<'_, '_>) -> Explanation {
    let budget = &Budget::unlimited();
    let mut explanation = Explainer::new(request, Mode::BestCase, budget).explain();
    if explanation.allowed {
        let worst_case = Explainer::new(request, Mode::WorstCase, budget);
        if worst_case.evaluation.verdict().is_ok() {
            return worst_case.explain();
        }
        explanation.conditional = true;
    }
    explanation
}

struct Explainer<'a, 'r> {
    request: &'r Request<'a, 'r>,
    evaluation: Evaluation<'a, 'r>,
    matcher: Matcher<'r>,
    statements: Vec<(PolicyType, &'a Statement)>,
    /// The action, shortened for messages.
    action: String,
}

impl<'a, 'r> Explainer<'a, 'r> {
    fn new(request: &'r Request<'a, 'r>, mode: Mode, budget: &'r Budget) -> Self {
        let evaluation = Evaluation::run(request, mode, budget);
        let matcher = Matcher::of(request, mode, budget);
        let mut statements = Vec::new();
        visit_policies(request, |policy_type, policy| {
            let all =
                policy.statements.iter().take_while(|one| matcher.spend(PASSES * one.steps()));
            statements.extend(all.map(|statement| (policy_type, statement)));
        });
        Self { request, evaluation, matcher, statements, action: excerpt(request.action) }
    }

    fn explain(&self) -> Explanation {
        let verdict = self.evaluation.verdict();
        let (mut findings, remedy) = match (verdict, self.evaluation.exhausted_in) {
            (Ok(allowed), _) => self.explain_allowed(allowed),
            (Err(denial), None) => self.explain_denial(denial),
            (Err(_), Some(policy_type)) => (
                vec![Finding::new(policy_type, "The decision exceeded its work limit.")],
                Finding::new(policy_type, "Use a smaller encryption context, or fewer conditions."),
            ),
        };
        findings.truncate(FINDINGS_MAX);
        Explanation { allowed: verdict.is_ok(), conditional: false, findings, remedy }
    }

    fn explain_allowed(&self, allowed: Allowed<'_>) -> (Vec<Finding>, Finding) {
        let mut findings = Vec::new();
        for policy_type in PolicyType::ALL {
            let label = match policy_type {
                PolicyType::Resource => allowed.by_resource,
                PolicyType::Identity => allowed.by_identity,
                _ => self.evaluation.outcome(policy_type).allow.map(|allow| allow.label),
            };
            findings.extend(label.and_then(|label| {
                self.allowing_statement(policy_type, label).or_else(|| self.allowing_grant())
            }));
        }
        findings.extend(self.avoidable_denies());
        // Removing the Allow may not be enough, because another Allow may also apply.
        let policy_type =
            if allowed.by_resource.is_some() { PolicyType::Resource } else { PolicyType::Identity };
        let remedy = format!(
            "To deny this request, add a Deny of {} for {} to the {}.",
            self.action,
            self.caller(),
            policy_type.name()
        );
        (findings, Finding::new(policy_type, &remedy))
    }

    fn explain_denial(&self, denial: Denial) -> (Vec<Finding>, Finding) {
        let obstacles = obstacles(self.evaluation);
        let (mut findings, mut near_misses) = (Vec::new(), Vec::new());
        for obstacle in &obstacles {
            match *obstacle {
                Denial::Explicit(policy_type) => findings
                    .extend(self.denies(policy_type).map(|deny| self.describe(policy_type, deny))),
                Denial::NoAllow(policy_type) => {
                    findings.push(self.missing_allow(policy_type));
                    near_misses.extend(self.near_misses(policy_type));
                }
            }
        }
        if let Denial::NoAllow(PolicyType::Resource | PolicyType::Identity) = denial {
            near_misses.extend(self.grant_near_misses());
        }
        if denial == Denial::NoAllow(PolicyType::Identity) {
            near_misses.extend(self.near_misses(PolicyType::Resource));
        }
        findings.extend(near_misses);
        for policy_type in [PolicyType::Resource, PolicyType::Identity] {
            let allow = self.evaluation.outcome(policy_type).allow;
            findings
                .extend(allow.and_then(|allow| self.allowing_statement(policy_type, allow.label)));
        }
        findings.extend(self.allowing_grant());
        (findings, self.remedy(denial, obstacles.get(1).copied()))
    }

    fn missing_allow(&self, policy_type: PolicyType) -> Finding {
        let rule = match policy_type {
            _ if self.request.principal.token().is_some() => {
                " Only a Federated principal with this ARN admits its tokens."
            }
            PolicyType::Resource | PolicyType::Identity if self.request.is_cross_account() => {
                " Across accounts, both accounts must allow the request."
            }
            PolicyType::Resource if self.request.principal.service.is_none() => {
                " IAM policies apply only if the resource's policy allows the account."
            }
            _ => "",
        };
        let text = format!(
            "No {} allows {} for {}.{rule}",
            policy_type.name(),
            self.action,
            self.caller()
        );
        let part = match policy_type {
            PolicyType::Resource => Part::NoResourceAllow,
            PolicyType::Identity => Part::NoIdentityAllow,
            PolicyType::Boundary | PolicyType::Session => Part::Other,
        };
        Finding { ground: part.into(), ..Finding::new(policy_type, &text) }
    }

    fn remedy(&self, denial: Denial, mut next: Option<Denial>) -> Finding {
        let (Denial::Explicit(policy_type) | Denial::NoAllow(policy_type)) = denial;
        let (action, policy) = (&self.action, policy_type.name());
        let mut text = match denial {
            Denial::Explicit(_) => {
                if self.evaluation.outcome(policy_type).deny_count > 1 {
                    next = Some(denial);
                }
                let label = self.denies(policy_type).next().map_or(policy, |deny| &deny.label);
                format!(
                    "Remove or narrow the Deny in {}, or stop using that policy.",
                    shorten(label, 300)
                )
            }
            Denial::NoAllow(PolicyType::Resource) if self.request.resource_policy.is_none() => {
                format!("Call as a principal of account {}.", self.request.resource_account)
            }
            // Prefer a change that does not widen access.
            Denial::NoAllow(_)
                if let Some(label) = self.allow_with_unmet_condition(policy_type) =>
            {
                format!("Meet the conditions of {}.", shorten(label, 300))
            }
            Denial::NoAllow(PolicyType::Resource) => {
                let policy = match self.request.resource_policy.map(|of| of.policy.kind) {
                    Some(PolicyKind::Key) => "key policy",
                    Some(PolicyKind::Trust) => "trust policy",
                    _ if self.request.resource.starts_with("arn:aws:s3:") => "bucket policy",
                    _ => policy,
                };
                format!("Allow {action} for {} in the {policy}.", self.caller())
            }
            Denial::NoAllow(_) => format!(
                "Allow {action} on {} in the caller's {policy}.",
                shorten(self.request.resource, 200)
            ),
        };
        if let Some(next) = next {
            text += &format!(
                " A second obstacle remains: the request is also denied {}.",
                next.reason(action)
            );
        }
        Finding::new(policy_type, &text)
    }

    /// Explains why a statement or a grant that has the caller's name does not apply to the caller.
    fn namesake(&self) -> &'static str {
        let Principal { service, arn, .. } = self.request.principal;
        if service.is_some() {
            "stands for another Region's registration of the caller's name, or for none"
        } else if arn.contains(":role/aws-service-role/") {
            "is older than the caller's role"
        } else {
            "names a deleted principal that had the caller's name"
        }
    }

    fn caller(&self) -> String {
        shorten(self.request.principal.service.unwrap_or(self.request.principal.arn), 200)
    }
}

/// Returns the denials that appear if each one is remedied in turn.
fn obstacles(mut evaluation: Evaluation<'_, '_>) -> Vec<Denial> {
    static NO_LABEL: LazyLock<Arc<str>> = LazyLock::new(Arc::default);
    let mut obstacles = Vec::new();
    while let Err(denial) = evaluation.verdict()
        && !obstacles.contains(&denial)
    {
        obstacles.push(denial);
        match denial {
            Denial::Explicit(policy_type) => evaluation.outcome_mut(policy_type).deny_count = 0,
            Denial::NoAllow(policy_type) => {
                let caller = evaluation.request.principal;
                let has_no_policies = caller.service.is_some() || caller.token().is_some();
                let level = if has_no_policies { Level::Caller } else { caller.arn_level() };
                evaluation.outcome_mut(policy_type).allow =
                    Some(Permission { level, label: &NO_LABEL });
            }
        }
    }
    obstacles
}
