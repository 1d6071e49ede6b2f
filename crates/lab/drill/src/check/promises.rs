//! Checks promises: each has exactly one limit, and names an existing load or Region.

use super::DrillChecker;
use crate::definition::{PromiseDefinition, SpannedString};

/// What a limit applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitScope {
    Load,
    Region,
    LoadOrRegion,
}

/// Returns the limits of a promise, by name.
fn limits(promise: &PromiseDefinition) -> Vec<(&'static str, LimitScope)> {
    let all = [
        ("errors_per_million", promise.errors_per_million.is_some(), LimitScope::LoadOrRegion),
        ("allowed_errors", promise.allowed_errors.is_some(), LimitScope::LoadOrRegion),
        ("outage_max", promise.outage_max.is_some(), LimitScope::Load),
        ("p99_max", promise.p99_max.is_some(), LimitScope::LoadOrRegion),
        ("all_fail_with", promise.all_fail_with.is_some(), LimitScope::Load),
        ("last_success_max", promise.last_success_max.is_some(), LimitScope::LoadOrRegion),
        ("goodput_min", promise.goodput_min.is_some(), LimitScope::Load),
        ("quota", promise.quota.is_some(), LimitScope::Load),
        ("rto_max", promise.rto_max.is_some(), LimitScope::Region),
        ("rpo_max", promise.rpo_max.is_some(), LimitScope::Region),
        ("lag_max", promise.lag_max.is_some(), LimitScope::Region),
    ];
    all.into_iter().filter(|(_, given, _)| *given).map(|(name, _, scope)| (name, scope)).collect()
}

impl DrillChecker<'_> {
    pub(super) fn check_promise(&mut self, promise: &PromiseDefinition) {
        let name = &promise.name;
        self.check_period(promise);
        self.check_limit(promise, name);
        let durations = [
            &promise.outage_max,
            &promise.p99_max,
            &promise.rto_max,
            &promise.lag_max,
            &promise.last_success_max,
        ];
        for limit in durations.into_iter().flatten() {
            self.check_duration(limit);
        }
        if promise.error.is_some() && promise.errors_per_million.is_none() {
            self.error(name, "error has no effect without errors_per_million", None);
        }
        match (&promise.last_success_max, &promise.after) {
            (Some(_), Some(step)) => {
                let names = self.drill.step.iter().filter_map(|step| step.name.as_ref());
                let names: Vec<String> = names.map(|name| name.get_ref().clone()).collect();
                self.check_name("step", step, &names);
            }
            (Some(limit), None) => {
                let help = "after = \"NAME\", the name of a [[step]]".to_owned();
                self.error(limit, "last_success_max needs after", Some(help));
            }
            (None, Some(step)) => {
                self.error(step, "after has no effect without last_success_max", None);
            }
            (None, None) => {}
        }
    }

    fn check_period(&mut self, promise: &PromiseDefinition) {
        let from = promise.from.as_ref().map(|at| self.check_time(at));
        let until = promise.until.as_ref().map(|at| self.check_time(at));
        if let (Some(from), Some(until), Some(at)) = (from, until, &promise.until)
            && until <= from
        {
            self.error(at, "until is not after from", None);
        }
    }

    fn check_limit(&mut self, promise: &PromiseDefinition, name: &SpannedString) {
        let limits = limits(promise);
        let [(limit, scope)] = limits[..] else {
            let help = "errors_per_million, allowed_errors, outage_max, p99_max, all_fail_with, last_success_max, \
                        goodput_min, quota, rto_max, rpo_max or lag_max";
            return self.error(name, "a promise needs exactly one limit", Some(help.to_owned()));
        };
        match (&promise.load, &promise.region) {
            (Some(load), None) if scope != LimitScope::Region => {
                let loads = self.drill.load.iter().map(|load| load.name.get_ref().clone());
                let loads: Vec<String> = loads.collect();
                self.check_name("load", load, &loads);
            }
            (None, Some(region)) if scope != LimitScope::Load => {
                self.check_region(region);
                let has_changes = |region: &SpannedString| {
                    self.drill.changes.iter().any(|c| c.region.get_ref() == region.get_ref())
                };
                if limit == "rpo_max" && !has_changes(region) {
                    let message = format!("rpo_max needs changes in {}", region.get_ref());
                    let help = "add [[changes]] with this Region".to_owned();
                    self.error(region, message, Some(help));
                }
            }
            _ => {
                let message = match scope {
                    LimitScope::Load => format!("{limit} needs load, and no region"),
                    LimitScope::Region => format!("{limit} needs region, and no load"),
                    LimitScope::LoadOrRegion => format!("{limit} needs either load or region"),
                };
                self.error(name, message, None);
            }
        }
    }
}
