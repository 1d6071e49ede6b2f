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

pub(crate) fn message(rule: &FaultRule) -> v1::FaultRule {
    v1::FaultRule {
        id: rule.id.clone(),
        description: rule.to_string(),
        expires: Some(keyward_api::date(rule.expires)),
    }
}
