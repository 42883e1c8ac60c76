//! Finds the settings that were edited after a process started.
//!
//! The process publishes a digest of each setting that it was given. The metrics port has no
//! authentication, so the digests are keyed with the host key.

use std::collections::{BTreeMap, BTreeSet};

use admin::SettingDigest;
use minca_record::hash::sha256;

use crate::config::{Config, GivenSettings, LoadedConfig, Source};

/// Digests by a setting's name, or by the path of a file with a secret.
type Digests = BTreeMap<String, SettingDigest>;

/// Only commands read this setting.
const COMMAND_SETTING: &str = "admin-url";

/// The digests of `given`, and of the secrets that are read at the start. `None` if the host key
/// cannot be read.
pub(crate) fn digests(given: &GivenSettings, config: &Config) -> Option<Digests> {
    let key = sha256(&std::fs::read(config.host_key_file()).ok()?);
    let digest = |name: &str, source: &str, value: &[u8; 32]| {
        let hash = sha256(&[&key, value, name.as_bytes()].concat());
        let digest = SettingDigest {
            source: source.to_owned(),
            digest: hash.iter().map(|byte| format!("{byte:02x}")).collect(),
        };
        (name.to_owned(), digest)
    };

    let settings = given.iter();
    let settings = settings.map(|(name, (source, value))| digest(name, label(*source), value));
    let secrets = config.start_up_secrets().filter_map(|file| {
        let value = sha256(&std::fs::read(file).ok()?);
        Some(digest(file.to_str()?, "secret", &value))
    });
    Some(settings.chain(secrets).collect())
}

fn label(source: Source) -> &'static str {
    match source {
        Source::Default => "default",
        Source::File => "file",
        Source::Environment => "environment",
        Source::Flag => "flag",
    }
}

/// The names of the settings, and the paths of the secrets, that a restart of the process with the
/// digests `running` would change.
///
/// A command need not have the process's flags, variables or file, so their absence is no edit.
pub fn edited(loaded: &LoadedConfig, running: &Digests) -> Vec<String> {
    let Some(current) = digests(loaded.given(), &loaded.config) else {
        return Vec::new();
    };
    let is_edited = |name: &str| {
        let before = running.get(name);
        let now = current.get(name);
        let sources = [before, now].map(|setting| setting.map(|setting| setting.source.as_str()));
        match sources {
            [Some("flag"), _] | [_, Some("flag")] => false,
            [Some("environment"), None | Some("file")] => false,
            [Some("secret"), None] | [None, Some("secret")] => false,
            [Some("file"), None] => loaded.file.is_some(),
            _ => before.map(|setting| &setting.digest) != now.map(|setting| &setting.digest),
        }
    };
    let names: BTreeSet<&String> = running.keys().chain(current.keys()).collect();
    let names = names.into_iter().filter(|name| *name != COMMAND_SETTING);
    names.filter(|name| is_edited(name)).cloned().collect()
}
