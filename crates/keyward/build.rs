//! Links the builds for tests and demos at a fixed address. Otherwise each command would first
//! relocate the 400,000 pointers of unoptimised code. A release keeps its random addresses.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
