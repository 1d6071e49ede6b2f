//! `keyward manual`: writes a manual page for each command, from its help.

use std::path::Path;

use clap::Command;
use keyward_terminal::Failure;

/// Writes the pages of `command` and all below it. Returns their number.
pub fn write(command: Command, directory: &Path) -> Result<usize, Failure> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    std::fs::create_dir_all(directory)
        .and_then(|()| write_pages(&command, directory))
        .map_err(|e| Failure::new(format!("cannot write to {}: {e}", directory.display())))
}

fn write_pages(command: &Command, directory: &Path) -> std::io::Result<usize> {
    let page = clap_mangen::Man::new(command.clone())
        .source(concat!("Keyward ", env!("CARGO_PKG_VERSION")))
        .manual("Keyward manual");
    let mut roff = Vec::new();
    page.render(&mut roff)?;
    // The text after the options has examples, whose lines must not be joined.
    let roff = String::from_utf8_lossy(&roff)
        .replace("\n.SH EXTRA\n", "\n.SH NOTES\n.nf\n")
        .replace("\n.SH VERSION\n", "\n.fi\n.SH VERSION\n");
    std::fs::write(directory.join(page.get_filename()), roff)?;
    let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible
        .map(|command| write_pages(command, directory))
        .try_fold(1, |sum, pages| Ok(sum + pages?))
}
