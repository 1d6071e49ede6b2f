//! The layout of the help. The parser keeps all commands and options visible, for completions and manual pages.

use std::fmt::Write;

use clap::Command;

/// Each group's title, its everyday commands, and its others.
const GROUPS: [(&str, &str, &str); 6] = [
    ("Try", "dev ui", "parity profile completions manual"),
    ("Keys", "key alias file kmip tang", "key-store kubernetes-plugin"),
    (
        "Access",
        "user role policy grant principal access-key",
        "group oidc-provider service certificate authority",
    ),
    ("Govern", "explain audit approval usage", "break-glass"),
    (
        "Operate",
        "setup cluster backup region quota diagnose",
        "risk server config root recovery-key snapshot secrets hsm",
    ),
    ("Test", "fault drill bench", ""),
];

const EXAMPLES: &str = r#"Examples:
  keyward dev up --nodes 3                    start a Region on this machine
  eval "$(keyward dev env)"                   connect the commands below to it
  keyward key create --alias alias/app
  keyward file encrypt --key-id alias/app report.pdf
  keyward cluster status"#;

const MORE: &str = "`keyward help COMMAND` explains a command.
`keyward help --all` lists the other commands, and the options for connecting.
With --output json, every command prints JSON, errors too.";

const EXIT_STATUS: &str =
    "Exit status: 0 done, 1 failed, 2 wrong usage, 3 rejected by the Region, 4 outcome unknown";
const CONNECTING: &str =
    "`keyward help --all` lists the options for connecting, such as --endpoint and --profile.";
/// These commands call no Region.
const WITHOUT_CONNECTION: [&str; 6] =
    ["server", "config", "drill", "parity", "completions", "manual"];

fn groups(root: &Command, has_all: bool) -> String {
    let mut text = String::new();
    let width = if has_all { 19 } else { 12 };
    for (title, everyday, others) in GROUPS {
        let _ = writeln!(text, "{title}:");
        let names = everyday.split(' ').chain(others.split(' ').filter(|_| has_all));
        for command in names.filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {:width$}{about}", command.get_name());
        }
        text.push('\n');
    }
    text
}

fn with_hint(command: Command) -> Command {
    let own = command.get_after_help().map(|it| format!("{it}\n\n")).unwrap_or_default();
    command.after_help(own + CONNECTING).mut_subcommands(with_hint)
}

/// Returns the command line with the help that `--help` prints: the everyday commands, and each command's own options.
pub fn short(root: Command) -> Command {
    let template = format!(
        "{{about}}\n\n{EXAMPLES}\n\n{{usage-heading}} {{usage}}\n\n{}{MORE}\n{EXIT_STATUS}",
        groups(&root, false)
    );
    root.help_template(template)
        .mut_args(|it| if it.get_help_heading().is_some() { it.hide(true) } else { it })
        .mut_subcommands(|it| {
            if WITHOUT_CONNECTION.contains(&it.get_name()) { it } else { with_hint(it) }
        })
}

/// Returns the text of `keyward help --all`.
pub fn all(root: Command) -> String {
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{{all-args}}\n\n{EXIT_STATUS}",
        groups(&root, true)
    );
    let root = root
        .help_template(template)
        .override_usage("keyward [OPTIONS] <COMMAND>")
        .disable_help_subcommand(true);
    root.mut_subcommands(|it| it.hide(true)).render_long_help().to_string()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn help_of(words: &str) -> String {
        let line = words.split(' ').chain(["--help"]);
        short(Cli::command()).term_width(100).try_get_matches_from(line).unwrap_err().to_string()
    }

    #[test]
    fn each_command_is_in_one_group() {
        let root = Cli::command();
        let mut all: Vec<_> =
            root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS
            .iter()
            .flat_map(|it| it.1.split_whitespace().chain(it.2.split_whitespace()))
            .collect();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn the_help_fits_a_screen_and_says_where_the_rest_is() {
        let (top, encrypt) = (help_of("keyward"), help_of("keyward key encrypt"));
        assert!(top.lines().count() <= 60 && top.lines().all(|it| it.len() <= 100), "{top}");
        assert!(
            encrypt.lines().count() <= 40
                && encrypt.contains(CONNECTING)
                && !encrypt.contains("--cert"),
            "{encrypt}"
        );
        let all = all(Cli::command());
        assert!(["  recovery-key ", "--operator-cert"].iter().all(|it| all.contains(it)), "{all}");
    }
}
