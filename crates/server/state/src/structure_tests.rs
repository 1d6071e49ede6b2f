//! Tests the order of the parts, and who writes each table. The compiler keeps a part's fields
//! private, but all parts add methods to `State` and `Tx`. So these tests read the source.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::state::PARTS;
use crate::tables::{DECLARATIONS, Link, Restore};

/// The modules above the parts, lowest first. All others are below the parts.
const ABOVE: [&str; 7] =
    ["state", "region_summary", "admissions", "effects", "command", "apply", "restore"];

fn level(module: &str) -> usize {
    PARTS.iter().chain(&ABOVE).position(|known| *known == module).map_or(0, |at| at + 1)
}

/// A source file without its tests.
pub(crate) struct File {
    path: String,
    /// The top-level module.
    module: String,
    pub text: String,
    /// Words and punctuation, without comments and literals.
    tokens: Vec<String>,
}

/// A method, or any other piece of a file.
struct Item<'a> {
    file: &'a File,
    /// The type of the `impl`, or empty.
    owner: &'a str,
    /// The name of the function, or empty.
    name: &'a str,
    tokens: Vec<&'a str>,
}

fn tokenize(mut rest: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let length = match rest.as_bytes() {
            [b'/', b'/', ..] => rest.find('\n').unwrap(),
            [b'r', b'#', b'"', ..] => rest.find("\"#").unwrap() + 2,
            [b'\'', b'\\', _, b'\'', ..] => 4,
            [b'\'', _, b'\'', ..] => 3,
            bytes @ [b'"', ..] => {
                let mut end = 1;
                while bytes[end] != b'"' {
                    end += 1 + usize::from(bytes[end] == b'\\');
                }
                end + 1
            }
            _ if first.is_whitespace() => 1,
            _ => {
                let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap();
                let length = if rest.starts_with("::") { 2 } else { word.max(1) };
                tokens.push(rest[..length].to_owned());
                length
            }
        };
        rest = &rest[length..];
    }
    tokens
}

impl File {
    fn new(path: &str, text: &str) -> Self {
        let text = text.split("#[cfg(test)]\nmod tests").next().unwrap().to_owned();
        let module = path.split(['/', '.']).next().unwrap().to_owned();
        Self { path: path.to_owned(), module, tokens: tokenize(&text), text }
    }

    fn items(&self) -> Vec<Item<'_>> {
        let (mut items, mut tokens) = (Vec::new(), Vec::<&str>::new());
        let (mut depth, mut owner) = (0, "");
        for token in self.tokens.iter().map(String::as_str) {
            if (token, depth) == ("{", 0) && !tokens.contains(&"fn") && tokens.contains(&"impl") {
                let is_type = |it: &&&str| it.len() > 1 && it.starts_with(char::is_uppercase);
                owner = tokens.iter().rfind(is_type).unwrap();
            }
            tokens.push(token);
            depth += i32::from("{[(".contains(token)) - i32::from("}])".contains(token));
            if matches!(token, "}" | ";") && depth <= i32::from(!owner.is_empty()) {
                let name = tokens.iter().skip_while(|it| **it != "fn").nth(1).map_or("", |it| *it);
                items.push(Item { file: self, owner, name, tokens: std::mem::take(&mut tokens) });
                owner = if depth == 0 { "" } else { owner };
            }
        }
        assert_eq!(depth, 0, "{} was misread", self.path);
        items
    }
}

pub(crate) fn files() -> Vec<File> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut files, mut paths) = (Vec::new(), vec![root.clone()]);
    while let Some(path) = paths.pop() {
        let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs")
            && !["lib.rs", "formats.rs", "structure_tests.rs"].contains(&name)
        {
            files.push(File::new(name, &fs::read_to_string(&path).unwrap()));
        }
    }
    files
}

impl<'a> Item<'a> {
    /// Returns the tokens from each position on.
    fn tails(&self) -> impl Iterator<Item = &[&'a str]> {
        (0..self.tokens.len()).map(|at| &self.tokens[at..])
    }

    /// Returns the type of a receiver, if its name or its declaration shows it.
    fn type_of(&self, receiver: &'a str) -> Option<&'a str> {
        match receiver {
            "self" | "Self" => Some(self.owner),
            "state" | "State" => Some("State"),
            "tx" | "Tx" => Some("Tx"),
            _ => self.tails().filter(|tail| tail[0] == receiver).find_map(|tail| match tail[1..] {
                [":", "&", "State", ..]
                | [":", "&", "mut", "State", ..]
                | [":", "&", "'", _, "State", ..]
                | ["=", "self", ".", "state", ".", "clone", ..] => Some("State"),
                _ => None,
            }),
        }
    }

    /// Returns the tables that the item writes itself, each with the first token of the row's key.
    fn writes(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.tails().filter_map(|tail| match *tail {
            ["put" | "delete" | "DeleteRange", "(", "Table", "::", table, ",", key, ..] => {
                Some((table, key))
            }
            ["batch", ".", "put" | "delete", "(", table, ..] if table != "Table" => {
                panic!("{} must name the table that it writes", self.file.path)
            }
            _ => None,
        })
    }
}

/// Describes each use of a path, a method or a field that belongs to a higher module.
fn backward_uses(files: &[File]) -> BTreeSet<String> {
    let items: Vec<_> = files.iter().flat_map(File::items).collect();
    let home_of_method = |owner: Option<&str>, name: &str| {
        let methods = items.iter().filter(|it| it.name == name && !it.owner.is_empty());
        // On an unknown type, a name such as `keys` may be that of a library's method.
        let is_ours = name.contains('_') && name != "is_empty";
        let methods = methods.filter(|it| owner.map_or(is_ours, |owner| it.owner == owner));
        methods.map(|it| it.file.module.as_str()).min_by_key(|module| level(module))
    };
    let mut found = BTreeSet::new();
    for item in &items {
        let File { path, module, .. } = item.file;
        let is_top = !path.trim_end_matches("/mod.rs").contains('/');
        for tail in item.tails() {
            let (name, home) = match *tail {
                // Every part adds methods to this type.
                ["crate", "::", "state", "::", "State", ..] | ["crate", "::", "$", ..] => continue,
                ["crate", "::", name, ..] if files.iter().any(|it| it.module == name) => {
                    (name, Some(name))
                }
                // A path through the crate's root would hide the module.
                [from @ ("crate" | "super"), "::", name, ..]
                    if from == "crate" || is_top || name == "super" =>
                {
                    found.insert(format!("{path} must name the module of {name}"));
                    continue;
                }
                [on, "::", name, ..] => (name, home_of_method(item.type_of(on).or(Some(on)), name)),
                [on, ".", name, "(", ..] => (name, home_of_method(item.type_of(on), name)),
                [on, ".", name, ..] if PARTS.contains(&name) => {
                    (name, (item.type_of(on) == Some("State")).then_some(name))
                }
                _ => continue,
            };
            if let Some(home) = home.filter(|home| level(home) > level(module)) {
                found.insert(format!("{path} uses {name} of {home}"));
            }
        }
    }
    found
}

/// Returns the tables that these methods of `Tx` can write, through any others.
fn written_from<'a>(items: &[Item<'a>], methods: &[&'a str]) -> BTreeSet<&'a str> {
    let (mut open, mut seen, mut tables) = (methods.to_vec(), BTreeSet::new(), BTreeSet::new());
    let method = |name| items.iter().find(|it| (it.owner, it.name) == ("Tx", name));
    assert!(methods.iter().all(|name| method(*name).is_some()), "one of {methods:?} is gone");
    while let Some(name) = open.pop() {
        let Some(item) = method(name).filter(|_| seen.insert(name)) else { continue };
        tables.extend(item.writes().map(|(table, _)| table));
        open.extend(item.tails().filter_map(|tail| match *tail {
            ["self" | "tx" | "}", ".", name, "(", ..] | ["Self" | "Tx", "::", name, ..] => {
                Some(name)
            }
            _ => None,
        }));
    }
    tables
}

#[test]
fn a_part_uses_only_the_parts_before_it() {
    let found = backward_uses(&files());
    assert!(found.is_empty(), "move this code to the higher part, or to `apply`: {found:#?}");
}

#[test]
fn each_kind_of_backward_use_is_found() {
    let keys = "impl State { fn key(&self) {} } impl Tx<'_> { fn put_key(&mut self) {} }";
    for (code, finding) in [
        ("use crate::keys::rows::Key;", "uses keys of keys"),
        ("use crate::Key;", "must name the module of Key"),
        ("impl Tx<'_> { fn f(&mut self) { self.put_key(); } }", "uses put_key of keys"),
        ("impl Tx<'_> { fn f(&self) { self.state\n.key(); } }", "uses key of keys"),
        ("impl State { fn f(&self) { g(&self.keys); } }", "uses keys of keys"),
        ("fn f(later: &State) { later.key(); }", "uses key of keys"),
        ("fn f() { all.map(State::key); }", "uses key of keys"),
        ("fn f() { g().put_key(); }", "uses put_key of keys"),
    ] {
        let found = backward_uses(&[File::new("keys/a.rs", keys), File::new("links/a.rs", code)]);
        assert_eq!(found, [format!("links/a.rs {finding}")].into(), "{code}");
    }
}

#[test]
fn only_its_part_writes_a_table() {
    let (files, mut written) = (files(), BTreeSet::new());
    for item in files.iter().flat_map(File::items) {
        for (table, key) in item.writes() {
            let declared = DECLARATIONS.iter().find(|it| format!("{:?}", it.table) == table);
            let has_key = |file: &&File| file.text.contains(&format!("const {key}:"));
            let part = match declared.unwrap().part {
                "each" => &files.iter().find(has_key).unwrap().module,
                part => part,
            };
            assert!(PARTS.contains(&part), "{part} is no part");
            assert_eq!(item.file.module, part, "{} writes {table}", item.file.path);
            assert_eq!(item.owner, "Tx", "{} writes {table}", item.name);
            written.insert(table);
        }
    }
    assert_eq!(written.len(), DECLARATIONS.len(), "only these are written: {written:?}");
}

#[test]
fn a_restore_and_a_link_write_the_tables_that_declare_it() {
    let files = files();
    let items: Vec<_> = files.iter().flat_map(File::items).collect();
    let restored = written_from(&items, &["replace_roots", "restore_contents"]);
    let merged = written_from(&items, &["merge_feed", "adopt_home_rows", "renew_secrets"]);
    for declared in DECLARATIONS {
        let (name, restore) = (format!("{:?}", declared.table), declared.table.in_restore());
        if restore != Restore::Omits {
            assert_eq!(
                restored.contains(&*name),
                restore == Restore::Changes,
                "the restore of {name}"
            );
        }
        assert_eq!(merged.contains(&*name), declared.link != Link::Ignores, "the link of {name}");
    }
}
