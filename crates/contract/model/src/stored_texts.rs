//! The one module that reads Keyward's own sentences.
//!
//! These formats of earlier releases have only texts: records and saved reports before 0.20.0, errors between nodes
//! before Region version 18, the client's `CallError`, and a node's exclusion, which the previous binary must be able
//! to read. So the words here are a format: add to them, and never change them. No permission depends on a result.

use crate::ground::{Ground, Label, Part};
use crate::{DeniedBy, NodeId, Reason};

/// Returns the id that follows the last `label` in a message.
fn id_after<'a>(message: &'a str, label: &str) -> Option<&'a str> {
    let rest = message.rsplit_once(label)?.1;
    rest.split(|c: char| !c.is_ascii_hexdigit() && c != '-').next().filter(|id| id.len() >= 16)
}

/// Returns the reason of an error and its subject, by the name of its code in KMS and its message.
#[must_use]
pub fn reason<'a>(code: &str, message: &'a str) -> (Reason, Option<&'a str>) {
    use Reason as R;
    let (begins, has, ends) =
        (|it| message.starts_with(it), |it| message.contains(it), |it| message.ends_with(it));
    let reason = match code.trim_suffix("Exception") {
        "AccessDenied"
            if begins("this Region does not know the invitation")
                || begins("the invitation has expired")
                || begins("this invitation has ended") =>
        {
            R::InvitationEnded
        }
        "AccessDenied" => {
            let labels = [
                (R::ApprovalDenied, " has denied approval id "),
                (R::ApprovalPending, "it needs a second person: approval id "),
                (R::Denied, "request id "),
            ];
            let mut found =
                labels.into_iter().map(|(reason, label)| (reason, id_after(message, label)));
            return found.find(|(_, id)| id.is_some()).unwrap_or((R::Plain, None));
        }
        "UnsupportedOperation" if begins("there is no method") => R::UnknownMethod,
        "Validation" if begins("The body of the request did not arrive") => R::RequestTimeout,
        "Validation" if begins("Packed policy consumes") => R::SessionTooLarge,
        "Validation" if ends(" and an XksKeyId.") => R::NeedsXksKey,
        "Validation" if ends(" and no XksKeyId.") => R::TakesNoXksKey,
        "Validation" if begins("this action needs a key") => R::NeedsKey,
        "Validation" if begins("only a token can call") => R::NeedsToken,
        "InvalidSignature" if begins("Signature expired") || begins("Signature not yet") => {
            R::SignatureTime
        }
        "UnrecognizedClient" if has("the session has ended") || has("this session of") => {
            R::SessionEnded
        }
        "UnrecognizedClient" if has("security token") => R::UnknownAccessKey,
        "KMSInvalidState" if has("is pending deletion") => R::PendingDeletion,
        "KMSInvalidState" if has("pending import") => R::PendingImport,
        "KMSInvalidState" if has("invalid share") => R::InvalidShare,
        "KMSInvalidState" if ends(" is unavailable.") => R::StoreDisconnected,
        "KMSInvalidState" if begins("the leader cannot remove itself") => R::IsLeader,
        "KMSInvalidState" if has(" s off the Region's clocks") => R::ClockOffset,
        "KMSInvalidState" if has(" is the last root of node ") => R::LastRoot,
        "KMSInvalidState" if has(" needs every member, ") => R::MemberNotReady,
        "DependencyTimeout" if has("this node cannot write its audit trail") => R::CannotRecord,
        "MalformedPolicyDocument" if has("will not allow you to update the key policy") => {
            R::LocksOut
        }
        "MalformedPolicyDocument" if let Some((_, rest)) = message.rsplit_once("(line ") => {
            return (R::PolicyLine, rest.split(',').next());
        }

        _ if let Some((_, rest)) = message.split_once("custom key store ")
            && rest.starts_with("cks-") =>
        {
            return (R::StoreTrouble, rest.split([' ', ':']).next());
        }
        _ => R::Plain,
    };
    (reason, None)
}

/// Returns whether a `CallError` without a code is about either side's certificate.
#[must_use]
pub fn concerns_certificate(message: &str) -> bool {
    message.contains("certificate")
}

/// Returns the node that a stored reason for exclusion names, if the reason is a suspension.
#[must_use]
pub fn suspended_node(exclusion: &str) -> Option<NodeId> {
    exclusion.strip_prefix("node ")?.split_once(" was given up when the Region ")?.0.parse().ok()
}

/// Returns the rates in the pace of a saved benchmark, if its loop was open.
#[must_use]
pub fn open_loop_rates(pace: &str) -> Option<&str> {
    Some(pace.strip_prefix("open loop, ")?.split_once(" calls")?.0)
}

/// Returns the limit and the name of its window, from the message of a call that a quota has throttled.
#[must_use]
pub fn exceeded_limit(message: &str) -> Option<(u64, &str)> {
    let (limit, rest) = message.strip_prefix("Rate exceeded: ")?.split_once(" calls a ")?;
    Some((limit.parse().ok()?, rest.split(' ').next()?))
}

/// Returns the cause in the message of a denial.
#[must_use]
pub fn denied_by(message: &str) -> DeniedBy {
    match message.rsplit_once(" (request id ").map_or(message, |(text, _)| text) {
        text if text.ends_with("sts:AssumeRoleWithWebIdentity") => DeniedBy::RoleOfToken,
        text if text.contains(" policy") || text.contains("ciphertext") => DeniedBy::Policies,
        _ => DeniedBy::FixedRule,
    }
}

/// Returns the action and the resource in the message of a denial.
#[must_use]
pub fn denied(message: &str) -> Option<(&str, Option<&str>)> {
    let (_, rest) = message.strip_prefix("User: ")?.split_once(' ')?;
    let (action, rest) = rest.strip_prefix("is not authorized to perform: ")?.split_once(' ')?;
    Some((action, rest.strip_prefix("on resource: ").and_then(|rest| rest.split(' ').next())))
}

/// Returns the part of a finding, with the label of its statement, and for a miss its detail.
#[must_use]
pub fn ground(finding: &str) -> Ground {
    let starts = [
        ("No resource-based policy allows ", Part::NoResourceAllow),
        ("No identity-based policy allows ", Part::NoIdentityAllow),
        ("The call also needs the approval of a second person.", Part::NeedsApproval),
    ];
    if let Some((_, part)) = starts.into_iter().find(|(start, _)| finding.starts_with(start)) {
        return part.into();
    }
    if let Some(label) = finding.strip_circumfix("Allowed by ", '.') {
        return Ground { label: label.into(), ..Part::Allows.into() };
    }
    let verbs = [
        (" allows ", Part::Allows),
        (" explicitly denies ", Part::Denies),
        (" does not apply: ", Part::Misses),
    ];
    let splits = verbs.into_iter().flat_map(|(verb, part)| {
        finding
            .match_indices(verb)
            .map(move |(at, _)| (part, &finding[..at], &finding[at + verb.len()..]))
    });
    let mut readings =
        splits.filter(|(_, label, _)| matches!(Label::parse(label), Some(Label::Statement { .. })));
    let Some((part, label, rest)) = readings.next() else { return Ground::default() };
    let after_action = rest.split_once(' ').unwrap_or_default().1;
    Ground {
        part: if readings.next().is_some() { Part::Unclear } else { part },
        label: label.into(),
        is_for_account: after_action.starts_with("for the caller's account"),
        detail: if part == Part::Misses { rest.to_owned() } else { String::new() },
        ..Ground::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ground::PolicyName;

    #[test]
    fn the_messages_of_earlier_nodes_have_their_reasons() {
        let id = "0123456789abcdef";
        let of_denial = |text: &str| {
            let message = format!("because {text} (request id {id}-0)");
            let (reason, subject) = reason("AccessDeniedException", &message);
            (reason, subject == Some(id))
        };
        assert_eq!(
            of_denial(&format!("it needs a second person: approval id {id} is pending.")),
            (Reason::ApprovalPending, true)
        );
        assert_eq!(
            of_denial(&format!("arn:a has denied approval id {id}.")),
            (Reason::ApprovalDenied, true)
        );
        assert_eq!(of_denial("no policy allows it"), (Reason::Denied, false));
        assert_eq!(
            reason("MalformedPolicyDocumentException", "'(line 9' is wrong (line 3, column 7)"),
            (Reason::PolicyLine, Some("3"))
        );
        assert_eq!(
            reason(
                "KeyUnavailableException",
                "No key was created in custom key store cks-1f: why."
            ),
            (Reason::StoreTrouble, Some("cks-1f"))
        );
        assert_eq!(reason("NotFoundException", "there is no method"), (Reason::Plain, None));
    }

    /// An input is a Sid. It can make a record unclear, but never give it another meaning.
    #[test]
    fn fuzz_stored_texts() {
        let samples = [
            "A",
            "A), line 1 allows x",
            "User: a is not authorized to perform: b on resource: c (line 1",
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let sid = &*String::from_utf8_lossy(bytes);
            let _ = (
                denied(sid),
                ground(sid),
                exceeded_limit(sid),
                reason("AccessDenied", sid),
                reason("MalformedPolicyDocument", sid),
            );
            let label =
                Label::Statement { policy: PolicyName::Managed("key,"), number: 2, sid, line: 7 };
            assert_eq!(Label::parse(&label.to_string()), Some(label));
            for part in [Part::Allows, Part::Denies, Part::Misses] {
                let made = Ground { label: label.to_string().into(), ..part.into() };
                let read = ground(&made.sentence().unwrap());
                assert!(
                    read == made || (read.part == Part::Unclear && sid.contains("), line ")),
                    "{read:?}"
                );
            }
            denied(sid).is_some()
        });
    }
}
