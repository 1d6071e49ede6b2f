//! Sets options of the linker for the builds that are not shipped.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let variable = |name| std::env::var(name).unwrap_or_default();
    // Tests and demos get a fixed address. Otherwise each command would first relocate the 400,000
    // pointers of unoptimised code. A release keeps its random addresses.
    if variable("PROFILE") == "debug" && variable("CARGO_CFG_TARGET_ENV") == "gnu" {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    // In a build that records a profile, rustc keeps unused code. Some of it calls the parts of
    // RocksDB that `deploy/rocksdb.sh` leaves out.
    if variable("CARGO_ENCODED_RUSTFLAGS").contains("profile-generate") {
        println!("cargo::rustc-link-arg-bins=-Wl,--gc-sections");
    }
}
