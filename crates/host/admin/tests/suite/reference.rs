//! Generates `docs/reference/admin-api.md` from the OpenAPI document, and checks that it is
//! current.

use serde_json::Value;

const PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/admin-api.md"
);

const EXAMPLE: &str = r#"```sh
curl -H "Authorization: Bearer $(holdfast admin-token)" http://127.0.0.1:4442/admin/cluster
```"#;

fn render(document: &Value) -> String {
    let mut page = format!(
        "# Admin API\n\n\
         <!-- Generated from the OpenAPI document. Run the tests with UPDATE_REFERENCE=1 to update. -->\n\n\
         {}\n\n{EXAMPLE}\n\n\
         Request and response bodies are JSON. Errors are plain text.\n\n\
         | Status | Meaning |\n| --- | --- |\n",
        text(&document["info"]["description"]),
    );

    let responses = &document["paths"]["/admin/openapi.json"]["get"]["responses"];
    for (status, response) in members(responses).filter(|(status, _)| !status.starts_with('2')) {
        page += &format!("| {status} | {} |\n", text(&response["description"]));
    }

    page += "\n## Routes\n\n| Route | Role | Description | Request | Response |\n| --- | --- | --- | --- | --- |\n";
    for (path, operations) in members(&document["paths"]) {
        for (method, operation) in members(operations) {
            page += &route(&method.to_uppercase(), path, operation);
        }
    }

    page += "\n## Types\n";
    for (name, schema) in members(&document["components"]["schemas"]) {
        page += &format!("\n### {name}\n\n{}\n\n", text(&schema["description"]));
        if let Some(values) = schema["enum"].as_array() {
            let values: Vec<_> = values
                .iter()
                .map(|value| format!("`{}`", text(value)))
                .collect();
            page += &format!("One of {}.\n", values.join(", "));
            continue;
        }

        page += "| Field | Type | Description |\n| --- | --- | --- |\n";
        for (field, schema) in members(&schema["properties"]) {
            // An optional reference has its description on the non-null alternative.
            let description = schema.get("description");
            let description = text(description.unwrap_or(&schema["oneOf"][0]["description"]));
            page += &format!("| `{field}` | {} | {description} |\n", type_name(schema));
        }
    }

    page
}

fn route(method: &str, path: &str, operation: &Value) -> String {
    let body = |message: &Value| {
        let json = message.pointer("/content/application~1json/schema");
        let other = message["content"]
            .as_object()
            .and_then(|all| all.keys().next());
        json.map(type_name)
            .or(other.map(|media_type| format!("`{media_type}`")))
    };
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let mut request: Vec<String> = parameters
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| {
            format!(
                "`?{}=`: {}",
                text(&parameter["name"]),
                text(&parameter["description"])
            )
        })
        .collect();
    request.extend(body(&operation["requestBody"]));
    format!(
        "| `{method} {path}` | {} | {} | {} | {} |\n",
        text(&operation["security"][0]["token"][0]),
        text(&operation["summary"]),
        request.join(" "),
        body(&operation["responses"]["200"]).unwrap_or("204 No Content".to_owned()),
    )
}

fn type_name(schema: &Value) -> String {
    if let Some((_, name)) = schema["$ref"]
        .as_str()
        .and_then(|path| path.rsplit_once('/'))
    {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(alternatives) = schema["oneOf"].as_array() {
        return alternatives
            .iter()
            .map(type_name)
            .collect::<Vec<_>>()
            .join(" or ");
    }
    match &schema["type"] {
        Value::Null => "object".to_owned(),
        Value::Array(types) => types.iter().map(text).collect::<Vec<_>>().join(" or "),
        kind if kind == "array" => format!("array of {}", type_name(&schema["items"])),
        kind => text(kind),
    }
}

/// Sorted by key, whichever map `serde_json` is built with.
fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let mut members: Vec<_> = object.as_object().unwrap().into_iter().collect();
    members.sort_by_key(|(key, _)| *key);
    members.into_iter()
}

/// Panics if the value is absent, so that nothing goes undocumented.
fn text(value: &Value) -> String {
    let text = value
        .as_str()
        .expect("every route, parameter, type and field needs a doc comment");
    text.replace('\n', " ")
}

#[test]
fn the_reference_page_is_current() {
    let page = render(&serde_json::to_value(admin::openapi_document()).unwrap());
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(PATH).is_ok_and(|stored| stored == page),
        "docs/reference/admin-api.md is stale; run this test with UPDATE_REFERENCE=1"
    );
}
