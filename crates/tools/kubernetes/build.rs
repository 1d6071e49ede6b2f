//! Compiles the contract of Kubernetes with protox, which needs no system `protoc`.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root =
        PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../../proto/kubernetes");
    println!("cargo:rerun-if-changed={}", root.display());
    // With `Bytes`, the sender of a seed can have its buffer wiped.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .skip_debug([".v2.EncryptRequest", ".v2.DecryptResponse"])
        .compile_fds(protox::compile(["kms_v2.proto"], [root])?)?;
    Ok(())
}
