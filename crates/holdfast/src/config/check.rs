//! What `holdfast config check` prints.

use std::fmt::Write;

use super::load::{Loaded, is_blank, to_table};
use super::{Source, keys};

impl Loaded {
    /// The settings in force as a TOML file that would set them, and behind each
    /// where it comes from. The address of a database, which may hold a password, and the
    /// bucket's secret are not shown; no other setting is one: the host key is a file.
    pub fn describe(&self) -> String {
        let table = to_table(&self.config.spelled_out());
        let mut text = String::new();
        if let Some(path) = &self.file {
            let _ = writeln!(text, "# file: {}", path.display());
        }
        let known = keys::all();
        let mut section = "";
        for key in &known {
            let (table_name, name) = key.split_once('.').unwrap_or(("", key));
            if table_name != section {
                section = table_name;
                let _ = writeln!(text, "\n[{section}]");
            }
            let Some(value) = keys::get(&table, key) else {
                continue;
            };
            let is_hidden = match key.as_str() {
                "store.url" => !self.config.store.url.is_empty(),
                "bucket.secret" => !self.config.bucket.secret.is_empty(),
                _ => false,
            };
            let (shown, remark) = match is_hidden {
                true => (r#""""#.to_owned(), ", not shown"),
                false => (value.to_string(), ""),
            };
            // An empty value would be refused when this output is loaded.
            let comment = if is_blank(value) { "# " } else { "" };
            let _ = writeln!(
                text,
                "{:<48} # {}{remark}",
                format!("{comment}{name} = {shown}"),
                self.source(key).unwrap_or(Source::Default).describe(key)
            );
        }
        for name in &self.unknown_variables {
            let _ = writeln!(text, "\n# {name} is set, and is no setting");
        }
        text
    }
}
