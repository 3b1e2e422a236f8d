//! Compiles the .proto files with protox, so no protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "types",
        "control",
        "local",
        "doctor",
        "dispatcher",
        "membership",
        "raft",
        "whereabouts",
        "containers",
        "events",
        "images",
        "host_engine",
        "volumes",
        "volume_jobs",
        "volume_operations",
        "stacks",
        "problems",
        "routes",
        "access",
        "keys",
        "overview",
        "jobs",
        "cluster_images",
    ]
    .map(|name| format!("muster/v1/{name}.proto"));
    let descriptors = protox::compile(&files, ["proto"])?;
    println!("cargo::rerun-if-changed=proto");
    // Ordered maps: equal messages have equal bytes, and tables come out the same every time.
    tonic_prost_build::configure()
        .btree_map(".")
        .boxed(".muster.v1.VolumeRequest.request.inspect_image")
        // Secrets must not get into logs.
        .skip_debug([
            "muster.v1.FileContent",
            "muster.v1.GetUnlockKeyResponse",
            "muster.v1.LoginSecret",
            "muster.v1.StoreSecrets",
            "muster.v1.UnlockRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}
