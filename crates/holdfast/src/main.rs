//! The `holdfast` binary: runs the selected command and prints its result.

mod cli;

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Result, bail};
use api::admin::CarriedView;
use clap::{ArgMatches, FromArgMatches};
use holdfast::commands::bucket::{check, pause};
use holdfast::commands::output::{count, print_output};
use holdfast::commands::{
    admin, carry, doctor, explain, export, import, load, replay, serve, try_out, verify,
};
use holdfast::config::{Config, Environment, Loaded, Resources, raise_descriptor_limit};
use holdfast::storage::{database, host_key, recovery};
use tokio::signal::unix::{SignalKind, signal};

use cli::{BucketCommand, CarryCommand, Cli, Command, ConfigCommand, MigrateArgs};

fn main() -> ExitCode {
    let matches = cli::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    match run(&matches) {
        Ok(code) => code,
        Err(error) => {
            // A failure to write to standard error cannot be reported.
            let _ = writeln!(
                std::io::stderr(),
                "holdfast: {}",
                member::commands::format_error(&error)
            );
            ExitCode::FAILURE
        }
    }
}

fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let cli = Cli::from_arg_matches(matches)?;
    raise_descriptor_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let innermost = innermost(matches);
    match cli.command {
        Command::Serve(args) => runtime.block_on(serve::run(&args, innermost)),
        Command::Doctor(_) => {
            let is_healthy = runtime.block_on(doctor::run(innermost, &mut std::io::stdout()));
            // A check that timed out may still be blocked in a system call.
            runtime.shutdown_background();
            Ok(ExitCode::from(u8::from(!is_healthy?)))
        }
        Command::Health(args) => {
            print_output(&runtime.block_on(holdfast::commands::health::run(&args))?)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Carry(command) => runtime.block_on(carry_command(command, innermost)),
        Command::Admin(args) => {
            let config = settings(innermost)?.config;
            runtime.block_on(admin::run(&args, &config, &mut std::io::stdout()))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Config(ConfigCommand::Check(_)) => {
            print_output(&settings(innermost)?.describe())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Bucket(command) => {
            let config = settings(innermost)?.config;
            runtime.block_on(bucket_command(command, &config))
        }
        Command::AdminToken(_) => {
            print_output(&format!(
                "{}\n",
                holdfast::admin::access::token(&settings(innermost)?.config)?
            ))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Key(args) => {
            let file = settings(innermost)?.config.host_key_file();
            if args.create {
                let mut seed = [0; 32];
                getrandom::fill(&mut seed)?;
                host_key::open_or_create(&file, &host_key::ExistingData::default(), &seed)?;
            }
            let did = host_key::read_did(&file)?;
            print_output(&format!("{did}\n"))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Migrate(args) => runtime.block_on(migrate(&settings(innermost)?, &args)),
        Command::Restore(args) => {
            runtime.block_on(restore_command(&settings(innermost)?, args.all))
        }
        Command::Verify(args) => {
            let config = settings(innermost)?.config;
            let mut progress = std::io::stderr();
            let report = runtime.block_on(verify::run(&args, &config, &mut progress))?;
            print_output(&report.render(args.json)?)?;
            Ok(match report.is_consistent() {
                true => ExitCode::SUCCESS,
                false => ExitCode::FAILURE,
            })
        }
        Command::Export(args) => runtime.block_on(export_command(&args, &settings(innermost)?)),
        Command::Import(args) => runtime.block_on(import_command(&args, &settings(innermost)?)),
        Command::Member(args) => {
            runtime.block_on(member::commands::run(args, &mut std::io::stdout()))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Explain(args) => {
            let config = settings(innermost)?.config;
            let output = runtime.block_on(explain::run(&args, &config))?;
            if let Some(warning) = output.warning {
                // Keep standard output clean for programs that parse it.
                let _ = writeln!(std::io::stderr(), "holdfast: {warning}");
            }
            print_output(&output.text)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Replay(args) => {
            print_output(&replay::run(&args)?)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Try(args) => runtime.block_on(try_out::run(args, &settings(innermost)?)),
        Command::Load(args) => runtime.block_on(load_command(args)),
    }
}

/// The matches of the selected subcommand, which contain the settings' flags.
fn innermost(mut matches: &ArgMatches) -> &ArgMatches {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    matches
}

fn settings(matches: &ArgMatches) -> Result<Loaded> {
    let mut loaded = Loaded::load(matches, &Environment::from_process())?;
    // The reports matter only to `serve` and `doctor`.
    let _ = loaded.fit(Resources::detect());
    Ok(loaded)
}

async fn restore_command(loaded: &Loaded, all: bool) -> Result<ExitCode> {
    let restored = recovery::run(&loaded.config, all).await?;
    print_output(&format!(
        "Found {} in the bucket; {} scheduled for restore.\n",
        count(restored.listed, "space"),
        restored.scheduled
    ))?;
    if restored.subscriptions > 0 {
        print_output(&format!(
            "Found {} in the bucket; {} restored.\n",
            count(restored.subscriptions, "subscription"),
            restored.restored_subscriptions
        ))?;
    }
    if restored.released > 0 {
        let spaces = count(restored.released, "space");
        print_output(&format!(
            "Stopped hosting {spaces} removed after the database's backup.\n"
        ))?;
    }
    if restored.deleting > 0 {
        let spaces = count(restored.deleting, "space");
        print_output(&format!(
            "The interrupted deletion of {spaces} will resume.\n"
        ))?;
    }
    print_output(
        "Start the host (`holdfast serve`). It serves immediately and restores spaces in the \
         background, requested ones first.\n",
    )?;
    if restored.unreadable > 0 {
        bail!(
            "cannot read {} in the bucket: upgrade Holdfast, or recover the damaged objects from a \
             copy of the bucket, then run `holdfast restore` again",
            count(restored.unreadable, "space or subscription document")
        );
    }
    Ok(ExitCode::SUCCESS)
}

async fn export_command(args: &export::ExportArgs, loaded: &Loaded) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for exported in export::run(args, &loaded.config, std::io::stdout()).await? {
        let (versions, files) = (exported.versions, exported.files);
        let mut summary = format!(
            "{}  {} in {}, {} bytes",
            exported.space,
            count(versions.versions, "version"),
            count(versions.segments, "segment"),
            versions.bytes
        );
        if files.files > 0 {
            summary += &format!("; {}, {} bytes", count(files.files, "file"), files.bytes);
        }
        if files.corrupt > 0 {
            summary += &format!("; {} damaged in the bucket", count(files.corrupt, "file"));
            code = ExitCode::FAILURE;
        }
        if files.missing > 0 {
            summary += &format!("; {} missing from the bucket", count(files.missing, "file"));
        }
        summary.push('\n');
        match args.is_to_stdout() {
            // Standard error may be closed.
            true => drop(std::io::stderr().write_all(summary.as_bytes())),
            false => print_output(&summary)?,
        }
    }
    Ok(code)
}

async fn import_command(args: &import::ImportArgs, loaded: &Loaded) -> Result<ExitCode> {
    let imported = import::run(&loaded.config, &args.file).await?;
    for (space, uploaded) in &imported.spaces {
        let refused = match uploaded.refused {
            0 => String::new(),
            refused => format!(", {refused} skipped (damaged or from another space)"),
        };
        let files = match (uploaded.files, uploaded.refused_files) {
            (0, 0) => String::new(),
            (files, 0) => format!("; {}", count(files, "file")),
            (files, damaged) => format!("; {}, {damaged} skipped (damaged)", count(files, "file")),
        };
        print_output(&format!(
            "{space}  {}{refused}{files}\n",
            count(uploaded.versions, "version")
        ))?;
    }
    print_output(match imported.is_running {
        true => "The host is importing the spaces; `holdfast carry list` shows its progress.\n",
        false => "Start the host (`holdfast serve`) to finish the import.\n",
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Migrates the schema and prints the old and new versions.
async fn migrate(loaded: &Loaded, args: &MigrateArgs) -> Result<ExitCode> {
    let migrated = database::wait_for(
        || database::migrate_schema(&loaded.config, args.shards),
        args.wait,
        |cause| {
            drop(writeln!(
                std::io::stderr(),
                "Waiting for the database: {cause}"
            ))
        },
    )
    .await?;
    print_output(&format!(
        "The schema is at version {} (before: {}).\nShards: {}.\n",
        migrated.to, migrated.from, migrated.shards
    ))?;
    Ok(ExitCode::SUCCESS)
}

async fn bucket_command(command: BucketCommand, config: &Config) -> Result<ExitCode> {
    match command {
        BucketCommand::Check { json, .. } => {
            let all_passed = check::run(config, json, &mut std::io::stdout()).await?;
            return Ok(match all_passed {
                true => ExitCode::SUCCESS,
                false => ExitCode::FAILURE,
            });
        }
        BucketCommand::Pause(_) => {
            if !pause::set(config, true).await? {
                print_output(NOT_RUNNING)?;
            }
            print_output(
                "Compaction, deletion and scrubbing are paused until `holdfast bucket \
                 resume`.\n",
            )?;
        }
        BucketCommand::Resume(_) => {
            if !pause::set(config, false).await? {
                print_output(NOT_RUNNING)?;
            }
            print_output("Compaction, deletion and scrubbing are resumed.\n")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

const NOT_RUNNING: &str = "No host is running. The change takes effect at the next start.\n";

async fn carry_command(command: CarryCommand, matches: &ArgMatches) -> Result<ExitCode> {
    let config = settings(matches)?.config;
    match command {
        CarryCommand::Add { file, read_key, .. } => {
            let hosted = carry::add(&config, &file, read_key.as_deref()).await?;
            print_output(&format!("Hosting {}\n", format_space(&hosted)))?;
        }
        CarryCommand::List(_) => {
            let spaces = carry::list(&config).await?;
            if spaces.is_empty() {
                // Use standard error, so that an empty list prints nothing on standard output.
                let _ = writeln!(
                    std::io::stderr(),
                    "No spaces are hosted. Add one with `holdfast carry add`."
                );
            }
            for hosted in spaces {
                print_output(&format!("{}\n", format_space(&hosted)))?;
            }
        }
        CarryCommand::Remove { space, delete, .. } => {
            carry::remove(&config, &space, delete).await?;
            print_output(match delete {
                true => "Space removed. Its data is being deleted.\n",
                false => "Space removed. Its data is kept.\n",
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `holdfast load`. The first Ctrl-C ends the write phase; the second aborts.
async fn load_command(args: load::LoadArgs) -> Result<ExitCode> {
    let mut signals = signal(SignalKind::interrupt())?;
    let interrupt = tokio::sync::Notify::new();
    let abort = async {
        signals.recv().await;
        interrupt.notify_one();
        signals.recv().await;
    };
    let (mut out, mut progress) = (std::io::stdout(), std::io::stderr());
    let succeeded = tokio::select! {
        result = load::run(args, interrupt.notified(), &mut out, &mut progress) => result?,
        () = abort => false,
    };
    Ok(match succeeded {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn format_space(hosted: &CarriedView) -> String {
    format!(
        "{}  {}  {}  {} bytes",
        hosted.space,
        hosted.visibility,
        count(hosted.versions, "version"),
        hosted.bytes
    )
}
