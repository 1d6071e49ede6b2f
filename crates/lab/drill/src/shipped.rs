//! The drills of `deploy/drills`. The binary contains them, so they run without the sources.

use std::path::Path;

use keyward_input::{Input, Kind};
use keyward_terminal::output::{Format, print_list};
use keyward_terminal::{Failure, row};

use super::definition::Drill;

/// The name and the text of each drill.
const SHIPPED: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/drills.rs"));

fn find(name: &str) -> Option<&'static str> {
    SHIPPED.iter().find(|(shipped, _)| *shipped == name).map(|(_, text)| *text)
}

/// Returns the text of a shipped drill.
pub fn text(name: &str) -> Result<&'static str, Failure> {
    find(name).ok_or_else(|| {
        Failure::usage(format!("no shipped drill is named '{name}'")).next("keyward drill list")
    })
}

/// Reads and checks a drill, and returns it with its text. The argument is a file, or else the name
/// of a shipped drill. A directory of that name does not count: it may be the drill's report.
pub fn read(argument: &Path) -> Result<(Drill, String), Failure> {
    let name = argument.display().to_string();
    let text = match find(&name).filter(|_| !argument.is_file()) {
        Some(text) => text.to_owned(),
        None => match Input::file(argument, Kind::CONFIGURATION) {
            Err(error) if !argument.exists() => {
                let stem = argument.file_stem().and_then(|stem| stem.to_str());
                return Err(Failure::from(error).next(
                    match stem.filter(|it| find(it).is_some()) {
                        Some(stem) => format!("for the shipped drill, give only its name: {stem}"),
                        None => "give a file, or a name from `keyward drill list`".to_owned(),
                    },
                ));
            }
            file => file?.text()?.to_owned(),
        },
    };
    let drill = Drill::parse(&name, &text).map_err(|diagnostics| {
        Failure::new(diagnostics.to_string())
            .next("correct the file, then run `keyward drill check FILE`")
    })?;
    Ok((drill, text))
}

/// Prints the shipped drills.
pub fn list(format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (name, text) in SHIPPED {
        let drill = Drill::parse(name, text).map_err(|e| Failure::new(e.to_string()))?;
        let upgrades = drill.step.iter().any(|step| step.upgrade_action().is_some());
        rows.push(row![
            Name = name,
            Seconds = drill.load_duration().as_secs(),
            Needs = if upgrades { "--old-binary FILE" } else { "" },
            Title = drill.name
        ]);
    }
    print_list(format, "Drills", &rows);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_drill_files() {
        let samples: Vec<_> = SHIPPED.iter().map(|(_, text)| *text).collect();
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            match Drill::parse("f", &String::from_utf8_lossy(bytes)) {
                Ok(drill) => {
                    assert!(!drill.regions().is_empty() && !drill.load_duration().is_zero())
                }
                Err(diagnostics) => {
                    assert!(diagnostics.to_string().starts_with("f:"));
                    return false;
                }
            }
            true
        });
    }
}
