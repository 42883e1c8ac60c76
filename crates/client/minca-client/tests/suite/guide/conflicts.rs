//! The code of "Conflicts".

use std::collections::BTreeSet;

use anyhow::Result;
use minca_client::{Collection, LossCause};
use serde::{Deserialize, Serialize};

use crate::support::folders::{SharedFolder, exchange};

#[derive(Default, Serialize, Deserialize)]
struct Party {
    guests: BTreeSet<String>,
}

fn resolve(parties: &Collection<Party>) -> Result<()> {
    for lost in parties.lost_edits()? {
        // Only the user may decide about what an access change has withdrawn.
        if lost.cause() != LossCause::Conflict {
            continue;
        }
        match (lost.item()?, parties.get(lost.key())?) {
            // Both devices edited the party: invite everyone.
            (Some(mine), Some(_)) => {
                let guests = mine.value.guests;
                parties.update(lost.key(), |party| party.guests.extend(guests.clone()))?;
                lost.dismiss()?;
            }
            // Another device only deleted it: bring it back.
            (Some(_), None) if lost.risk().is_none() => lost.restore()?,
            // More has happened to it: leave the decision to the user.
            (Some(_), None) => {}
            // This device deleted it: accept the other device's edit.
            (None, _) => lost.dismiss()?,
        }
    }
    Ok(())
}

#[test]
fn the_page_runs() -> Result<()> {
    let folder = SharedFolder::new();
    let space = folder.handle("laptop");
    let parties = space.collection::<Party>("app.party").with_history();
    let key = parties.create(&Party::default())?.key;
    parties.update(&key, |party| _ = party.guests.insert("Ada".into()))?;
    if let Some(Ok(previous)) = parties.history(&key)?.first() {
        parties.put(&key, &previous.value)?;
    }

    let phone = folder.handle("phone").collection::<Party>("app.party");
    exchange(&space, phone.space());
    parties.update(&key, |party| _ = party.guests.insert("Bob".into()))?;
    phone.update(&key, |party| _ = party.guests.insert("Carol".into()))?;
    phone.update(&key, |party| _ = party.guests.insert("Dan".into()))?;
    exchange(&space, phone.space());
    resolve(&parties)?;
    resolve(&phone)?;
    exchange(&space, phone.space());
    for device in [parties, phone] {
        assert!(
            device
                .get(&key)?
                .unwrap()
                .value
                .guests
                .iter()
                .eq(["Bob", "Carol", "Dan"])
        );
        assert!(device.lost_edits()?.is_empty());
    }
    Ok(())
}
