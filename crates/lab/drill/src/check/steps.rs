//! Checks steps: each has exactly one valid action, at a time within the drill.

use clap::{CommandFactory, Parser};
use keyward_dev::{DevCommand, check_fault};

use super::DrillChecker;
use crate::command_text::{fill_placeholders, split_words};
use crate::definition::{Attach, SpannedString, StepDefinition};
use crate::diagnostics::closest_name;
use crate::step_command::{StepCommand, StepCommandLine};

/// The `keyward` commands that a step can run, by their first words.
const STEP_COMMANDS: [&str; 16] = [
    "key",
    "key-store",
    "alias",
    "file",
    "principal",
    "quota",
    "cluster",
    "region",
    "root",
    "audit",
    "snapshot",
    "backup",
    "recovery-key",
    "fault",
    "dev fault",
    "dev clock",
];

/// Returns whether a command begins with these words.
fn begins_with(command: &[String], words: &str) -> bool {
    let words: Vec<&str> = words.split_whitespace().collect();
    command.len() >= words.len() && words.iter().zip(command).all(|(a, b)| a == b)
}

impl DrillChecker<'_> {
    pub(super) fn check_step(&mut self, step: &StepDefinition) {
        self.check_time(&step.at);
        if let Some(region) = &step.region {
            self.check_region(region);
        }
        if let Some(within) = &step.within {
            self.check_duration(within);
        }
        if let Some(files) = &step.expect_same_files
            && files.get_ref().len() != 2
        {
            let message = format!("expect_same_files has {} files", files.get_ref().len());
            self.error(files, message, Some("name two files".to_owned()));
        }
        if let (Some(_), Some(stderr)) = (&step.expect_error, &step.expect_stderr) {
            let help = "remove one of them".to_owned();
            self.error(stderr, "expect_error and expect_stderr exclude each other", Some(help));
        }
        if let Some(file) = &step.save_stdout {
            self.check_file_name(file);
        }
        self.check_upgrade_step(step);
        self.check_key_store_step(step);
        let others = [
            step.key_store.is_some(),
            step.upgrade.is_some(),
            step.downgrade.is_some(),
            step.finalize,
        ];
        let others = others.into_iter().filter(|is_set| *is_set).count();
        match (&step.run, &step.command, &step.metric, others) {
            (Some(run), None, None, 0) => self.check_run(run),
            (None, Some(name), None, 0) => self.check_custom_command(name),
            (None, None, Some(metric), 0) if self.drill.attach.is_some() => {
                let help = "use a custom command that reads the metric".to_owned();
                let message = "metric is not available in an existing deployment";
                self.error(metric, message, Some(help));
            }
            (None, None, Some(_), 0) | (None, None, None, 1) => {}
            _ => {
                let help =
                    "run, command, metric, key_store, upgrade, downgrade or finalize".to_owned();
                self.error(&step.at, "a step needs exactly one action", Some(help));
            }
        }
    }

    fn check_run(&mut self, run: &SpannedString) {
        // Valid values for all placeholders, so that the command line can be parsed.
        let (keys, principals) = (self.keys.clone(), self.principals.clone());
        let stores = self.key_stores.clone();
        let command_line = fill_placeholders(run.get_ref(), |name| match name {
            "leader" => Some("1".to_owned()),
            name if name.starts_with("config:") => Some("keyward.toml".to_owned()),
            name if keys.iter().any(|key| key == name) => {
                Some("mrk-00000000000000000000000000000000".to_owned())
            }
            name if principals.iter().any(|principal| principal == name) => {
                Some("arn:aws:iam::111122223333:user/x".to_owned())
            }
            name if stores.iter().any(|store| store == name) => {
                Some("cks-00000000000000000".to_owned())
            }
            _ => None,
        });
        let command_line = match command_line {
            Ok(command_line) => command_line,
            Err(name) => {
                let help = closest_name(&name, &[keys, principals, stores].concat()).map_or_else(
                    || {
                        "{leader} is the number of the Region's leader, {NAME} the id of a key or key store or the ARN of a \
                         principal, {config:REGION/NODE} the configuration file of a node"
                            .to_owned()
                    },
                    |closest| format!("did you mean {{{closest}}}?"),
                );
                return self.error(run, format!("unknown placeholder {{{name}}}"), Some(help));
            }
        };
        let words = split_words(&command_line);
        match StepCommandLine::try_parse_from(
            std::iter::once("keyward").chain(words.iter().map(String::as_str)),
        ) {
            Err(error) => {
                let text = error.render().to_string();
                let first = text.lines().next().unwrap_or("not a keyward command").trim();
                let tip = text.lines().find(|line| line.contains("tip:"));
                let message = first.trim_start_matches("error: ").to_owned();
                self.error(run, message, tip.map(|line| line.trim().to_owned()));
            }
            Ok(cli) => self.check_keyward_command(run, &words, &cli.command),
        }
    }

    fn check_keyward_command(
        &mut self,
        run: &SpannedString,
        words: &[String],
        command: &StepCommand,
    ) {
        if !STEP_COMMANDS.iter().any(|step| begins_with(words, step)) {
            let help = format!("supported: {}", STEP_COMMANDS.join(", "));
            return self.error(run, "drills do not support this command", Some(help));
        }
        if let Some(attach) = &self.drill.attach {
            return self.check_allowed(run, words, attach);
        }
        if let (StepCommand::Dev(DevCommand::Fault { command, .. }), Some(topology)) =
            (command, &self.drill.topology)
            && let Err(error) = check_fault(&self.regions, *topology.nodes.get_ref(), command)
        {
            self.error(run, error.to_string(), None);
        }
    }

    /// Checks that an existing deployment allows a `keyward` command.
    fn check_allowed(&mut self, run: &SpannedString, words: &[String], attach: &Attach) {
        if begins_with(words, "dev fault") {
            let help =
                "add a custom command as [[attach.command]], and use command = \"NAME\"".to_owned();
            let message = "dev fault is not available in an existing deployment";
            return self.error(run, message, Some(help));
        }
        if attach.allow.iter().all(|allowed| !begins_with(words, allowed.get_ref())) {
            let command = words.iter().take(2).cloned().collect::<Vec<_>>().join(" ");
            self.not_allowed(run, &command);
        }
    }

    /// Adds the error that an existing deployment does not allow a command.
    pub(super) fn not_allowed(&mut self, at: &SpannedString, command: &str) {
        let message = format!("this deployment does not allow '{command}'");
        let help = format!("to allow it, add \"{command}\" to allow in [attach]");
        self.error(at, message, Some(help));
    }

    fn check_custom_command(&mut self, name: &SpannedString) {
        let Some(attach) = &self.drill.attach else {
            let help = "use run with a keyward command, such as dev fault".to_owned();
            return self.error(name, "custom commands need [attach]", Some(help));
        };
        let commands: Vec<String> =
            attach.command.iter().map(|command| command.name.get_ref().clone()).collect();
        self.check_name("command", name, &commands);
        if commands.contains(name.get_ref())
            && attach.allow.iter().all(|allowed| allowed.get_ref() != name.get_ref())
        {
            self.not_allowed(name, name.get_ref());
        }
    }

    /// Checks an entry of `allow`: the name of a custom command, or the first words of a `keyward`
    /// command.
    pub(super) fn check_allow_entry(&mut self, entry: &SpannedString, attach: &Attach) {
        if attach.command.iter().any(|command| command.name.get_ref() == entry.get_ref()) {
            return;
        }
        let custom = attach.command.iter().map(|command| command.name.get_ref().clone());
        let (mut command, mut path) = (StepCommandLine::command(), Vec::new());
        for word in entry.get_ref().split_whitespace() {
            let Some(next) = command.find_subcommand(word).cloned() else {
                let with = |name: &str| [&path[..], &[name.to_owned()]].concat().join(" ");
                let names = command.get_subcommands().map(|sub| with(sub.get_name()));
                let names: Vec<String> = names.chain(custom).collect();
                let help = closest_name(entry.get_ref(), &names)
                    .map(|closest| format!("did you mean {closest}?"));
                let message = format!(
                    "'{}' is neither a keyward command nor an [[attach.command]]",
                    entry.get_ref()
                );
                return self.error(entry, message, help);
            };
            path.push(word.to_owned());
            command = next;
        }
        if path.is_empty() {
            self.error(entry, "an empty entry would allow every command", None);
        }
    }
}
