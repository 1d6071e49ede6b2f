use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::fuzz::{Replay, fuzz_with};
use crate::{Input, InputError, Kind, MaterialEncoding, TokenFormat, earlier_readings, encode_pem};

const BUNDLE: TokenFormat = TokenFormat { name: "bundle", prefix: "keyward-test-1." };

fn input(bytes: impl AsRef<[u8]>) -> Input {
    Input::memory("f", bytes.as_ref(), Kind::PEM).unwrap()
}

fn error<T>(result: Result<T, InputError>) -> String {
    result.map(drop).unwrap_err().to_string()
}

/// Returns bytes that look random, and are the same in each run.
fn noise(seed: usize, len: usize) -> Vec<u8> {
    let block = |n| ring::digest::digest(&ring::digest::SHA256, format!("{seed} {n}").as_bytes());
    (0..).flat_map(|n| block(n).as_ref().to_vec()).take(len).collect()
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Returns a text with each line end, in each encoding.
fn saved(text: &str) -> Vec<Vec<u8>> {
    let mut files = Vec::new();
    for end in ["\n", "\r\n", "\r", "\r\r\n"] {
        let plain = text.replace('\n', end);
        let marked = format!("\u{feff}{plain}");
        files.push(marked.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect());
        for text in [plain, marked] {
            files.extend([
                utf16(&text, u16::to_le_bytes),
                utf16(&text, u16::to_be_bytes),
                text.into(),
            ]);
        }
    }
    files
}

fn wrapped(text: &str, width: usize, end: &str) -> String {
    let lines = text.lines().flat_map(|line| line.as_bytes().chunks(width));
    lines.map(|line| format!("{}{end}", str::from_utf8(line).unwrap())).collect()
}

/// Returns a text as mail programs pass it on.
fn mailed(text: &str) -> Vec<String> {
    let quoted = |text: String| text.lines().map(|line| format!("> > {line} \n")).collect();
    let mut all =
        vec![text.trim().to_owned(), format!("\n\n  {text}\n\n"), wrapped(text, 40, "\n\n")];
    for width in [7, 33, 64, 76] {
        let body = wrapped(text, width, "\n");
        all.extend([
            format!("Hello\n\nhere it is:\n{body}\nThanks\nZoë\n"),
            quoted(body.clone()),
            body,
        ]);
    }
    all.push(format!("# a comment\n```\n{text}```\n"));
    all
}

#[test]
fn every_encoding_and_line_end_gives_the_same_text_and_secret() {
    for text in ["correct horse\n", "1234", "{\n  \"Sid\": \"Zoë and 🔑, in a longer line\"\n\n}\n"]
    {
        for file in saved(text) {
            assert_eq!(&*input(&file).text().unwrap(), text, "{file:?}");
            assert_eq!(*input(&file).secret(), text.trim_end().as_bytes());
        }
    }
}

#[test]
fn a_file_that_is_no_text_is_rejected_with_the_position() {
    let mixed = [&b"one line, and another\n"[..], &utf16("a", u16::to_le_bytes)].concat();
    for (file, expected) in [
        (&b"a\r\nZo\xeb"[..], "f: line 2, column 3: this byte is not UTF-8"),
        (&mixed, "f: line 2, column 2: a zero byte"),
        (b"\xff\xfea\0b", "f: line 1, column 2: the file begins as UTF-16"),
    ] {
        assert!(error(input(file).text()).starts_with(expected), "{expected}");
    }
}

#[test]
fn each_kind_has_the_limit_that_the_manual_states() {
    let manual = include_str!("../../../../docs/reference/input-files.md");
    for kind in Kind::ALL {
        assert!(manual.contains(&format!("| {} | {} |", kind.name, kind.limit())), "{kind:?}");
    }
    for kind in Kind::ALL.iter().filter(|kind| kind.bytes_max <= Kind::PEM.bytes_max) {
        assert!(Input::memory("f", &vec![1; kind.bytes_max], *kind).is_ok());
        assert!(Input::memory("f", &vec![1; kind.bytes_max + 1], *kind).is_err());
        let endless = error(Input::file("/dev/zero", *kind));
        assert!(endless.starts_with(&format!("/dev/zero: it is longer than {}", kind.limit())));
    }
    assert!(error(Input::file("/", Kind::POLICY)).starts_with("cannot read /: Is a directory"));
}

#[test]
fn a_token_is_found_however_it_was_mailed() {
    for len in 300..304 {
        let message = noise(len, len);
        let token = BUNDLE.encode(&message).to_string();
        let mut files = mailed(&format!("{token}\n"));
        files.extend([wrapped(&token, 75, "=\n"), format!("{{\"Card\": \"{token}\"}}")]);
        files.extend([format!("{token}\nRegards"), format!("{token}\n> {token}")]);
        for file in files.into_iter().map(Vec::from).chain(saved(&wrapped(&token, 72, "\n"))) {
            assert_eq!(*BUNDLE.decode(&input(file)).unwrap(), message);
        }
    }
}

#[test]
fn a_token_that_is_cut_off_changed_or_not_alone_is_rejected() {
    let (token, other) = (BUNDLE.encode(&noise(1, 100)), BUNDLE.encode(&noise(2, 100)));
    for at in 0..token.len() {
        let digit = if token[at..].starts_with('A') { "B" } else { "A" };
        for file in [&token[..at], &[&token[..at], digit, &token[at + 1..]].concat()] {
            assert!(error(BUNDLE.decode(&input(file))).contains("not a valid bundle"), "{at}");
        }
    }
    let both = error(BUNDLE.decode(&input(format!("{}\n\n> {}", *token, *other))));
    assert_eq!(both, "f: line 3, column 3: this is another bundle than on line 1: keep only one");
    assert!(BUNDLE.decode(&input(format!("{}\n\n> {}", &token[..80], *other))).is_err());
}

#[test]
fn a_share_is_found_by_its_checksum() {
    let share = |file: &str| input(file).share(&[12], &|digits| digits.ends_with(b"OK"));
    for file in mailed("Share  ab12-CD34-56OK\nNumber 1\n") {
        assert_eq!(*share(&file).unwrap(), b"AB12CD3456OK");
    }
    assert!(
        error(share("AB12-CD34-56OK\nAB12-CD34-57OK")).contains("another share than on line 1")
    );
    assert!(error(share("Hello\nAB12-CD34-56OX")).starts_with("f: line 2, column 1: no share"));
}

#[test]
fn base64_is_found_however_it_was_mailed() {
    for len in [32, 48, 100, 101, 102, 256] {
        let (value, digits) = (noise(len, len), STANDARD.encode(noise(len, len)));
        let mut files = mailed(&format!("{digits}\n"));
        for width in 1..=80 {
            let body = wrapped(&digits, width, "\n");
            files.extend([
                format!("Hi Bob,\n\n{body}\nBest regards,\nAlice\n"),
                format!("Hello\n\n{body}\nThanks\nAlice\n"),
                format!("Hi\nit is:\n```\n{body}```\n"),
                body,
            ]);
        }
        files.extend([
            format!("\"{digits}\"\n"),
            format!("{{\n \"Mac\": \"{digits}\",\n \"A\": 1\n}}"),
        ]);
        for file in files.into_iter().map(Vec::from).chain(saved(&wrapped(&digits, 76, "\n"))) {
            let read = input(&file).base64().map(|bytes| bytes.to_vec()).ok();
            assert_eq!(read.as_ref(), Some(&value), "{}", String::from_utf8_lossy(&file));
        }
    }
    let digits = STANDARD.encode(noise(0, 32));
    for (file, expected) in [
        (format!("\n{}*{}", &digits[..5], &digits[6..]), "line 2, column 6: this character"),
        (format!("{digits}\n{digits}\n"), "line 1, column 44: the base64 ends here"),
        (digits[..41].to_owned(), "line 1, column 41: this is not base64 as a whole"),
        ("\r\n".to_owned(), "it is empty"),
        (format!("Hi Bob,\n\n*{}", wrapped(&digits, 8, "\n")), "line 3, column 1: this character"),
        (format!("{0}\nor else\n\n{0}", wrapped(&digits, 20, "\n")), "the base64 ends here"),
    ] {
        assert!(error(input(&file).base64()).contains(expected), "{expected}");
    }
}

/// Returns DER that begins like a private key in PKCS #8.
fn key(seed: usize) -> Vec<u8> {
    [&[0x30, 0x81, 150, 2, 1, 0, 0x30][..], &noise(seed, 146)].concat()
}

#[test]
fn a_pem_block_is_found_however_it_was_mailed() {
    let (pem, public) = (encode_pem("PRIVATE KEY", &key(1)), encode_pem("PUBLIC KEY", &key(2)));
    let unused = encode_pem("PRIVATE KEY", &key(3)).lines().map(|l| format!("# {l}\n")).collect();
    let mut files = mailed(&pem);
    files.extend([pem.replace('\n', " "), pem.replace('\n', "\\n"), STANDARD.encode(key(1))]);
    files.push(format!("\n{}", *pem).replace("\n-", "\n- -"));
    for other in [public.to_string(), pem.to_string(), unused] {
        files.extend([format!("{}{other}", *pem), format!("{other}{}", *pem)]);
    }
    for file in files.into_iter().map(Vec::from).chain(saved(&pem)).chain([key(1)]) {
        assert_eq!(*input(file).pkcs8().unwrap(), key(1));
    }
}

#[test]
fn a_pem_file_that_is_wrong_or_ambiguous_is_rejected_with_the_position() {
    let pem = encode_pem("PRIVATE KEY", &key(1)).to_string();
    let lines: Vec<_> = pem.split_inclusive('\n').collect();
    let without = |at: usize| [&lines[..at], &lines[at + 1..]].concat().concat();
    for (file, expected) in [
        (without(0), "line 5, column 1: a PRIVATE KEY block ends here"),
        (without(2), "line 1, column 1: this PRIVATE KEY block is damaged"),
        (without(5) + &pem, "line 1, column 1: this PRIVATE KEY block is cut off"),
        (pem.replace(lines[2], &format!("*{}", lines[2])), "line 3, column 1: this character"),
        (pem.clone() + &encode_pem("PRIVATE KEY", &key(2)), "private keys, at lines 1 and 7"),
        (pem.replace("PRIVATE", "ENCRYPTED PRIVATE"), "decrypt it"),
        (pem.replace(lines[1], "Proc-Type: 4,ENCRYPTED\n"), "this key is encrypted"),
        (pem.replace("PRIVATE", "PUBLIC"), "but a block PUBLIC KEY"),
        ("hunter2".to_owned(), "no line is -----BEGIN PRIVATE KEY-----"),
    ] {
        let error = error(input(file).private_key());
        assert!(error.contains(expected) && !error.contains(&lines[3][..8]), "{error}");
    }
}

#[test]
fn earlier_readings_of_a_secret_are_known_with_and_without_the_file() {
    for (file, earlier) in [
        (&b"horse\r\n"[..], &b"horse\r"[..]),
        (b"\xef\xbb\xbfhorse\n", b"\xef\xbb\xbfhorse"),
        (b"\xef\xbb\xbfhorse\r\n", b"\xef\xbb\xbfhorse\r"),
        (b"\xff\xfeh\0o\0r\0s\0e\0\r\0\n\0", b"\xff\xfeh\0o\0r\0s\0e\0\r\0\n\0"),
    ] {
        assert_eq!(*input(file).secret(), b"horse");
        assert_eq!(*input(file).earlier_secret().unwrap(), earlier);
        assert!(earlier_readings(b"horse").iter().any(|reading| **reading == earlier));
    }
    for file in [&b" horse \n"[..], b"\x80\0\r\x01\n", b"two\nlines\n"] {
        assert_eq!(*input(file).secret(), file[..file.len() - 1]);
        assert!(
            input(file).earlier_secret().is_none() && input(file).doubt_about_secret().is_some()
        );
    }
    assert_eq!(*input("horse\n\n").earlier_secret().unwrap(), b"horse\n");
    assert!(input("correct horse\r\n").doubt_about_secret().is_none());
}

#[test]
fn a_secret_in_a_code_page_is_told_from_random_bytes() {
    for file in [
        &b"p\xe4ssword of mine\r\n"[..],
        b"ten \x80 a month",
        b"\xef\xe0\xf0\xee\xeb\xfc \xec\xee\xe9\n",
        b"\x83\x70\x83\x58\x83\x8f\x81\x5b\x83\x68\r\n",
        b"\xff\xfep\0a\0s\0s\0w\0o\0r\0d\0\n",
    ] {
        assert!(error(input(file).check_secret_encoding()).starts_with("f: line 1, column"));
    }
    for file in (0..2000).map(|seed| noise(seed, 32)).chain(saved("pässword of mine\n")) {
        input(file).check_secret_encoding().unwrap();
    }
    for earlier in [&b"p\xe4ss"[..], b"p\xe4ss\r"] {
        assert!(earlier_readings("päss".as_bytes()).iter().any(|reading| **reading == earlier));
    }
}

#[test]
fn advice_fits_the_format_of_the_file() {
    let mut archive = key(1);
    archive[5] = 3;
    let indefinite = [&[0x30, 0x80][..], &archive[3..], &[0, 0]].concat();
    for file in [STANDARD.encode(&archive).into(), archive, indefinite] {
        assert!(error(input(&file).chain()).contains("openssl pkcs12"));
        assert!(error(input(&file).private_key()).contains("openssl pkcs12"));
    }
    for file in [key(1), encode_pem("EC PRIVATE KEY", &key(1)).as_bytes().to_vec()] {
        assert!(error(input(file).chain()).ends_with("is this the right file?"));
    }
}

#[test]
fn the_number_of_blocks_is_limited() {
    let block = |n: u8, m: u8| encode_pem("CERTIFICATE", &[0x30, 2, n, m]).to_string();
    let file: String = (0..17).flat_map(|n| (0..=255).map(move |m| block(n, m))).collect();
    assert_eq!(error(input(file).authorities()), "f: it holds more than 4096 certificates");
}

#[test]
fn key_material_is_never_guessed() {
    let material = |file: &[u8], encoding| input(file).material(encoding).map(|m| m.bytes.to_vec());
    let key = noise(0, 32);
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    for (text, encoding, meant, cause) in [
        (STANDARD.encode(&key), MaterialEncoding::Base64, &key[..], "holds base64"),
        (hex, MaterialEncoding::Hex, &key, "holds hex digits"),
        (
            "a long secret, in plain words!".to_owned(),
            MaterialEncoding::Text,
            b"a long secret, in plain words!",
            "holds text",
        ),
    ] {
        for file in saved(&format!("{text}\n")).into_iter().chain([text.into()]) {
            if file.len() != 32 || file.ends_with(b"\n") {
                assert!(error(material(&file, None)).contains(cause), "{file:?}");
            }
            assert_eq!(material(&file, Some(encoding)).unwrap(), meant);
            assert_eq!(material(&file, Some(MaterialEncoding::Raw)).unwrap(), file);
        }
    }
    for end in [&b"\n"[..], b"\r\n"] {
        assert!(error(material(&[&key, end].concat(), None)).contains("head -c 32"));
    }
    assert!(material(b"00: 12 34", Some(MaterialEncoding::Hex)).is_err());
    // Random bytes stay as they are, even if they begin like a mark or end like a line.
    for seed in 0..2000 {
        let (start, end): (&[u8], &[u8]) =
            [(&b""[..], &b"\n"[..]), (b"\xff\xfe", b"\r\n"), (b"", b"")][seed % 3];
        let file = [start, &noise(seed, 32 - start.len() - end.len()), end].concat();
        assert_eq!(material(&file, None).unwrap(), file);
    }
}

#[test]
fn no_change_of_a_file_causes_a_panic() {
    let pem = encode_pem("PRIVATE KEY", &key(1));
    let sample =
        format!("é: \"{}\"\n> {}=\n{}", STANDARD.encode(key(2)), *BUNDLE.encode(b"abc"), *pem);
    for seed in 0..1000 {
        let (mut file, random) = (sample.clone().into_bytes(), noise(seed, 12));
        for change in random.chunks(4) {
            let at = usize::from(change[0]) * file.len() / 256;
            let end = file.len().min(at + usize::from(change[1]) * (seed % 2));
            file.splice(at..end, [b"-\n=\"\\:>\xc3"[usize::from(change[2] % 8)]]);
        }
        let file = input(file);
        let results = [file.base64(), file.hex(), file.pkcs8(), BUNDLE.decode(&file)];
        assert!(
            results.into_iter().filter_map(Result::err).all(|e| e.to_string().starts_with("f: "))
        );
    }
}

/// The files of the programs that read something else than a person's text, and what they read.
const OTHER_READERS: &[(&str, &str)] = &[
    ("server/host/src/break_glass.rs", "its own pending file"),
    ("tools/commands/src/audit/verify_export.rs", "compressed exports"),
    ("server/host/src/backup/", "snapshots"),
    ("server/host/src/setup/install.rs", "a node's readiness"),
    ("tools/commands/src/bench/render.rs", "/proc"),
    ("tools/commands/src/diagnose/archive.rs", "a node's metrics"),
    ("tools/commands/src/file.rs", "files of any size, exactly"),
    ("tools/commands/src/pending.rs", "its own pending file"),
    ("tools/commands/src/secrets.rs", "an answer at a terminal"),
    ("tools/commands/src/snapshot_save.rs", "snapshots"),
    ("tools/commands/src/upgrade.rs", "an answer at a terminal"),
    ("lab/drill/src/app/stage.rs", "the calls that its nodes describe"),
    ("lab/drill/src/runner.rs", "files to compare"),
    ("lab/drill/src/upgrade/", "binaries and logs"),
    ("server/hsm/src/root/file.rs", "a binary key"),
    ("server/node/src/credentials.rs", "its own files in the data directory"),
    ("server/node/src/observe.rs", "/proc"),
    ("server/node/src/setup/record.rs", "its own file in the data directory"),
    ("server/node/src/splits_file.rs", "its own file in the data directory"),
    ("server/node/src/unlock/lending.rs", "a socket"),
    ("server/host/src/snapshot/content.rs", "snapshots"),
    ("server/host/src/snapshot/inspect.rs", "snapshots"),
    ("tools/backup/src/snapshots.rs", "snapshots"),
    ("tools/backup/src/store/directory.rs", "the objects of a store"),
    ("tools/s3/src/store/", "objects and their index"),
];

#[test]
fn the_programs_read_files_only_through_this_crate() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let programs = [
        "client",
        "keyward",
        "lab/drill",
        "server/host",
        "server/hsm",
        "server/node",
        "server/roots",
        "tools/backup",
        "tools/terminal",
        "tools/commands",
        "tools/s3",
    ];
    let mut paths = programs.map(|name| crates.join(name).join("src")).to_vec();
    let reads = [
        "fs::read(",
        "read_to_string(",
        "read_to_end(",
        " File::open(",
        ":File::open(",
        "(File::open(",
        "_pem_file(",
        "pem_file_iter(",
        "read_line(",
    ];
    let mut checked = 0;
    while let Some(path) = paths.pop() {
        let name = path.strip_prefix(crates).unwrap().to_str().unwrap();
        if OTHER_READERS.iter().any(|(other, _)| name.starts_with(other)) || name.contains("tests")
        {
            continue;
        }
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
            // A directory is opened to sync it.
            let mut statements = code.split(';').filter(|code| !code.contains("sync_all"));
            let read = statements.find_map(|code| reads.iter().find(|read| code.contains(**read)));
            assert_eq!(
                read, None,
                "{name}: use `keyward_input::Input`, or add it to OTHER_READERS"
            );
            checked += 1;
        }
    }
    assert!(checked > 100, "the sources were not found");
}

#[test]
fn fuzz_texts_and_secrets() {
    let mut samples = saved("pässword 🔑\n second\n");
    samples.push(b"p\xe4ssword\r\n\x1a".into());
    fuzz_with(Replay::edits(2000), &samples, |bytes| {
        let file = input(bytes);
        drop((file.earlier_secret(), file.doubt_about_secret(), earlier_readings(bytes)));
        let Ok(text) = file.text() else { return false };
        assert!(!text.contains(['\r', '\0']) && text.as_bytes().starts_with(&file.secret()));
        let position = text.toml_error(Some(bytes.len() / 2..bytes.len()), "why");
        assert!(position.to_string().starts_with("f: line "));
        true
    });
}

#[test]
fn fuzz_digits_and_key_material() {
    let mut samples = mailed(&format!("{}\n", STANDARD.encode(noise(1, 70))));
    samples.push(format!("Ciphertext: \"{}\",\n", STANDARD.encode(noise(2, 32))));
    samples.push("00:1a:2B:\n  ff".to_owned());
    fuzz_with(Replay::SHORT, &samples, |bytes| {
        let file = input(bytes);
        for encoding in MaterialEncoding::ALL.map(|(encoding, _)| Some(encoding)) {
            assert!(!file.material(encoding).is_ok_and(|material| material.bytes.is_empty()));
        }
        drop(file.material(None));
        // The encoding of any bytes is read back.
        if !bytes.is_empty() {
            let encoded = wrapped(&STANDARD.encode(bytes), 64, "\n");
            assert_eq!(*input(encoded).base64().unwrap(), bytes);
        }
        file.base64().is_ok()
    });
}

#[test]
fn fuzz_pem_files() {
    // Signatures of Ed25519 need no randomness, so the samples are the same in each run.
    let private =
        |seed| [&b"0.\x02\x01\x000\x05\x06\x03+ep\x04\"\x04 "[..], &noise(seed, 32)].concat();
    let pair = |seed| rcgen::KeyPair::try_from(private(seed)).unwrap();
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = parameters.self_signed(&pair(1)).unwrap();
    let issuer = rcgen::Issuer::new(parameters, pair(1));
    let leaf = rcgen::CertificateParams::default().signed_by(&pair(2), &issuer).unwrap();
    let key_file = encode_pem("PRIVATE KEY", &private(2)).to_string();
    let mut samples = vec![private(2), leaf.der().to_vec(), STANDARD.encode(private(2)).into()];
    samples.push([authority.pem(), key_file.clone(), leaf.pem()].concat().into());
    samples.extend(mailed(&key_file).into_iter().take(5).map(Vec::from));
    fuzz_with(Replay::SHORT, &samples, |bytes| {
        let file = input(bytes);
        drop((file.public_key(), file.signing_request(), file.has_more_than_certificates()));
        let chain = file.chain().map(|mut chain| {
            let mut all = file.authorities().unwrap();
            all.sort();
            chain.sort();
            assert_eq!(chain, all);
        });
        let key = file.private_key().map(|key| {
            assert_eq!(input(key.to_pem()).private_key().unwrap().der, key.der);
        });
        chain.is_ok() || key.is_ok()
    });
}

#[test]
fn fuzz_mailed_tokens_and_shares() {
    let message = noise(1, 40);
    let token = BUNDLE.encode(&message).to_string();
    let mut samples = mailed(&format!("{token}\n"));
    samples.extend([wrapped(&token, 30, "=\n"), "Share 1:\n> abcd-1234-\n> EFGH\n".to_owned()]);
    fuzz_with(Replay::edits(1000), &samples, |bytes| {
        let file = input(bytes);
        if let Ok(share) = file.share(&[12], &|digits| digits.starts_with(b"ABCD")) {
            assert!(share.len() == 12 && share.iter().all(u8::is_ascii_alphanumeric));
        }
        let Ok(found) = BUNDLE.decode(&file) else { return false };
        assert_eq!(BUNDLE.decode(&input(&*BUNDLE.encode(&found))).unwrap(), found);
        true
    });
}
