//! Creates `.hub`, and rebuilds a damaged index.

use anyhow::{Context, Result};
use minca_client::Client;
use minca_record::content_id::ContentId;

use super::adoption::Adoption;
use super::location::{Location, Login};
use super::lock::Lock;
use super::open::Repository;
use crate::worktree::{self, Index};

impl Repository {
    /// Creates `.hub` for the space that `add_space` adds to the account, or completes an
    /// interrupted attempt. The configuration is written last, so its presence marks a usable
    /// working directory.
    pub(crate) async fn create(
        login: &mut Login,
        add_space: impl FnOnce(&Client) -> Result<ContentId>,
    ) -> Result<()> {
        create_state_directory(&login.location)?;
        let _lock = Lock::acquire(login).await?;
        if login.location.known_space().is_none() {
            // An interrupted clone of another folder may have left its journal.
            Adoption::remove(&login.location)?;
        }
        login.set_space(add_space(&login.client()?)?);
        if login.location.known_space().is_none() {
            login.location.worktree().save_index(&Index::default())?;
        }
        login.save_config()
    }

    /// Runs `check` with a login for `space`, before [`create`](Self::create). A failure leaves no
    /// new `.hub` behind.
    pub(crate) async fn check_before_creation(
        login: &Login,
        space: ContentId,
        check: impl AsyncFnOnce(&Login) -> Result<()>,
    ) -> Result<()> {
        let directory = login.location.state_directory();
        let is_new = !directory.exists();
        create_state_directory(&login.location)?;
        let mut login = login.clone();
        login.set_space(space);
        let checked = check(&login).await;
        if checked.is_err() && is_new {
            std::fs::remove_dir_all(directory).ok();
        }
        checked
    }

    /// Like [`open`](Repository::open), but rebuilds the index if it is damaged. If the version
    /// that the files show is unknown too, [adopts](Repository::adopt_files) them, and fails with
    /// the advice to sync.
    pub(crate) async fn open_and_repair(login: &Login) -> Result<Repository> {
        let mut repository = Repository::open_without_index(login).await?;
        match repository.load_index() {
            Err(worktree::Error::DamagedIndex) => {}
            loaded => return Ok(loaded.map(|()| repository)?),
        }
        let last = repository.worktree().last_target();
        let last = last.filter(|last| repository.store.history().has_version(&last.version));
        // An adoption saves its version before the files show it.
        let last = last.filter(|_| !Adoption::is_pending(&login.location));
        let is_known = last.is_some();
        if !is_known {
            Adoption::schedule(&login.location)?;
        }
        let target = last.unwrap_or_default();
        let tree = repository.tree(&target.version)?;
        let omissions = repository.omissions(&tree)?;
        repository.index =
            repository
                .worktree()
                .rebuild_index(&target, &tree.projection(), &omissions)?;
        if !is_known {
            repository.adopt_files()?;
            anyhow::bail!(
                "the version that the files show is unknown, so hub has matched them with the folder as \
                 `hub clone` does: run `hub sync` to finish"
            );
        }
        login.notices.notify("Rebuilt the index.");
        Ok(repository)
    }
}

fn create_state_directory(location: &Location) -> Result<()> {
    let directory = location.state_directory();
    let created = durable_fs::create_folder_if_missing(&directory);
    created.with_context(|| format!("cannot create {directory:?}"))?;
    location.check_owner()?;
    location.hide_from_git();
    Ok(())
}
