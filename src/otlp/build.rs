//! Compiles the protobuf files without `protoc`.

fn main() {
    let files = ["otlp.proto"];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."]).expect("the protobuf files are valid");
    prost_build::Config::new()
        // Fields of type `bytes` become `Bytes`, which share the buffer that they were read into instead of copying it.
        .bytes(["."])
        .compile_fds(descriptors)
        .expect("the protobuf files compile");
}
