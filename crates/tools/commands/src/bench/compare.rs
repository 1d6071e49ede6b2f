//! `keyward bench --compare`: puts two saved reports side by side.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use keyward_input::{Input, Kind};
use keyward_load::compare::{Comparison, Figure, SavedRun};
use keyward_terminal::output::{Format, outln, print_fields, print_table};
use keyward_terminal::{Failure, fields};
use serde_json::Value;

use super::options::{BenchCommand, OPERATOR_OPTIONS, WEB_IDENTITY_OPTIONS, reject_options};
use crate::save::Destinations;

pub fn compare(command: &BenchCommand, files: [&Path; 2], format: Format) -> Result<(), Failure> {
    let others = ["--ca", "--timeout", "--aws-credentials"];
    let unused = [&OPERATOR_OPTIONS[..], &WEB_IDENTITY_OPTIONS, &others].concat();
    reject_options(&unused, "with --compare", "omit it: a comparison calls no server")?;
    let destinations =
        Destinations::new(&command.save, &[("html", Comparison::html), ("json", json)])?;
    let runs = [read(files[0])?, read(files[1])?];
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    for path in &command.save {
        if path.exists() && files.map(identity).contains(&identity(path)) {
            return Err(Failure::usage(format!(
                "--save would replace the report {}",
                path.display()
            ))
            .next("save the comparison under another name"));
        }
    }
    let comparison = Comparison::new(command.title.clone(), runs);
    match format {
        Format::Json => outln!("{}", json(&comparison)),
        Format::Table => print(&comparison),
    }
    destinations.write(&comparison)
}

fn read(path: &Path) -> Result<SavedRun, Failure> {
    Input::file(path, Kind::REPORT).and_then(|input| SavedRun::read(&input)).map_err(|error| {
        Failure::from(error).next("pass a file that `keyward bench --save FILE.json` has written")
    })
}

fn json(comparison: &Comparison) -> String {
    serde_json::to_string_pretty(comparison).unwrap_or_default()
}

fn print(comparison: &Comparison) {
    let table = |columns: &[&str], rows: Vec<Vec<String>>| {
        let cells = |row: Vec<String>| row.into_iter().map(shortened).collect();
        print_table(columns, &Vec::from_iter(rows.into_iter().map(cells)));
        outln!("");
    };
    table(&Comparison::RUN_COLUMNS, comparison.run_rows());
    if comparison.settings_differ {
        table(&["Different setting", "A", "B"], comparison.setting_rows(true));
    }
    table(&Figure::COLUMNS, comparison.figures.iter().map(Figure::cells).collect());
    for note in comparison.warnings.iter().map(String::as_str).chain([comparison.method]) {
        print_fields(Format::Table, &fields![Note = note]);
    }
}

/// A long cell, such as a list of keys, would widen every row.
fn shortened(cell: String) -> Value {
    const CHARS_MAX: usize = 200;
    match cell.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}...", &cell[..end]).into(),
        None => cell.into(),
    }
}
