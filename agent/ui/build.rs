//! Lists the page's files for `include_str!`.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=assets");
    let mut entries = Vec::new();
    for file in fs::read_dir(fs::canonicalize("assets")?)? {
        let (name, path) = file.map(|file| (file.file_name(), file.path()))?;
        let kind = match path.extension().and_then(|ending| ending.to_str()) {
            Some("html") => "text/html",
            Some("css") => "text/css",
            Some("js") => "text/javascript",
            Some("svg") => "image/svg+xml",
            _ => continue,
        };
        entries.push(format!(
            "({name:?}, \"{kind}; charset=utf-8\", include_str!({path:?})),"
        ));
    }
    // The order of a directory would make builds differ.
    entries.sort();
    Ok(fs::write(
        Path::new(&env::var("OUT_DIR")?).join("assets.rs"),
        format!("&[{}]", entries.concat()),
    )?)
}
