//! The `hub` commands. Each command returns a report, which is printed as text or JSON. Printing
//! happens after the working directory's lock is released, so that a slow reader of the output does
//! not block other commands.

mod args;
mod changes;
mod diff;
mod exclusions;
mod folders;
mod history;
mod hosts;
mod labels;
mod listing;
mod member;
mod merge_guard;
mod mirrors;
mod prune;
mod setup;
mod status;
mod sync;
mod unignore;

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::CommandFactory;
use client_cli::member::FolderArgs;

pub use args::Cli;

use crate::console::Console;
use crate::repository::{AccountArgs, Edit, Location, Login, RecordOptions, Repository};
use crate::watch::watch;
use args::Command;
use listing::Detail;
use prune::Consent;

/// Runs a command and prints its result or its error. `-C` changes the process's directory.
pub fn run(cli: &Cli) -> ExitCode {
    client_cli::member::set_program("hub");
    let session = Session {
        console: Console::new(cli.json),
        account: &cli.account,
    };

    let result = (|| {
        if let Some(directory) = &cli.directory {
            let changed = std::env::set_current_dir(directory);
            changed.with_context(|| format!("cannot change to {directory:?}"))?;
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let command = Box::pin(dispatch(&cli.command, &session));
        runtime.enable_all().build()?.block_on(command)
    })();

    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    if error.downcast_ref::<io::Error>().map(io::Error::kind) == Some(ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }

    if let Some(IncompleteError(problems)) = error.downcast_ref() {
        // Print the problems to standard error, and add no JSON error object to standard output.
        // The command has already printed its report there, and the JSON output must remain one
        // object.
        problems
            .lines()
            .for_each(|problem| session.console.notify(&format!("hub: {problem}")));
        return ExitCode::FAILURE;
    }

    let message = session.console.explain(error);
    session.console.notify(&format!("hub: {message}"));
    if cli.json {
        let _ = writeln!(io::stdout(), "{}", serde_json::json!({ "error": message }));
    }
    ExitCode::FAILURE
}

/// The global options of one run of `hub`: the output format, and the flags that select the
/// account.
struct Session<'a> {
    console: Console,
    account: &'a AccountArgs,
}

impl Session<'_> {
    fn login(&self) -> Result<Login> {
        Login::new(Location::discover()?, self.account, &self.console.notices())
    }

    /// Unlocks the account that `flags` select. Returns `None` if the working directory belongs to
    /// another account.
    fn login_with(&self, flags: &FolderArgs, location: &Location) -> Result<Option<Login>> {
        let account = flags.unlock_account(&mut io::stderr())?;
        Login::with_account(location.clone(), account, &self.console.notices())
    }

    /// Runs `command` on the locked repository.
    async fn with_repository<T>(
        &self,
        command: impl FnOnce(&mut Repository) -> Result<T>,
    ) -> Result<T> {
        self.with_hosts(async |repository| command(repository))
            .await
    }

    /// Like [`with_repository`](Session::with_repository), for a command that may download
    /// contents.
    async fn with_hosts<T>(
        &self,
        command: impl AsyncFnOnce(&mut Repository) -> Result<T>,
    ) -> Result<T> {
        Box::pin(finish(Repository::open(&self.login()?).await?, command)).await
    }
}

/// Fails with [`IncompleteError`] if there are any `problems`. Call this after printing the
/// command's report.
fn fail_for(problems: &[String]) -> Result<()> {
    match problems {
        [] => Ok(()),
        _ => Err(IncompleteError(problems.join("\n")).into()),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct IncompleteError(String);

/// Runs `command`, saves the repository's cache files even if the command failed, and releases the
/// working directory's lock.
async fn finish<T>(
    mut repository: Repository,
    command: impl AsyncFnOnce(&mut Repository) -> Result<T>,
) -> Result<T> {
    let result = command(&mut repository).await;
    repository.flush_mirrors();
    let saved = repository.save_caches();
    result.and_then(|result| saved.map(|_| result))
}

async fn dispatch(command: &Command, session: &Session<'_>) -> Result<()> {
    let console = &session.console;
    let relative = |path: &Path| Location::discover()?.relative(path);

    let finish_with = |report: changes::RecordReport| {
        console.print(&report).context("cannot write the output")?;
        fail_for(report.problems.errors())
    };
    let edit = async |edit: Edit| {
        finish_with(
            session
                .with_repository(|repository| changes::edit(repository, &edit))
                .await?,
        )
    };
    let record = async |message: Option<&str>, options: RecordOptions<'static>| {
        finish_with(
            session
                .with_repository(|repository| changes::record(repository, message, options))
                .await?,
        )
    };

    // This is a macro and not a closure, because each command's report has a different type.
    macro_rules! print_locked {
        ($command:expr) => {
            console.print(&session.with_repository($command).await?)
        };
    }

    let printed = match command {
        Command::Init(args) => console.print(&Box::pin(setup::init(session, args)).await?),
        Command::Folders => console.print(&Box::pin(folders::list(session)).await?),
        Command::Clone(args) => {
            let report = Box::pin(setup::clone(session, args)).await?;
            console.print(&report)?;
            return fail_for(report.problems.errors());
        }
        Command::Invite {
            view,
            long,
            expires,
        } => console.print(&Box::pin(sync::invite(session, *view, *long, *expires)).await?),
        Command::Sync(args) => {
            let report = Box::pin(sync::sync(session, args)).await?;
            console.print(&report)?;
            return fail_for(report.problems.errors());
        }
        Command::Member { arguments } => return member::run(session, arguments).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "hub", &mut script);
            io::stdout().write_all(&script)
        }
        Command::Manpages { to } => {
            std::fs::create_dir_all(to).and_then(|()| clap_mangen::generate_to(Cli::command(), to))
        }
        Command::Watch => return watch(&session.login()?, console).await,
        Command::Prune { yes } => {
            let consent = if *yes { Consent::Given } else { Consent::Ask };
            console.print(&Box::pin(prune::prune(session, consent)).await?)
        }
        Command::Reid { rescue, dry_run } => {
            print_locked!(|repository| sync::reid(repository, *rescue, *dry_run))
        }
        Command::Status { ignored, all } => {
            let detail = if *all {
                Detail::Everything
            } else {
                Detail::Summary
            };
            console.print(&status::status(session, *ignored, detail).await?)
        }
        Command::Unignore { names, rule, all } => {
            let selection = if *all {
                unignore::Selection::All
            } else if *rule {
                unignore::Selection::Rules(names)
            } else {
                unignore::Selection::Named(names)
            };
            print_locked!(|repository| unignore::unignore(repository, selection))
        }
        Command::Exclude { directories } => {
            let repository = Repository::open(&session.login()?).await?;
            let repository = Box::pin(exclusions::receive_unknown(repository, directories)).await?;
            let exclude =
                async |repository: &mut _| exclusions::exclude(repository, directories).await;
            let report = Box::pin(finish(repository, exclude)).await?;
            console.print(&report)?;
            return fail_for(report.problems.errors());
        }
        Command::Include { directories } => {
            let repository = Repository::open(&session.login()?).await?;
            let repository =
                Box::pin(exclusions::receive_siblings(repository, directories)).await?;
            let include =
                async |repository: &mut _| exclusions::include(repository, directories).await;
            let report = Box::pin(finish(repository, include)).await?;
            console.print(&report)?;
            return fail_for(report.problems.errors());
        }
        Command::Warnings => print_locked!(status::warnings),
        Command::Record {
            message,
            confirm_deletions,
        } => return record(message.as_deref(), RecordOptions::new(*confirm_deletions)).await,
        Command::Commit { message } => {
            return record(Some(message), RecordOptions::new(false)).await;
        }
        Command::Checkout { version, force } => {
            let repository = Repository::open_and_repair(&session.login()?).await?;
            let checkout = async |repository: &mut _| {
                changes::checkout(repository, version.as_deref(), *force).await
            };
            let report = Box::pin(finish(repository, checkout)).await?;
            console.print(&report)?;
            return fail_for(report.problems.errors());
        }
        Command::Mkdir { path } => return edit(Edit::MakeDirectory(relative(path)?)).await,
        Command::Touch { path } => return edit(Edit::Touch(relative(path)?)).await,
        Command::Rm { paths, cached } => {
            let arguments = changes::removal_arguments(&Location::discover()?, paths)?;
            let removal = if *cached { Edit::Untrack } else { Edit::Remove };
            return edit(removal(arguments)).await;
        }
        Command::Resolve { path } => return edit(Edit::Resolve(relative(path)?)).await,
        Command::Mv { from, to } => {
            let from = relative(from)?;
            let to = relative(to)?;
            return edit(Edit::Move { from, to }).await;
        }
        Command::Restore(args) => {
            let restore = async |repository: &mut _| changes::restore(repository, args).await;
            return finish_with(session.with_hosts(restore).await?);
        }
        Command::Diff { arguments, paths } => console.print(
            &session
                .with_hosts(async |repository| diff::diff(repository, arguments, paths).await)
                .await?,
        ),
        Command::Ls { version } => {
            print_locked!(|repository| history::list(repository, version.as_deref()))
        }
        Command::Cat(args) => {
            let read =
                async |repository: &mut _| history::cat(repository, args, console.is_json()).await;
            session.with_hosts(read).await?.print(console)
        }
        Command::Log { path } => {
            print_locked!(|repository| history::log(repository, path.as_deref()))
        }
        Command::Show { version } => print_locked!(|repository| history::show(repository, version)),
        Command::Publish { name } => print_locked!(|repository| labels::publish(repository, name)),
        Command::Ref(args) => print_locked!(|repository| labels::refs(repository, args)),
    };

    printed.context("cannot write the output")
}
