//! Asks git where the user's global excludes are.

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
const CACHE_TIME: Duration = Duration::from_secs(15);

static ANSWERS: Mutex<BTreeMap<PathBuf, (Instant, Option<PathBuf>)>> = Mutex::new(BTreeMap::new());

/// Returns `core.excludesFile` of the repository `git_directory`, or `None` if git fails.
pub(super) fn excludes_file(git_directory: &Path) -> Option<PathBuf> {
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (time, _)| time.elapsed() < CACHE_TIME);
    let new = || (Instant::now(), ask(git_directory));
    let (_, file) = answers.entry(git_directory.into()).or_insert_with(new);
    file.clone()
}

/// Makes git answer again for the repositories at `tops`. A failure stays cached, since it can be slow.
pub(super) fn forget(tops: impl Iterator<Item = PathBuf>) {
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    for git in tops
        .map(|top| top.join(".git"))
        .chain([NO_REPOSITORY.into()])
    {
        if answers.get(&git).is_some_and(|(_, file)| file.is_some()) {
            answers.remove(&git);
        }
    }
}

fn ask(git_directory: &Path) -> Option<PathBuf> {
    // git must not search for a repository, because a member can sync files that look like one.
    let mut git = Command::new("git");
    git.arg("--git-dir").arg(git_directory).current_dir("/");
    git.args(["config", "--path", "--get", "core.excludesFile"]);
    let child = match git.stdout(Stdio::piped()).stderr(Stdio::null()).spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return gitconfig_excludes_path().or(Some(PathBuf::new()));
        }
        child => child.ok()?,
    };

    let id = Pid::from_child(&child);
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || sender.send(child.wait_with_output()));
    let output = receiver.recv_timeout(TIMEOUT);
    let output = output.inspect_err(|_| _ = kill_process(id, Signal::KILL));
    let output = output.ok()?.ok()?;
    let config = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty());
    let config = config.map_or(env::home_dir()?.join(".config"), PathBuf::from);
    match output.status.code()? {
        0 => Some(str::from_utf8(&output.stdout).ok()?.lines().next()?.into()),
        1 => Some(config.join("git/ignore")),
        _ => None,
    }
}
