//! Compiles `proto/` with protox, which needs no system `protoc`, and saves the descriptor set for
//! reflection.

use std::path::PathBuf;

use prost::Message as _;

const KEY_SERVICE: &str = "keyward/v1/kms.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let files = [
        KEY_SERVICE,
        "keyward/v1/access.proto",
        "keyward/v1/audit.proto",
        "keyward/v1/hsm.proto",
        "keyward/v1/operator.proto",
        "keyward/v1/peer.proto",
        "keyward/v1/join.proto",
        "keyward/v1/quota.proto",
        "keyward/v1/region.proto",
        "keyward/v1/data_plane.proto",
        "keyward/v1/secrets.proto",
        "keyward/v1/snapshot.proto",
        "google/rpc/status.proto",
    ];
    let descriptors = protox::compile(files, [root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("keyward.bin"), descriptors.encode_to_vec())?;
    std::fs::write(out.join("unary.rs"), unary_calls(&descriptors))?;
    let mut code = tonic_prost_build::configure();
    // The messages of the key service have more than a wire format: `keyward-api` defines them.
    for message in descriptors
        .file
        .iter()
        .filter(|file| file.name() == KEY_SERVICE)
        .flat_map(|file| &file.message_type)
    {
        let name = message.name();
        code = code.extern_path(format!(".keyward.v1.{name}"), format!("::keyward_api::{name}"));
    }
    // With `Bytes`, the sender of a frame can have its buffer wiped.
    code = code.bytes(".keyward.v1.LinkFrame");
    // Maps become BTreeMaps: a simulation must iterate in the same order in each run.
    code.btree_map(".").compile_fds(descriptors)?;
    Ok(())
}

/// Returns an `impl Unary` for the request of each RPC without streams.
fn unary_calls(descriptors: &protox::prost_reflect::prost_types::FileDescriptorSet) -> String {
    let mut code = String::new();
    for service in descriptors.file.iter().flat_map(|file| &file.service) {
        for rpc in
            service.method.iter().filter(|it| !it.client_streaming() && !it.server_streaming())
        {
            let [request, response] = [rpc.input_type(), rpc.output_type()]
                .map(|name| name.replace(".keyward.v1.", "v1::"));
            let path = format!("/keyward.v1.{}/{}", service.name(), rpc.name());
            code += &format!(
                "impl Unary for {request} {{ const PATH: &str = {path:?}; type Response = {response}; }}\n"
            );
        }
    }
    code
}
