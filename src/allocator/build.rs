//! Compiles the function that sets mimalloc's option. It is in C because its name in C's header stays right when
//! mimalloc renumbers its options.

fn main() {
    println!("cargo::rerun-if-changed=reserve.c");
    let headers = std::env::var_os("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys tells where its headers are");
    // Nothing calls the function by its name, so the linker would leave it out.
    cc::Build::new().include(headers).file("reserve.c").link_lib_modifier("+whole-archive").compile("rqlite_reserve");
}
