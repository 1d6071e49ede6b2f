//! Compares the formats of a crate with its files in `tests/formats`, which has a README.
//!
//! The module that includes this one must import `codec`.

#![allow(dead_code, reason = "each crate uses a part")]

mod fabricate;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::fabricate::{Layout, Record, Walk, attempt, define};
use super::codec::{self, CodecError};

/// The first Region version. Its files are complete. Earlier schemas are only read.
const FIRST: u8 = 3;

const RECIPE: &str = "\
The files of a Region version never change once it has landed. To change a format:
  1. Add a Region version N (`RegionVersion` in crates/contract/model).
  2. Declare a new field with `#[serde(with = \"codec::Since::<N>\")]`. Put a new variant at the
     end, and give it a field with `#[serde(with = \"codec::Requires::<N>\")]`. A new table or
     row of `meta` declares its version. List a new message in the crate's formats.rs, after
     `formats.since(N)`.
  3. Write tests/formats/vN: KEYWARD_NEW_FORMATS=1 cargo test --workspace --lib formats::
If N is your own version and has not landed, delete tests/formats/vN and repeat step 3.
If you only renamed a type, a field or a variant, rename it in the files too.";

/// Decodes a record and encodes it again. Returns the new bytes, and the key of a row.
type Recode = Box<dyn Fn(&[u8]) -> Result<(Vec<u8>, Vec<u8>), CodecError>>;

/// A type that is encoded on its own.
struct Root {
    name: String,
    since: u8,
    attempt: fn(u8),
    recode: Recode,
}

/// Golden bytes.
pub struct Sample {
    pub root: String,
    pub bytes: Vec<u8>,
    /// The key of a row, or empty.
    pub key: Vec<u8>,
}

/// The formats of one crate.
pub struct Formats {
    family: &'static str,
    of_state: &'static [&'static str],
    since: u8,
    roots: Vec<Root>,
}

impl Formats {
    /// The types `of_state` are left to the files of `crates/server/state`.
    pub fn new(family: &'static str, of_state: &'static [&'static str]) -> Self {
        Self { family, of_state, since: 1, roots: Vec::new() }
    }

    /// Declares that the following records exist from this Region version on.
    pub fn since(&mut self, version: u8) {
        self.since = version;
    }

    /// Adds a type of record. Records that come first get the variants of shared enums, so add
    /// small ones first.
    pub fn record<T: Serialize + DeserializeOwned + 'static>(&mut self, name: &str) {
        self.row::<T>(name, |_| Vec::new());
    }

    /// Adds a type of row, with a function that returns the key of a row.
    pub fn row<T: Serialize + DeserializeOwned + 'static>(
        &mut self,
        name: &str,
        key: impl Fn(T) -> Vec<u8> + 'static,
    ) {
        let recode = Box::new(move |bytes: &[u8]| {
            let version = codec::version_of(bytes);
            codec::decode::<T>(bytes)
                .map(|value| (codec::encode_with_details(version, &value), key(value)))
        });
        let (name, since) = (name.to_owned(), self.since);
        self.roots.push(Root { name, since, attempt: attempt::<T>, recode });
    }

    /// Asserts that there is a record with this name, or with `name/` and a suffix. Returns the
    /// first Region version that has it.
    pub fn assert_has(&self, name: &str) -> u8 {
        let is_named = |root: &&Root| format!("{}/", root.name).starts_with(&format!("{name}/"));
        let since = self.roots.iter().filter(is_named).map(|root| root.since.max(FIRST)).min();
        let family = self.family;
        since.unwrap_or_else(|| {
            panic!("{name} is not in crates/server/{family}/src/formats.rs.\n{RECIPE}")
        })
    }

    /// Asserts that each constant of type `&[u8]` in `source` names a listed row of `table`.
    pub fn assert_has_rows(&self, table: &str, source: &str) {
        let constants = source.split(": &[u8] = b\"").skip(1);
        let keys: Vec<_> = constants.filter_map(|rest| rest.split('"').next()).collect();
        assert!(!keys.is_empty(), "the keys of {table} have moved to another file");
        for key in keys {
            self.assert_has(&format!("{table}/{key}"));
        }
    }

    /// Asserts that the code has the layout of each version, and reads and writes its golden
    /// bytes. Returns those bytes.
    pub fn check(&self) -> Vec<Sample> {
        let walks: Vec<_> = (1..=codec::SCHEMA).map(|version| self.walk(version)).collect();
        let walk = |version: u8| &walks[usize::from(version) - 1];
        let (mut problems, mut golden) = (Vec::new(), Vec::new());
        for version in 1..=codec::SCHEMA {
            let (mut layout, records) = (walk(version).0.clone(), &walk(version).1);
            if version != FIRST {
                let base = &walk(if version < FIRST { version + 1 } else { version - 1 }).0;
                layout.retain(|name, definition| base.get(name) != Some(definition));
            }
            let path = path(self.family, version);
            if !path.exists() && std::env::var_os("KEYWARD_NEW_FORMATS").is_some() {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(&path, render(version, &layout, records)).unwrap();
            }
            let (frozen, samples) = read(self.family, version);
            let mut found = differences(&frozen, &layout);
            found.extend(samples.iter().filter_map(|sample| self.verify(sample).err()));
            let file = format!("v{version}/{}.txt", self.family);
            problems.extend(found.iter().take(10).map(|problem| format!("{file}: {problem}")));
            golden.extend(samples);
        }
        assert!(problems.is_empty(), "a format has changed:\n{}\n\n{RECIPE}", problems.join("\n"));
        let (of_state, _) = read("state", FIRST);
        for name in self.of_state {
            let is_frozen = of_state.keys().any(|other| other.split('.').next() == Some(name));
            assert!(is_frozen, "the files of crates/server/state do not have {name}");
        }
        golden
    }

    /// Returns the layout that the code has in a version, and records that use all of it.
    fn walk(&self, version: u8) -> (Layout, Vec<(&Root, Record)>) {
        let mut walk = Walk::new(version, self.of_state);
        let (mut layout, mut records) = (Layout::new(), Vec::new());
        for root in self.roots.iter().filter(|root| root.since <= version) {
            for mut record in walk.records(root.attempt) {
                define(&mut record.layout, &format!("<{}>", root.name), &record.shape);
                for (name, definition) in &record.layout {
                    define(&mut layout, name, definition);
                }
                records.push((root, record));
            }
        }
        (layout, records)
    }

    fn verify(&self, Sample { root: name, bytes, key }: &Sample) -> Result<(), String> {
        let fail = |what: String| format!("{name} {}: {what}", hex(bytes));
        let root = self.roots.iter().find(|root| root.name == *name);
        let root = root.ok_or_else(|| fail("formats.rs does not list it".to_owned()))?;
        let (again, new_key) = (root.recode)(bytes).map_err(|error| fail(error.to_string()))?;
        if bytes[0] >= FIRST && again != *bytes {
            return Err(fail(format!("is now encoded as {}", hex(&again))));
        }
        // Where a row does not contain its key, the sample has none, or any.
        if new_key != *key && !key.is_empty() && !new_key.is_empty() {
            return Err(fail(format!("had the key {}, and now has {}", hex(key), hex(&new_key))));
        }
        Ok(())
    }
}

fn differences(frozen: &Layout, now: &Layout) -> Vec<String> {
    let names: BTreeSet<_> = frozen.keys().chain(now.keys()).collect();
    let changed = names.into_iter().filter(|name| frozen.get(*name) != now.get(*name));
    let show = |layout: &Layout, name| layout.get(name).cloned().unwrap_or("(nothing)".into());
    changed
        .map(|name| format!("{name}\n  file: {}\n  code: {}", show(frozen, name), show(now, name)))
        .collect()
}

/// Cargo runs a test in the directory of its crate.
fn path(family: &str, version: u8) -> PathBuf {
    format!("../../../tests/formats/v{version}/{family}.txt").into()
}

/// Returns a file: the layout, and for each root the records that first use a line of it.
fn render(version: u8, layout: &Layout, records: &[(&Root, Record)]) -> String {
    let mut text = format!("# Schema {version}. This file is frozen: see ../README.md.\n");
    for (name, definition) in layout {
        writeln!(text, "{name} = {definition}").unwrap();
    }
    let mut shown = BTreeSet::new();
    for (root, record) in records {
        let before = shown.len();
        let used = record.layout.keys().filter(|name| layout.contains_key(*name));
        shown.extend(used.map(|name| (&root.name, name)));
        if shown.len() > before {
            let (bytes, key) = (root.recode)(&record.bytes)
                .unwrap_or_else(|error| panic!("{} {}: {error}", root.name, hex(&record.bytes)));
            let bytes = if version < FIRST { &record.bytes } else { &bytes };
            assert!(bytes[0] <= version, "{} needs schema {}", root.name, bytes[0]);
            let line = format!("{} {} {}", root.name, hex(bytes), hex(&key));
            writeln!(text, "{}", line.trim_end()).unwrap();
        }
    }
    text
}

fn read(family: &str, version: u8) -> (Layout, Vec<Sample>) {
    let path = path(family, version);
    let text = fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}\n{RECIPE}", path.display()));
    let (mut layout, mut samples) = (Layout::new(), Vec::new());
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, definition)) = line.split_once(" = ") {
            define(&mut layout, name, definition);
        } else {
            let mut words = line.split(' ');
            let mut word = || words.next().unwrap_or("");
            samples.push(Sample { root: word().into(), bytes: unhex(word()), key: unhex(word()) });
        }
    }
    (layout, samples)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}
