//! Translates the messages about fault rules.

use keyward_proto::v1;
use keyward_service::NewFaultRule;
use keyward_state::FaultRule;

pub(crate) fn parse(request: v1::AddFaultRuleRequest) -> NewFaultRule {
    let v1::AddFaultRuleRequest {
        effect,
        delay_ms,
        error,
        principal_arn: principal,
        key_id: key,
        operations,
        per_million,
        count,
        seed,
        seconds,
    } = request;
    NewFaultRule {
        effect,
        delay_ms,
        error,
        principal,
        key,
        operations,
        per_million,
        count,
        seed,
        seconds,
    }
}

/// Returns what the audit record says about a request.
pub(crate) fn parameters(r: &v1::AddFaultRuleRequest) -> Vec<(&'static str, String)> {
    let all = [
        ("effect", Some(r.effect.clone())),
        ("delayMs", r.delay_ms.map(|it| it.to_string())),
        ("error", r.error.clone()),
        ("principalArn", r.principal_arn.clone()),
        ("keyId", r.key_id.clone()),
        ("operations", (!r.operations.is_empty()).then(|| r.operations.join(","))),
        ("perMillion", r.per_million.map(|it| it.to_string())),
        ("count", r.count.map(|it| it.to_string())),
        ("seed", Some(r.seed.to_string())),
        ("seconds", Some(r.seconds.to_string())),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

pub(crate) fn message(rule: &FaultRule) -> v1::FaultRule {
    v1::FaultRule {
        id: rule.id.clone(),
        description: rule.to_string(),
        expires: Some(keyward_api::date(rule.expires)),
    }
}
