//! Names in two spellings, such as the tags `env` and `ENV`. A condition on such a name sees both
//! values. One could satisfy it, while the caller is after the other one. So the call is denied.

use std::cell::Cell;

use keyward_policy::{ConditionKey, Context, Explanation, Finding, Request, Side, Value};

/// The end of the message of a denial.
pub(super) const REASON: &str =
    "because a condition tests a tag or a context name that exists in two spellings";

/// Notices if a decision reads a name that has two spellings.
struct Detector<'a> {
    context: &'a dyn Context,
    /// Whether the ambiguous name belongs to the caller or to the resource, if one was read.
    found: Cell<Option<Side>>,
}

impl Context for Detector<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        let mut count = 0;
        self.context.values(key, &mut |value| {
            count += 1;
            visit(value);
        });
        if count > 1 && self.context.has_two_spellings(key) {
            let is_of_resource =
                matches!(key, ConditionKey::ResourceTag(_) | ConditionKey::IamResourceTag(_));
            self.found.set(Some(if is_of_resource { Side::Resource } else { Side::Caller }));
        }
    }

    fn lookup_steps(&self, key: &ConditionKey) -> usize {
        self.context.lookup_steps(key)
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        self.context.is_known(key)
    }
}

/// Runs `decide`. Also returns the side of a name in two spellings, if it has read one.
pub(crate) fn detect<'a, T>(
    request: &Request<'a, '_>,
    decide: impl FnOnce(&Request<'a, '_>) -> T,
) -> (T, Option<Side>) {
    let context = &Detector { context: request.context, found: Cell::new(None) };
    (decide(&Request { context, ..*request }), context.found.get())
}

fn finding(side: Side) -> Finding {
    let text = "A condition tests a tag or a context name that exists in two spellings, such as \
                env and ENV. That denies the request.";
    Finding::plain(side, text.to_owned())
}

pub(super) fn explanation(side: Side) -> Explanation {
    let remedy = Finding::plain(side, "Remove one of the two spellings.".to_owned());
    Explanation { allowed: false, conditional: false, findings: vec![finding(side)], remedy }
}

/// Like [`keyward_policy::could`]. Whether a call reads a name in two spellings can depend on its
/// other values, so such a name makes the result conditional.
pub(crate) fn could(request: &Request<'_, '_>) -> Explanation {
    let (mut explanation, found) = detect(request, keyward_policy::could);
    if let Some(side) = found.filter(|_| explanation.allowed) {
        explanation.conditional = true;
        explanation.findings.push(finding(side));
    }
    explanation
}
