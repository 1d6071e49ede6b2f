//! The programs of the machine that an installation asks.

use std::process::{Command, Output, Stdio};

use keyward_terminal::Failure;

fn output(program: &str, arguments: &[&str]) -> Result<Output, Failure> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    output.map_err(|error| {
        Failure::new(format!("cannot run {program}: {error}")).next(
            "install kits as root on Debian with systemd, or pass --into to get only the files",
        )
    })
}

/// Runs a program, and returns its output. Fails with its message.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let Output { status, stdout, stderr } = output(program, arguments)?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).trim().to_owned());
    }
    let why = String::from_utf8_lossy(&stderr);
    Err(Failure::new(format!("`{program} {}` has failed: {}", arguments.join(" "), why.trim())))
}

/// Asks a question such as `is-active` about a unit.
pub fn unit(question: &str, unit: &str) -> Result<bool, Failure> {
    Ok(output("systemctl", &[question, "--quiet", unit])?.status.success())
}

/// Fails unless this is root, on a machine with the unit of this package.
pub fn require(name: &str, package: &str) -> Result<(), Failure> {
    if run("id", &["-u"])? != "0" {
        return Err(Failure::new("only root can install a kit").next("use sudo"));
    }
    match unit("cat", name)? {
        true => Ok(()),
        false => Err(Failure::new(format!("systemd has no unit {name}"))
            .next(format!("install the package {package}, and run the command again"))),
    }
}

/// Returns the ids of a user and of its group.
pub fn ids(user: &str) -> Result<[u32; 2], Failure> {
    let id = |option| run("id", &[option, user])?.parse().map_err(Failure::from_error);
    Ok([id("-u")?, id("-g")?])
}

/// Returns whether a file is as its package has installed it.
pub fn is_as_packaged(package: &str, path: &str) -> bool {
    let lists = |option| {
        run("dpkg", &[option, package]).map(|it| it.split_whitespace().any(|word| word == path))
    };
    matches!((lists("--listfiles"), lists("--verify")), (Ok(true), Ok(false)))
}
