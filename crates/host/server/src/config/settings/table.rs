//! Declares a table of settings, so that each setting's key and flag follow from its field.

/// Defines a struct with one setting per field. With the prefix `"sync."`, the field
/// `peers_per_space` has the key `sync.peers-per-space` and the flag `--sync-peers-per-space`. Doc
/// comments are the help texts. `derived` lists fields that are no settings, each with its value
/// until the host derives one. `tables` lists nested tables.
macro_rules! table {
    (
        $(#[$($attribute:tt)*])*
        $name:ident in $prefix:literal {
            $($(#[$($field_attribute:tt)*])* $visibility:vis $field:ident: $type:ty,)*
        }
        $(derived { $($(#[$($derived_attribute:tt)*])* $derived:ident: $derived_type:ty = $default:expr,)* })?
        $(tables { $($table:ident: $table_type:ty,)* })?
    ) => {
        $(#[$($attribute)*])*
        #[derive(Clone, Debug, PartialEq, clap::Args, serde::Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub struct $name {
            $(
                #[arg(id = name!($prefix, $field, b'.'), long = name!($prefix, $field, b'-'))]
                $(#[$($field_attribute)*])*
                $visibility $field: $type,
            )*
            $($(
                $(#[$($derived_attribute)*])*
                #[arg(skip = $default)]
                #[serde(skip)]
                pub $derived: $derived_type,
            )*)?
            $($(
                #[command(flatten)]
                pub $table: $table_type,
            )*)?
        }
    };
}

/// A setting's name in kebab case, with `$separator` after its table.
macro_rules! name {
    ($prefix:literal, $field:ident, $separator:literal) => {
        const {
            const NAME: &str = concat!($prefix, stringify!($field));
            const BYTES: [u8; NAME.len()] =
                $crate::config::settings::table::kebab(NAME, $separator);
            match str::from_utf8(&BYTES) {
                Ok(name) => name,
                Err(_) => panic!("only ASCII characters were replaced"),
            }
        }
    };
}

pub(super) const fn kebab<const LENGTH: usize>(name: &str, separator: u8) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    let mut index = 0;
    while index < LENGTH {
        bytes[index] = match name.as_bytes()[index] {
            b'_' => b'-',
            b'.' => separator,
            other => other,
        };
        index += 1;
    }
    bytes
}
