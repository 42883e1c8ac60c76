//! Tests of the bucket settings and of `holdfast bucket check`.

mod check;
mod settings;

use std::ffi::OsString;

use clap::Args;
use server::config::{ConfigArgs, ConfigError, Environment, LoadedConfig};

fn load(flags: &[&str], variables: &[(&str, &str)]) -> Result<LoadedConfig, ConfigError> {
    let command = ConfigArgs::augment_args(clap::Command::new("holdfast").no_binary_name(true));
    let matches = command.try_get_matches_from(flags)?;
    let variables = variables
        .iter()
        .map(|(name, value)| (OsString::from(name), OsString::from(value)));
    LoadedConfig::load(&matches, &variables.collect::<Environment>())
}
