//! Prints the entries of `commands.txt`. Both binaries include this file in their unit tests.

use std::io::Write;

use clap::{Arg, ArgAction, Command, CommandFactory};

#[test]
#[ignore = "tests/surface/test_surface.py runs it, and checks its output"]
fn print_entries() {
    let command = super::Cli::command();
    let text = entries(command.get_name(), &command).join("\n");
    writeln!(std::io::stdout(), "\n{text}").unwrap();
}

fn entries(path: &str, command: &Command) -> Vec<String> {
    let mut all = vec![path.to_owned()];
    all.extend(command.get_version().map(|_| format!("{path} --version")));
    let mut needs = Vec::new();
    for argument in command.get_arguments() {
        let names = names(command, argument);
        for name in &names {
            all.extend(forms(argument).iter().map(|form| format!("{path} {name}{form}")));
        }
        if argument.is_required_set() {
            needs.push(names.join("|"));
        }
    }
    for group in command.get_groups().filter(|group| group.is_required_set()) {
        let members = command
            .get_arguments()
            .filter(|argument| group.get_args().any(|id| id == argument.get_id()));
        needs.push(members.flat_map(|member| names(command, member)).collect::<Vec<_>>().join("|"));
    }
    if command.is_subcommand_required_set() {
        needs.push("COMMAND".to_owned());
    }
    all.push(format!("{path} needs [{}]", needs.join(" ")));
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            all.extend(entries(&format!("{path} {name}"), subcommand));
        }
    }
    all
}

/// Returns all spellings of a flag, or the position of another argument.
fn names(command: &Command, argument: &Arg) -> Vec<String> {
    if let Some(index) = command.get_positionals().position(|other| other == argument) {
        return vec![format!("<{}>", index + 1)];
    }
    let long =
        argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_all_short_aliases().unwrap_or_default();
    let short = argument.get_short().into_iter().chain(short);
    long.map(|name| format!("--{name}")).chain(short.map(|letter| format!("-{letter}"))).collect()
}

/// Returns each way to use an argument.
fn forms(argument: &Arg) -> Vec<String> {
    let mut forms = Vec::new();
    let takes_values = argument.get_action().takes_values();
    if !takes_values || argument.get_num_args().is_some_and(|range| range.min_values() == 0) {
        forms.push(String::new());
    }
    if takes_values {
        let allowed = argument.get_possible_values();
        if allowed.is_empty() {
            forms.push("=VALUE".to_owned());
        }
        let values = allowed.iter().flat_map(|value| value.get_name_and_aliases());
        forms.extend(values.map(|value| format!("={value}")));
    }
    if matches!(argument.get_action(), ArgAction::Append | ArgAction::Count) {
        forms.push(" repeats".to_owned());
    }
    if argument.is_global_set() {
        forms.push(" is global".to_owned());
    }
    forms.extend(argument.get_value_delimiter().map(|delimiter| format!(" splits at {delimiter}")));
    forms.extend(argument.get_env().map(|name| format!(" from ${}", name.to_string_lossy())));
    forms
}
