//! Fuzzes the parsers of all options, so that a new one is covered by existing.

use clap::{Arg, Command, CommandFactory};

use crate::cli::Cli;
use crate::fuzz::fuzz;

/// A parser's sample is the first of these that it accepts.
const VALUES: [&str; 14] = [
    "10/s",
    "64MiB",
    "+90s",
    "7d",
    "2026-01-02T03:04:05Z",
    "2026-01",
    "3=kms-3:7100",
    "127.0.0.1:7100",
    "alias/orders",
    "user/alice",
    "https://issuer.example/a",
    "1234abcd-12ab-34cd-56ef-1234567890ab",
    "eu-west-1",
    "7",
];

fn accepts(parser: &mut Command, value: &str) -> bool {
    parser.try_get_matches_from_mut(["keyward", "--", value]).is_ok()
}

/// Adds a command with one argument for each option that takes free text, but not any.
fn collect(command: &Command, parsers: &mut Vec<Command>) {
    let options = command.get_arguments().filter(|it| it.get_action().takes_values());
    for option in options.filter(|it| it.get_possible_values().is_empty()) {
        let value = Arg::new("value").value_parser(option.get_value_parser().clone());
        let mut parser = Command::new("keyward").arg(value);
        if !accepts(&mut parser, "\u{7} ?") {
            parsers.push(parser);
        }
    }
    command.get_subcommands().for_each(|below| collect(below, parsers));
}

/// An input is the number of a parser in two bytes, and a value.
#[test]
fn fuzz_option_values() {
    let (mut parsers, mut samples) = (Vec::new(), Vec::new());
    collect(&Cli::command(), &mut parsers);
    for (number, parser) in (0u16..).zip(&mut parsers) {
        let value = VALUES.into_iter().find(|value| accepts(parser, value)).unwrap_or("1");
        samples.push([&number.to_le_bytes(), value.as_bytes()].concat());
    }
    fuzz(&samples, |bytes| {
        let Some((number, value)) = bytes.split_first_chunk() else { return false };
        let at = usize::from(u16::from_le_bytes(*number)) % parsers.len();
        accepts(&mut parsers[at], &String::from_utf8_lossy(value))
    });
}
