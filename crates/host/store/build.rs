//! Embeds the files in `migrations/`.
//!
//! sqlx's `migrate!` does the same, but its `macros` feature compiles SQLite, sqlx and tokio a
//! second time.
#![allow(
    clippy::print_stdout,
    reason = "build scripts instruct Cargo on stdout"
)]

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

const MIGRATIONS: &str = "../../../migrations";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={MIGRATIONS}");
    let mut code = String::new();
    for database in ["postgres", "sqlite"] {
        let mut files = Vec::new();
        for entry in fs::read_dir(Path::new(MIGRATIONS).join(database))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(stem) = name.strip_suffix(".sql") else {
                continue;
            };
            let misnamed = || format!("migration {name} must be named VERSION_DESCRIPTION.sql");
            let (version, description) = stem.split_once('_').ok_or_else(misnamed)?;
            let version: i64 = version.parse().map_err(|_| misnamed())?;
            let sql = fs::read_to_string(entry.path())?;
            files.push((version, description.replace('_', " "), sql));
        }
        files.sort();
        let name = database.to_uppercase();
        writeln!(
            code,
            "pub(crate) const {name}: MigrationFiles = &{files:?};"
        )?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("migrations.rs"), code)?;
    Ok(())
}
