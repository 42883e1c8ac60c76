//! Asks git which file of global excludes its configuration names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use ignore::gitignore::gitconfig_excludes_path;
use rustix::process::{Pid, Signal, kill_process};

/// With this as its repository, git gives the value that no repository has changed.
pub(super) const NO_REPOSITORY: &str = "/dev/null";
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which an answer of git, or its failure, is reused.
pub const GIT_CACHE_TIME: Duration = Duration::from_secs(15);

static ANSWERS: Mutex<BTreeMap<PathBuf, (Instant, Answer)>> = Mutex::new(BTreeMap::new());

/// The value of `core.excludesFile`.
#[derive(Clone, PartialEq)]
pub(super) enum Answer {
    Named(PathBuf),
    Unset,
    Failed,
}

/// Returns the value for the repository `git_directory`.
pub(super) fn excludes_file(git_directory: &Path) -> Answer {
    // The unit tests share the developer's home directory, and must not obey its excludes.
    if cfg!(test) {
        return Answer::Named("/dev/null".into());
    }
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (time, _)| time.elapsed() < GIT_CACHE_TIME);
    let (_, answer) = answers.entry(git_directory.into()).or_insert_with(|| {
        let answer = ask(git_directory).unwrap_or(Answer::Failed);
        (Instant::now(), answer)
    });
    answer.clone()
}

/// Makes git answer again. A failure stays cached, since it can be slow.
pub(super) fn forget() {
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (_, answer)| *answer == Answer::Failed);
}

/// Returns the file that git reads if the value is unset, provided that it exists.
pub(super) fn default_file() -> Option<PathBuf> {
    let config = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty());
    let config = config.map(PathBuf::from);
    let config = config.or_else(|| Some(env::home_dir()?.join(".config")))?;
    Some(config.join("git/ignore")).filter(|file| file.exists())
}

fn ask(git_directory: &Path) -> Option<Answer> {
    // git must not search for a repository, because a member can sync files that look like one.
    let mut git = Command::new("git");
    git.arg("--git-dir").arg(git_directory).current_dir("/");
    git.args(["config", "--path", "--get", "core.excludesFile"]);
    let child = match git.stdout(Stdio::piped()).stderr(Stdio::null()).spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let file = gitconfig_excludes_path().filter(|file| file.exists());
            return Some(file.map_or(Answer::Unset, Answer::Named));
        }
        child => child.ok()?,
    };

    let id = Pid::from_child(&child);
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || sender.send(child.wait_with_output()));
    let output = receiver.recv_timeout(TIMEOUT);
    let output = output.inspect_err(|_| _ = kill_process(id, Signal::KILL));
    let output = output.ok()?.ok()?;
    let value = str::from_utf8(&output.stdout).ok()?.lines().next();
    match output.status.code()? {
        0 => Some(Answer::Named(value?.into())),
        1 => Some(Answer::Unset),
        _ => None,
    }
}
