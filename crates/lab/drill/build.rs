//! Lists the drills in `deploy/drills`, which the binary contains.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let directory = "../../../deploy/drills";
    println!("cargo::rerun-if-changed={directory}");
    let mut drills = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".toml"));
        let name = name.ok_or_else(|| format!("{} is not named NAME.toml", path.display()))?;
        drills.push((name.to_owned(), fs::read_to_string(&path)?));
    }
    drills.sort();
    let out = PathBuf::from(env::var("OUT_DIR")?);
    Ok(fs::write(out.join("drills.rs"), format!("&{drills:?}"))?)
}
