//! Shell completions and man pages, generated from the definitions of the commands.

use std::io;
use std::path::Path;

use clap::Command;
use clap::builder::Resettable;
use clap_complete::Shell;

/// The completion script. It offers only the settings that each command's help shows.
pub(super) fn completions(shell: Shell) -> String {
    let mut command = without_hidden_flags(&super::command());
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "holdfast", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// `clap_complete` offers hidden flags too, and clap cannot remove an argument.
fn without_hidden_flags(command: &Command) -> Command {
    Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .args(
            command
                .get_arguments()
                .filter(|argument| !argument.is_hide_set()),
        )
        .subcommands(command.get_subcommands().map(without_hidden_flags))
}

/// Writes one page for each command. The page of `serve` describes every setting in full.
pub(super) fn write_man_pages(folder: &Path) -> io::Result<()> {
    let command = super::command().mut_subcommand("serve", |serve| {
        let serve =
            serve.mut_args(|argument| argument.hide_short_help(false).hide_long_help(false));
        serve
            .after_help(Resettable::Reset)
            .after_long_help(Resettable::Reset)
    });
    std::fs::create_dir_all(folder)?;
    clap_mangen::generate_to(command, folder)
}
