//! A live, shared, end-to-end encrypted to-do list.
#![allow(clippy::print_stdout, reason = "this is a program")]

use anyhow::{Context, Result, bail};
use minca_client::json::{Object, Value};
use minca_client::{Client, Event, HostInfo, Record, SpaceHandle, Visibility};
use std::time::Duration;

const USAGE: &str = "usage: todo FOLDER [new HOST_URL | join LINK]; a folder holds one list";
const ITEMS: &str = "app.todo";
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

fn parse_item(record: &Record) -> Option<(&str, bool)> {
    let body = record.body.as_object()?;
    let is_done = body.get("done") == Some(&Value::Bool(true));
    Some((body.str_member("text")?, is_done))
}

fn show(records: &[Record]) {
    let mut items: Vec<_> = records.iter().filter_map(parse_item).collect();
    items.sort();
    println!("To do:");
    for (text, is_done) in items {
        println!("  [{}] {text}", if is_done { 'x' } else { ' ' });
    }
}

async fn run_command(list: &SpaceHandle, line: &str) -> Result<()> {
    if let Some(text) = line.strip_prefix("add ") {
        list.create(ITEMS, Object::from([("text", text)]).into())?;
    } else if let Some(text) = line.strip_prefix("tick ") {
        let records = list.records(ITEMS)?;
        let is_match = |record: &Record| parse_item(record) == Some((text, false));
        let item = records.into_iter().find(is_match).context("no such item")?;
        let body = Object::from([("text", Value::from(text)), ("done", Value::Bool(true))]);
        list.edit(&item.key, Value::from(body))?;
    } else if line == "invite" {
        let link = list.members().invite_link(Some("editor"), DAY).await?;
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
                if let Err(error) = run_command(&list, line.trim()).await {
                    println!("Failed: {error}");
                }
            }
            Some(event) = events.next() => match event {
                Event::Changed { .. } => show(&list.records(ITEMS)?),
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
