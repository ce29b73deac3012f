//! Generates the Rust code of the wire from the `.proto` files, without needing `protoc` on the machine.

use std::path::PathBuf;

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["job", "admin", "control", "coordinators", "events", "exchange", "results"]
        .map(|name| format!("weir/v1/{name}.proto"));
    for file in &files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let configured = tonic_prost_build::configure().bytes(".weir.v1.Frame").bytes(".weir.v1.PeerMessage");
    configured.compile_fds(descriptors)?;
    Ok(())
}
