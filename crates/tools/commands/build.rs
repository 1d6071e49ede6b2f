//! Turns the list of checks into constants. The compiler then reports a condition that no code looks for.

use std::error::Error;
use std::fmt::Write;

use toml::{Table, Value};

const LIST: &str = "checks.toml";

fn text<'a>(table: &'a Value, name: &str) -> Result<&'a str, String> {
    table.get(name).and_then(Value::as_str).ok_or_else(|| format!("{LIST}: no `{name}` in {table}"))
}

fn items<'a>(table: &'a Value, name: &str) -> &'a [Value] {
    table.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn constant(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={LIST}");
    let list = Value::Table(std::fs::read_to_string(LIST)?.parse::<Table>()?);
    let (mut code, mut names, mut findings) = (String::new(), String::new(), String::new());
    for (name, limit) in list.get("limits").and_then(Value::as_table).into_iter().flatten() {
        writeln!(code, "pub const {}: u32 = {limit};", constant(name))?;
    }
    for check in items(&list, "check") {
        let name = text(check, "name")?;
        let mut is_run = false;
        for condition in items(check, "condition") {
            let (id, found_by) = (constant(text(condition, "id")?), text(condition, "found_by")?);
            let is_watched =
                ["alert", "raises", "no_alert"].iter().any(|it| condition.get(it).is_some());
            let severity = match (found_by, text(condition, "result")) {
                ("metrics", Err(_)) if condition.get("alert").is_some() => continue,
                ("status" | "diagnose", Ok("problem")) if is_watched => "Problem",
                ("diagnose", Ok("warning")) => "Warning",
                _ => {
                    return Err(
                        format!("{LIST}: {id} breaks the rules at the top of the file").into()
                    );
                }
            };
            let (advice, manual) = (text(condition, "advice")?, text(condition, "manual")?);
            let (advice, in_status) =
                (format!("{advice} See docs/{manual}."), found_by == "status");
            writeln!(
                code,
                "pub const {id}: Condition = Condition {{ id: {id:?}, check: {name:?}, \
                 severity: Severity::{severity}, in_status: {in_status}, advice: {advice:?} }};"
            )?;
            if let Ok(finding) = text(condition, "finding") {
                write!(findings, "({finding:?}, {id}),")?;
            }
            is_run = true;
        }
        if is_run {
            writeln!(code, "pub const CHECK_{}: &str = {name:?};", constant(name))?;
            write!(names, "{name:?},")?;
        }
    }
    writeln!(code, "pub const CHECKS: &[&str] = &[{names}];")?;
    writeln!(code, "pub const FINDINGS: &[(&str, Condition)] = &[{findings}];")?;
    Ok(std::fs::write(format!("{}/checks.rs", std::env::var("OUT_DIR")?), code)?)
}
