//! The files of `--save`.

use std::path::{Path, PathBuf};

use keyward_terminal::Failure;

type Formatter<T> = fn(&T) -> String;

/// The files to write, each with the format that its name selects.
pub struct Destinations<'a, T>(Vec<(&'a Path, Formatter<T>)>);

impl<'a, T> Destinations<'a, T> {
    /// Checks the paths, before the work that they are for. `formats` has the known extensions.
    pub fn new(paths: &'a [PathBuf], formats: &[(&str, Formatter<T>)]) -> Result<Self, Failure> {
        let mut all = Vec::new();
        for path in paths {
            let (name, extension) = (path.display(), path.extension().unwrap_or_default());
            let Some((_, formatter)) = formats.iter().find(|(known, _)| extension == *known) else {
                let mut known: Vec<_> = formats.iter().map(|(known, _)| *known).collect();
                let last = known.pop().unwrap_or_default();
                return Err(Failure::usage(format!(
                    "unknown format of the report {name}: expected .{} or .{last}",
                    known.join(", .")
                )));
            };
            let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
            if directory.is_some_and(|directory| !directory.is_dir()) {
                return Err(Failure::new(format!(
                    "cannot write {name}: its directory does not exist"
                )));
            }
            all.push((path.as_path(), *formatter));
        }
        Ok(Self(all))
    }

    pub fn write(&self, content: &T) -> Result<(), Failure> {
        self.0.iter().try_for_each(|(path, formatter)| {
            std::fs::write(path, formatter(content))
                .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
        })
    }
}
