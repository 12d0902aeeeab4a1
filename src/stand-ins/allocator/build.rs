//! Compiles the code that sets mimalloc's options. It is written in C so that it can use the option names of mimalloc's
//! header, which stay right when mimalloc renumbers its options.

fn main() {
    println!("cargo::rerun-if-changed=reserve.c");
    let headers = std::env::var_os("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys tells where its headers are");
    // Link the whole archive. Nothing calls the constructor function by its name, so the linker would otherwise leave
    // it out.
    cc::Build::new().include(headers).file("reserve.c").link_lib_modifier("+whole-archive").compile("rqlite_reserve");
}
