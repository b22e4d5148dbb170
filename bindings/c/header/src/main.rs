//! Generates `include/fencelock.h` from the sources of the C binding. The test here fails if the
//! committed header is out of date.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cbindgen::{Builder, Config, FunctionConfig, Language, Style};

/// The modules of the public interface, in the order of the header.
const SOURCES: &[&str] = &[
    "version",
    "errors",
    "options",
    "client",
    "lock",
    "operation",
    "lease",
    "info",
    "json",
    "log",
];

fn main() -> Result<()> {
    let header = header()?;
    fs::write(path(), header).with_context(|| format!("cannot write {}", path().display()))
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../include/fencelock.h")
}

fn header() -> Result<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let preamble = fs::read_to_string(folder.join("preamble.h"))?;
    let config = Config {
        language: Language::C,
        cpp_compat: true,
        style: Style::Type,
        header: Some(preamble.trim_end().to_owned()),
        include_guard: Some("FENCELOCK_H".to_owned()),
        no_includes: true,
        // Debian's MinGW knows C23's attributes, but `bool` isn't a keyword there yet.
        sys_includes: ["stdbool.h", "stddef.h", "stdint.h"].map(str::to_owned).to_vec(),
        after_includes: Some(version()),
        usize_is_size_t: true,
        function: FunctionConfig {
            must_use: Some("[[nodiscard]]".to_owned()),
            ..FunctionConfig::default()
        },
        ..Config::default()
    };
    let sources = SOURCES.iter().map(|source| folder.join(format!("../src/{source}.rs")));
    let builder = Builder::new().with_config(config);
    let mut header = Vec::new();
    sources.fold(builder, Builder::with_src).generate()?.write(&mut header);
    Ok(String::from_utf8(header)?)
}

/// Returns the version macros, which a program can compare at compile time.
fn version() -> String {
    let part = |name: &str, value: &str| format!("#define FENCELOCK_VERSION{name} {value}\n");
    let whole = env!("CARGO_PKG_VERSION");
    let mut lines = String::from("\n/**\n * The version of this header.\n */\n");
    lines += &part("", &format!("\"{whole}\""));
    lines += &part("_MAJOR", env!("CARGO_PKG_VERSION_MAJOR"));
    lines += &part("_MINOR", env!("CARGO_PKG_VERSION_MINOR"));
    lines += &part("_PATCH", env!("CARGO_PKG_VERSION_PATCH"));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_header_is_up_to_date() {
        let committed = fs::read_to_string(path()).unwrap();
        let differs = header().unwrap() != committed;
        assert!(!differs, "include/fencelock.h is out of date: run `make c-header`");
    }
}
