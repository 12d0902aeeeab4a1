//! Compiles the protobuf files without `protoc`.

fn main() {
    let files = ["command/command.proto", "files/state.proto", "changes/changes.proto"];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."]).expect("the protobuf files are valid");
    prost_build::Config::new()
        // Fields of type `bytes` become `Bytes`, which share the buffer that they were read into instead of copying it.
        .bytes(["."])
        // This type is written by hand: its statements stay encoded until they are used.
        .extern_path(".rqlite.command.Execute", "crate::command::Execute")
        .compile_fds(descriptors)
        .expect("the protobuf files compile");
}
