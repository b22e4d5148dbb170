//! Sets the linker's options.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    // The JVM unloads a library together with the class loader that loaded it. The library's
    // threads would then run in code that no longer exists.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete");
    }
}
