//! A live, shared, end-to-end encrypted to-do list.
#![allow(clippy::print_stdout, reason = "this is a program")]

use anyhow::{Context, Result, bail};
use minca_client::{Change, Client, Collection, Event, HostInfo, Order, SpaceHandle, Visibility};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const USAGE: &str = "usage: todo FOLDER [new HOST_URL | join LINK]; a folder holds one list";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

async fn open_list(client: &Client, setup: &[String]) -> Result<SpaceHandle> {
    match (client.spaces()?.first(), setup) {
        (Some(list), []) => Ok(client.space(list.id())?),
        (None, [command, url]) if command == "new" => {
            let host = HostInfo::fetch(url).await?;
            client.hosts().subscribe(&host).await?;
            let list = client.found("To do", Visibility::Private)?;
            list.until_synced().await?;
            Ok(list)
        }
        (None, [command, link]) if command == "join" => Ok(client.join(link).await?),
        _ => bail!(USAGE),
    }
}

#[derive(Serialize, Deserialize)]
struct Task {
    text: String,
    done: bool,
}

fn show(tasks: &Collection<Task>, change: Change<Task>) -> Result<()> {
    let print = |task: Task| println!("  [{}] {}", if task.done { 'x' } else { ' ' }, task.text);
    match change {
        Change::Reload => {
            println!("To do:");
            for item in tasks.query().order_by(Order::Created).fetch()?.items {
                print(item.value);
            }
        }
        Change::Written(item) => print(item.value),
        Change::Deleted(_) | Change::Unfit(_) => {}
    }
    Ok(())
}

async fn run_command(tasks: &Collection<Task>, line: &str) -> Result<()> {
    if let Some(text) = line.strip_prefix("add ").map(str::to_owned) {
        tasks.create(&Task { text, done: false })?;
    } else if let Some(text) = line.strip_prefix("tick ") {
        let open = tasks.query().filter(|item| !item.value.done);
        let page = open.filter(|item| item.value.text == text).fetch()?;
        let item = page.items.first().context("no such item")?;
        tasks.update(&item.key, |task| task.done = true)?;
    } else if line == "invite" {
        let members = tasks.space().members();
        let link = members.invite_link(Some("editor"), DAY).await?;
        println!("Link: {}", link.text);
    } else {
        println!("Type `add TEXT`, `tick TEXT` or `invite`. Ctrl-D quits.");
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (folder, setup) = arguments.split_first().context(USAGE)?;
    let passphrase = std::env::var("TODO_PASSPHRASE").ok();
    let client = Client::open_or_create(folder, passphrase.as_deref())?;
    let list = open_list(&client, setup).await?;
    let tasks = list.collection::<Task>("app.todo");
    let mut changes = tasks.changes();
    let mut events = client.events();
    client.start_syncing()?;

    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.blocking_send(line))
    });
    loop {
        tokio::select! {
            line = lines.recv() => {
                let Some(line) = line else { break };
                if let Err(error) = run_command(&tasks, line.trim()).await {
                    println!("Failed: {error}");
                }
            }
            Some(change) = changes.next() => show(&tasks, change?)?,
            Some(event) = events.next() => match event {
                Event::Disconnected { error, .. } => println!("Offline: {error}"),
                Event::Unresponsive { .. } => println!("Offline: the host does not answer"),
                Event::Stalled { .. } => println!("The host is not accepting changes"),
                Event::Failed { error, .. } => bail!(error),
                Event::Notice(notice) => println!("{notice}"),
                _ => {}
            },
        }
    }
    let synced = tokio::time::timeout(Duration::from_secs(5), list.until_synced()).await;
    Ok(synced.context("not synced: the next start will send your changes")??)
}
