//! The golden records of `tests/formats`, as samples for fuzz tests.

use std::path::Path;

/// Returns the name, the bytes and the key of each record in the files of this name.
pub fn golden_records(file: &str) -> Vec<(String, Vec<u8>, Vec<u8>)> {
    let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/formats");
    let versions = (1..).map(|version| formats.join(format!("v{version}")));
    let files = versions.take_while(|version| version.exists()).map(|version| version.join(file));
    let text: String = files.filter_map(|file| std::fs::read_to_string(file).ok()).collect();
    let bytes = |digits: &str| -> Option<Vec<u8>> {
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        (0..digits.len()).step_by(2).map(byte).collect()
    };
    let record = |line: &str| {
        let mut words = line.split(' ');
        let (name, record) = (words.next()?, bytes(words.next()?)?);
        Some((name.to_owned(), record, bytes(words.next().unwrap_or_default())?))
    };
    text.lines().filter(|line| !line.starts_with('#')).filter_map(record).collect()
}
