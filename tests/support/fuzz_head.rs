//! Makes the head of an HTTP request from the input of a fuzz test.

use http::request::{Parts, Request};

/// Reads `METHOD TARGET`, and then a line `name: value` for each header. Returns `None` for what an
/// HTTP server would not pass on.
pub fn head(input: &[u8]) -> Option<Parts> {
    fn split(line: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
        let at = line.iter().position(|byte| *byte == separator)?;
        Some((&line[..at], line[at + 1..].trim_ascii()))
    }
    let mut lines = input.split(|byte| *byte == b'\n');
    let (method, target) = split(lines.next()?, b' ')?;
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in lines.filter_map(|line| split(line, b':')) {
        request = request.header(name, value);
    }
    Some(request.body(()).ok()?.into_parts().0)
}
