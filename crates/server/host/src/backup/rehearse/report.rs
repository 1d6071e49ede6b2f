//! The results of a rehearsal.

use std::time::Duration;

use keyward_proto::v1;
use keyward_terminal::output::format_time;
use keyward_terminal::output::{Format, errln, outln, print_fields, print_list};
use keyward_terminal::{Columns, Failure, Row, fields, row};

use super::restore::Copy;

/// The results of the node's checks during a rehearsal.
#[derive(Default)]
struct Results {
    keys: u64,
    passed: u64,
    failed: Vec<v1::MaterialFinding>,
    untested: Vec<v1::MaterialFinding>,
}

impl Results {
    /// Returns why these results are no success, for a snapshot with this many keys.
    fn problems(&self, expected_keys: u64) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.failed.is_empty() {
            problems.push(format!("key materials that do not work: {}", self.failed.len()));
        }
        if self.keys < expected_keys {
            let found = self.keys;
            problems.push(format!("the snapshot has {expected_keys} keys, but the node {found}"));
        }
        if self.passed == 0 && self.failed.is_empty() && self.keys > 0 {
            problems.push("the snapshot has keys, but no key material could be tested".to_owned());
        }
        problems
    }
}

pub struct Report {
    copy: Copy,
    age: Duration,
    results: Results,
}

impl Report {
    pub fn new(copy: Copy, now_ms: i64) -> Self {
        let age = u64::try_from(now_ms.saturating_sub(copy.header.taken_ms)).unwrap_or(0);
        Self { copy, age: Duration::from_millis(age), results: Results::default() }
    }

    pub fn add(&mut self, page: v1::TestKeyMaterialsResponse) {
        self.results.keys += page.keys;
        self.results.passed += page.passed;
        self.results.failed.extend(page.failed);
        self.results.untested.extend(page.untested);
    }

    pub fn progress(&self) -> String {
        format!("{} of {} keys", self.results.keys, self.copy.keys)
    }

    /// Prints the results. Fails unless the rehearsal has passed.
    pub fn print(
        &self,
        format: Format,
        max_age: Option<Duration>,
        removed_leftovers: u64,
        not_removed: Option<&Failure>,
    ) -> Result<(), Failure> {
        let Results { keys, passed, failed, untested } = &self.results;
        let mut problems = self.results.problems(self.copy.keys);
        if let Some(max_age) = max_age.filter(|max_age| self.age > *max_age) {
            problems.push(format!(
                "the snapshot is {} s old, and --max-age is {} s: check the backup job",
                self.age.as_secs(),
                max_age.as_secs()
            ));
        }
        problems.extend(self.copy.unmerged.iter().cloned());
        problems.extend(not_removed.map(Failure::to_string));
        let mut warnings = Vec::new();
        if *keys == 0 {
            warnings.push("the snapshot has no key, so this only shows that its node starts");
        }
        if !self.copy.header.has_recovery_key() {
            warnings
                .push("no recovery key opens the snapshot, so it is lost with the nodes' roots");
        }
        // A job copies the audit records after its snapshot, so a busy Region can have such keys.
        if !self.copy.lost_keys.is_empty() {
            warnings.push(
                "a restore would lose the keys or the newest material in KeysLost. Unless they are newer \
                 than the last backup, the store lacks its end",
            );
        }
        let mut fields = fields![
            Verdict = self.copy.verdict,
            Snapshot = self.copy.location,
            Region = self.copy.header.region,
            Taken = format_time(self.copy.header.taken_ms),
            AgeSeconds = self.age.as_secs(),
            HistoriesMerged = self.copy.merged,
            Keys = keys,
            KeysLost = self.copy.lost_keys,
            MaterialsPassed = passed,
            RemovedLeftovers = removed_leftovers,
            Passed = problems.is_empty()
        ];
        if format == Format::Json {
            fields.add(fields![
                Untested = rows(untested),
                Failed = rows(failed),
                Warnings = warnings,
                Problems = problems
            ]);
            print_fields(format, &fields);
        } else {
            print_fields(format, &fields);
            let lists = [("Untested", rows(untested)), ("Failed", rows(failed))];
            for (name, rows) in lists.iter().filter(|(_, rows)| !rows.is_empty()) {
                outln!("\n{name}:");
                print_list(format, name, rows);
            }
            warnings.iter().for_each(|warning| errln!("warning: {warning}"));
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!("the rehearsal has failed: {}", problems.join("; ")))
            .next("see docs/operate/backups.md#if-a-rehearsal-fails"))
    }
}

fn rows(findings: &[v1::MaterialFinding]) -> Vec<Row<impl Columns + use<>>> {
    let row = |it: &v1::MaterialFinding| {
        row![KeyArn = it.key_arn, KeyMaterialId = it.key_material_id, Reason = it.reason]
    };
    findings.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(expected_keys: u64, keys: u64, passed: u64, failed: usize, untested: usize) -> bool {
        let [failed, untested] = [failed, untested].map(|count| vec![Default::default(); count]);
        Results { keys, passed, failed, untested }.problems(expected_keys).is_empty()
    }

    #[test]
    fn only_complete_results_without_a_failure_pass() {
        assert!(passes(2, 2, 3, 0, 0) && passes(2, 2, 1, 0, 1) && passes(0, 0, 0, 0, 0));
        assert!(!passes(2, 2, 2, 1, 0), "a material has failed");
        assert!(!passes(2, 1, 1, 0, 0), "a key is missing");
        assert!(!passes(2, 0, 0, 0, 0), "all keys are missing");
        assert!(!passes(2, 2, 0, 0, 2), "nothing was tested");
    }
}
