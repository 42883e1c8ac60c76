//! `holdfast config check`: prints the settings, and refuses those that `serve` would refuse.

use anyhow::Result;
use clap::ArgMatches;
use server::config::{Environment, LoadedConfig, Resources};
use server::roles::{HostError, check_settings};
use server::storage::{data_folder, host_key};

use super::output::print;

/// Prints the effective settings before checking them, because they help to explain an error. Opens
/// no connection and changes no file, so `doctor` checks the database and the bucket themselves.
///
/// # Errors
/// The host could not start with these settings, its data folder or its host key file.
pub fn check(matches: &ArgMatches) -> Result<()> {
    let mut loaded = LoadedConfig::load(matches, &Environment::from_process())?;
    let limits = loaded.fit(Resources::detect());
    print(&loaded.to_toml())?;
    for (_, report) in limits {
        report?;
    }
    let config = &loaded.config;
    check_settings(config)?;
    config.postgres()?;
    match config.remote_bucket()? {
        Some(bucket) => drop(bucket.open()?),
        None => data_folder::check_writable(&config.bucket_folder())?,
    }
    if config.role.has_front() && !config.listen.ip().is_unspecified() {
        // A running host holds the port itself.
        let address = config.listen;
        std::net::TcpListener::bind((address.ip(), 0))
            .map_err(|source| HostError::Listen { address, source })?;
    }
    data_folder::check(config)?;
    let key_file = config.host_key_file();
    if config.is_stateless() || key_file.exists() {
        host_key::read_did(&key_file)?;
    }
    Ok(())
}
