//! A compact `Debug` format for random histories, to keep property failures readable.

use std::fmt;

use minca_access::Event;

use super::RandomHistory;
use super::identities::{accounts, invite_keys, signing_keys};

/// Prints the constitution, then one line per event in arrival order and one per record. Account 3
/// is shown as `A3`, and its device key 2 as `A3-2`.
impl fmt::Debug for RandomHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("space {}\n", self.constitution.id());
        text.push_str(&String::from_utf8_lossy(&self.constitution.canonical()));
        for event in &self.events {
            text.push_str(&format!("\n{}", format_event(event)));
        }
        for probe in &self.probes {
            text.push_str(&format!("\n{probe:?}"));
        }
        for (did, name) in aliases() {
            text = text.replace(&did, &name);
        }
        f.write_str(&text)
    }
}

fn format_event(event: &Event) -> String {
    let mut line = format!(
        "{} {} by {} n {} saw {:?}: {:?}",
        event.id, event.root, event.author, event.log_position, event.seen, event.kind
    );
    if !event.cutoff.is_empty() {
        line.push_str(&format!(" {:?}", event.cutoff));
    }
    line
}

fn aliases() -> Vec<(String, String)> {
    let mut aliases = Vec::new();
    for (index, account) in accounts().iter().enumerate() {
        aliases.push((account.to_string(), format!("A{index}")));
        for (device, key) in signing_keys(account).iter().enumerate().skip(1) {
            aliases.push((key.to_string(), format!("A{index}-{device}")));
        }
    }
    for (index, key) in invite_keys().iter().enumerate() {
        aliases.push((key.to_string(), format!("I{index}")));
    }
    aliases
}
