//! `keyward bench --workload`: reads a file of loads.

use std::collections::BTreeMap;
use std::path::Path;

use keyward_input::{Input, Kind};
use keyward_load::{Mix, PlanError, Schedule, Sizes, Spacing, Threshold, parse_duration};
use keyward_model::{KeySpec, KeyUsage};
use keyward_terminal::Failure;
use serde::Deserialize;
use toml::Spanned;

use super::keys;
use super::options::{KEYS_MAX, PRINCIPALS_MAX};
use super::script::{CALLS_MAX, Outline, Part};

/// Each principal of a load has a copy of its name.
const NAME_BYTES_MAX: usize = 2048;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WorkloadFile {
    duration: Spanned<String>,
    #[serde(default)]
    require: Vec<Spanned<String>>,
    load: Vec<Spanned<Load>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Load {
    name: String,
    rate: String,
    principals: Option<usize>,
    keys: Option<usize>,
    mix: Option<String>,
    size: Option<String>,
    signing_key_spec: Option<String>,
    #[serde(default)]
    context: BTreeMap<String, String>,
}

fn count(name: &str, value: Option<usize>, max: usize) -> Result<usize, PlanError> {
    Some(value.unwrap_or(1))
        .filter(|it| (1..=max).contains(it))
        .ok_or_else(|| PlanError(format!("{name} must be 1 to {max}")))
}

impl Load {
    /// Adds this load to the outline, except for its calls, and returns its schedule. `calls` is
    /// the number of calls in the preceding loads.
    fn add_to(self, outline: &mut Outline, calls: f64) -> Result<Schedule, PlanError> {
        if self.name.len() > NAME_BYTES_MAX {
            return Err(PlanError(format!("name has over {NAME_BYTES_MAX} bytes")));
        }
        let mix = Mix::parse(self.mix.as_deref().unwrap_or("encrypt"))?;
        let sizes = Sizes::parse(self.size.as_deref().unwrap_or("32"))?;
        let schedule = Schedule::parse(&self.rate, outline.duration)?;
        let spec = self.signing_key_spec.as_deref().and_then(KeySpec::named);
        let signs = mix.needs(KeyUsage::SignVerify)
            && spec.is_some_and(|it| !it.algorithms(KeyUsage::SignVerify).is_empty());
        for (is_wrong, why) in [
            (
                self.signing_key_spec.is_some() && !signs,
                "signing_key_spec needs a spec such as RSA_2048, and sign or verify in mix",
            ),
            (
                !self.context.is_empty() && !mix.needs(KeyUsage::EncryptDecrypt),
                "context needs encryption or decryption in mix",
            ),
            (
                schedule.duration() > outline.duration,
                "the stages of rate take longer than duration",
            ),
            (
                calls + schedule.expected_calls() > CALLS_MAX as f64,
                "the loads have over 20 million calls: lower rate or duration",
            ),
        ] {
            if is_wrong {
                return Err(PlanError(why.to_owned()));
            }
        }
        let (part, first) = (outline.parts.len(), outline.principals.len());
        let principals = first..first + count("principals", self.principals, PRINCIPALS_MAX)?;
        count("the principals of all loads", Some(principals.end), PRINCIPALS_MAX)?;
        outline.principals.resize(principals.end, self.name);
        outline.key_sets.push((keys::kinds(&mix, spec, None), count("keys", self.keys, KEYS_MAX)?));
        outline.parts.push(Part { principals, key_set: part, mix, sizes, context: self.context });
        Ok(schedule)
    }
}

pub fn read(path: &Path, spacing: Spacing, seed: u64) -> Result<Outline, Failure> {
    let text = &Input::file(path, Kind::CONFIGURATION)?.text()?;
    let file: WorkloadFile =
        toml::from_str(text).map_err(|error| text.toml_error(error.span(), error.message()))?;
    let at =
        |span: std::ops::Range<usize>| move |error: PlanError| text.error_at(span.start, error.0);
    let duration = parse_duration(file.duration.get_ref()).map_err(at(file.duration.span()))?;
    let mut outline = Outline { duration, ..Outline::default() };
    for threshold in file.require {
        outline
            .thresholds
            .push(Threshold::parse(threshold.get_ref()).map_err(at(threshold.span()))?);
    }
    let (mut schedules, mut calls) = (Vec::new(), 0.0);
    for load in file.load {
        let error = at(load.span());
        let schedule = load.into_inner().add_to(&mut outline, calls).map_err(error)?;
        calls += schedule.expected_calls();
        schedules.push(schedule);
    }
    // Only a file that is within all limits takes memory for its calls.
    for (part, schedule) in schedules.iter().enumerate() {
        let arrivals = schedule.arrivals(spacing, seed.wrapping_add(part as u64));
        outline.calls.extend(arrivals.map(|at| (at, part)));
    }
    Ok(outline)
}
