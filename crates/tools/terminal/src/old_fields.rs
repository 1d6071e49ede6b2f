//! The names that JSON fields had before version 0.1.0 (`docs/reference/earlier-versions.md`). The
//! output has both names, so that scripts for either work.

use serde_json::Value;

/// Renamed fields: the path of each current field, and the old name of its copy. A path leads
/// through every item of an array, and can lead into an earlier copy.
#[derive(Clone, Copy, Debug)]
pub struct OldFields(&'static [(&'static str, &'static str)]);

impl OldFields {
    /// The fields in the output of commands.
    pub(crate) const COMMANDS: Self = Self(&[
        ("DeletionScheduledLater", "WaitedForDeletionLater"),
        ("KeyMaterialsVerified", "TokensOpened"),
        ("LostNodes", "GivenUp"),
        ("Nodes/Purged", "Gone"),
        ("Regions/Creating", "BeingMade"),
        ("Usage/Throttled", "Refused"),
        ("Verdicts/Measured", "Seen"),
        ("Verdicts/Subject", "Of"),
    ]);

    /// The fields in the report of `keyward bench`.
    pub const BENCH: Self = Self(&[
        ("Client/CoresAvailable", "CoresThere"),
        ("Client/IsBottleneck", "IsLimit"),
        ("Dropped", "HeldBack"),
        ("Errors", "Refusals"),
        ("Refusals/Outcome", "How"),
        ("Intervals", "Course"),
        // `Course/Refused` comes from `OLD_TEXTS`.
        ("Course/Succeeded", "Answered"),
        ("Operations/Rejected", "Refused"),
        ("Operations/Succeeded", "Answered"),
        ("Parameters", "Asked"),
        ("Probes/Passed", "Held"),
        ("Quotas/AdmittedRates", "Course"),
        ("Quotas/Allowed", "Allows"),
        ("Quotas/Requested", "Wanted"),
        ("Rejected", "Refused"),
        ("Scheduled", "Meant"),
        ("Succeeded", "Answered"),
    ]);

    /// The fields in the report of a drill.
    pub const DRILL: Self = Self(&[
        ("Loads/Errors", "Otherwise"),
        ("Loads/Succeeded", "Answered"),
        ("Steps", "Events"),
        ("Events/ErrorName", "Refused"),
        ("Events/Output", "Said"),
        ("Events/Succeeded", "Done"),
        ("Verdicts/Measured", "Seen"),
        ("Verdicts/Subject", "Of"),
    ]);

    /// Adds a copy of each renamed field that `output` has.
    pub fn add_to(self, output: &mut Value) {
        for (path, old_name) in self.0 {
            add_copy(output, path, old_name);
        }
    }
}

/// The current and the old text of values and of the names in maps. A copy has the old text.
const OLD_TEXTS: [(&str, &str); 7] = [
    ("Duration", "Counted"),
    ("Goal of the search", "Searched for"),
    ("Plaintext size in bytes", "Bytes of a plaintext"),
    ("Rejected", "Refused"),
    ("Warm-up", "Before that"),
    ("no response", "no answer"),
    ("timeout", "no answer in time"),
];

fn add_copy(value: &mut Value, path: &str, old_name: &str) {
    match (value, path.split_once('/')) {
        (Value::Array(items), _) => {
            items.iter_mut().for_each(|item| add_copy(item, path, old_name));
        }
        (Value::Object(fields), Some((parent, rest))) => {
            if let Some(inner) = fields.get_mut(parent) {
                add_copy(inner, rest, old_name);
            }
        }
        (Value::Object(fields), None) => {
            if let Some(copy) = fields.get(path).map(with_old_texts) {
                fields.insert(old_name.to_owned(), copy);
            }
        }
        _ => {}
    }
}

fn with_old_texts(value: &Value) -> Value {
    let old = |text: &str| {
        let renamed = OLD_TEXTS.iter().find(|(current, _)| *current == text);
        renamed.map_or(text, |(_, old)| old).to_owned()
    };
    match value {
        Value::String(text) => Value::String(old(text)),
        Value::Array(items) => items.iter().map(with_old_texts).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, inner)| (old(name), with_old_texts(inner))).collect()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_copy_has_the_old_texts() {
        let errors =
            json!([{ "Outcome": "Rejected" }, { "Outcome": "Failed", "Reason": "timeout" }]);
        let mut bench = json!({ "Errors": errors });
        OldFields::BENCH.add_to(&mut bench);
        assert_eq!(bench["Errors"], errors);
        assert_eq!(bench["Refusals"][0]["How"], "Refused");
        assert_eq!(bench["Refusals"][1]["Reason"], "no answer in time");
        assert_eq!(bench.get("Answered"), None);

        let mut drill = json!({ "Loads": [{ "Errors": { "no response": 2 } }] });
        OldFields::DRILL.add_to(&mut drill);
        let load = json!({ "Errors": { "no response": 2 }, "Otherwise": { "no answer": 2 } });
        assert_eq!(drill["Loads"][0], load);
    }
}
