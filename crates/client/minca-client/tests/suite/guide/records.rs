//! The code of "Records".

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use futures::FutureExt;
use minca_client::{Change, Collection, Link, Order, to_body};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::support::folders::SharedFolder;

#[derive(Default, Serialize, Deserialize)]
struct Expense {
    title: String,
    cents: i64,
}

async fn follow(
    expenses: &Collection<Expense>,
    rows: &mut BTreeMap<String, Expense>,
) -> Result<()> {
    let mut changes = expenses.changes();
    while let Some(change) = changes.next().await {
        match change? {
            Change::Reload => {
                let items = expenses.query().fetch()?.items.into_iter();
                *rows = items.map(|item| (item.key, item.value)).collect();
            }
            Change::Written(item) => _ = rows.insert(item.key, item.value),
            Change::Deleted(key) => _ = rows.remove(&key),
            Change::Unfit(unfit) => _ = rows.remove(&unfit.record.key),
        }
    }
    Ok(())
}

#[test]
fn the_page_runs() -> Result<()> {
    let folder = SharedFolder::new();
    let space = folder.handle("laptop");
    let expenses = space.collection::<Expense>("app.expense");
    let lunch = expenses.create(&Expense {
        title: "Lunch".into(),
        cents: 1200,
    })?;
    expenses.update(&lunch.key, |expense| expense.cents += 150)?;
    let lunch = expenses.get(&lunch.key)?.context("it was deleted")?;
    assert_eq!(lunch.value.cents, 1350);

    let links = [Link::new("tipFor", &lunch.key)];
    let tip = expenses.create_with_links(&Expense::default(), &links)?;
    assert_eq!(tip.link("tipFor"), Some(lunch.key.as_str()));

    let cursor = None;
    let page = expenses
        .query()
        .order_by(Order::Created)
        .descending()
        .filter(|item| item.value.cents > 1000)
        .after(cursor)
        .limit(50)
        .fetch()?;
    assert_eq!(page.items.len(), 1);

    let key = expenses.own_key("coffee")?;
    expenses.upsert(&key, |expense| expense.cents += 300)?;
    let mut rows = BTreeMap::new();
    assert!(follow(&expenses, &mut rows).now_or_never().is_none());
    assert_eq!(rows[&key].cents, 300);

    let definition = to_body(&json!({
        "name": "app.budget", "version": 1, "schema": {}, "rules": { "onePer": ["title"] }
    }))?;
    space.define_collection(definition.into_object().context("not an object")?)?;

    let budgets = space.collection::<Expense>("app.budget");
    budgets.upsert(&budgets.shared_key("Food")?, |budget| {
        budget.title = "Food".into();
        budget.cents = 40_000;
    })?;
    Ok(())
}
