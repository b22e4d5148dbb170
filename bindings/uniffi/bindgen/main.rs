//! Generates the Kotlin code for the library. It uses the version of uniffi from the lock file.
//!
//! usage: fencelock-uniffi-bindgen LIBRARY SETTINGS FOLDER

use std::error::Error;

use uniffi::{GenerateOptions, TargetLanguage, generate};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [library, settings, folder] = arguments.as_slice() else {
        return Err("usage: fencelock-uniffi-bindgen LIBRARY SETTINGS FOLDER".into());
    };
    generate(GenerateOptions {
        languages: vec![TargetLanguage::Kotlin],
        source: library.into(),
        out_dir: folder.into(),
        config_override: Some(settings.into()),
        ..GenerateOptions::default()
    })?;
    Ok(())
}
