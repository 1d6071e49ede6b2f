//! Reads the input of commands that use keys, from files or from standard input.

use std::path::PathBuf;

use keyward_input::{Input, InputError, Kind};
use keyward_model::limits::PLAINTEXT_BYTES_MAX;
use keyward_terminal::Failure;

const _: () = assert!(Kind::MESSAGE.bytes_max == PLAINTEXT_BYTES_MAX);

/// Returns a function that makes failures. An input that is too long is a usage error.
pub fn if_too_long(next: &str) -> impl Fn(InputError) -> Failure {
    move |error| match error.is_too_long() {
        true => Failure::usage(error.to_string()).next(next),
        false => error.into(),
    }
}

pub fn read_plaintext(input: Option<&PathBuf>) -> Result<Vec<u8>, Failure> {
    let next = if_too_long("`keyward file encrypt` encrypts files of any size");
    Ok(Input::file_or_stdin(input, Kind::MESSAGE).map_err(next)?.bytes().to_vec())
}

/// Reads a ciphertext, signature or MAC in base64.
pub fn read_base64(input: Option<&PathBuf>) -> Result<Vec<u8>, Failure> {
    let next = if_too_long("`keyward file decrypt` decrypts what `keyward file encrypt` wrote");
    let input = Input::file_or_stdin(input, Kind::DIGITS).map_err(next)?;
    input.base64().map(|bytes| bytes.to_vec()).map_err(|error| {
        Failure::from(error)
            .next("pass the base64 that `keyward key encrypt`, `sign` or `mac` printed")
    })
}
