//! Has the linker put the code of calls side by side (`docs/decisions/0033-hot-code.md`).

fn main() {
    let variable = |name| std::env::var(name).unwrap_or_default();
    println!("cargo::rerun-if-changed=build.rs");
    // mold and gold cannot read the script.
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let has_other_linker = !variable("RUSTC_LINKER").is_empty()
        || ["linker", "fuse-ld", "ld-path"].iter().any(|flag| flags.contains(flag));
    if variable("PROFILE") == "release"
        && variable("TARGET") == "x86_64-unknown-linux-gnu"
        && !has_other_linker
    {
        println!("cargo::rerun-if-changed=hot-code.ld");
        println!("cargo::rustc-link-arg=-T{}/hot-code.ld", variable("CARGO_MANIFEST_DIR"));
    }
}
