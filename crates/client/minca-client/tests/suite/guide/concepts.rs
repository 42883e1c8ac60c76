//! The code of "Define a collection".

use anyhow::{Context, Result};
use minca_client::{Client, Visibility, to_body};
use serde_json::json;

#[test]
fn a_definition_imposes_its_schema_and_rules() -> Result<()> {
    let space = Client::in_memory()?.found("Expenses", Visibility::Private)?;
    let definition = to_body(&json!({
        "name": "app.expense",
        "version": 1,
        "schema": {"properties": {"cents": {"type": "integer"}}, "required": ["cents"]},
        "rules": {"final": true},
    }))?;
    space.define_collection(definition.into_object().context("not an object")?)?;
    let create = |body| space.create("app.expense", body);
    assert!(create(to_body(&json!({"cents": "five"}))?).is_err());
    let expense = create(to_body(&json!({"cents": 5}))?)?;
    assert!(space.delete(expense.key()).is_err());
    Ok(())
}
