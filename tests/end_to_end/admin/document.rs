//! The document of the operator's calls is as a host answers them.

use member::raw::{HttpAnswer, http};
use member::space::Space;
use minca_record::constitution::Visibility;
use serde_json::{Value, json};
use store::NewSpace;

use super::known::{Known, SUBSCRIPTION, known};
use super::schema::fits;
use crate::kit::{Kit, WAIT, found};

/// What an operation is called with: what stands in its path, and its body.
fn given(operation: &str, space: &Space, carried: &NewSpace, worker: &str) -> (String, Value) {
    let id = space.id().to_string();
    match operation {
        "add_space" | "import_space" => {
            let text = String::from_utf8(space.as_handed_around().canonical());
            (String::new(), json!({ "space": text.unwrap() }))
        }
        "remove_space" | "suspend" | "lift_suspension" => (id, Value::Null),
        "get_cluster" | "drain_worker" | "undrain_worker" => (worker.to_owned(), Value::Null),
        "get_space" => (carried.space.to_string(), Value::Null),
        "get_subscription" | "reset_quota" => (SUBSCRIPTION.to_owned(), Value::Null),
        "set_quota" => (SUBSCRIPTION.to_owned(), json!({ "bytes": 5 })),
        "set_paid_until" => (
            SUBSCRIPTION.to_owned(),
            json!({ "paid_until": 4_000_000_000_u64 }),
        ),
        "list_spaces" | "flush" | "pause_bucket" | "resume_bucket" | "list_subscriptions"
        | "list_suspensions" | "sweep" | "list_audit_entries" | "get_openapi" => {
            (String::new(), Value::Null)
        }
        _ => panic!("say here what {operation} is called with"),
    }
}

async fn call(kit: &Kit, method: &str, target: &str, token: &str, body: &Value) -> HttpAnswer {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let request = format!(
        "{} {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\
         Authorization: Bearer {token}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        method.to_uppercase(),
        body.len()
    );
    let address = kit.host().admin_listening();
    let answer = http(address, request.as_bytes(), WAIT).await;
    answer.unwrap()
}

/// Checks an answer against what an operation says of its status.
fn check(document: &Value, operation: &Value, answer: &HttpAnswer) {
    let told = String::from_utf8_lossy(&answer.body);
    let responses = &operation["responses"];
    let exactly = responses.get(answer.status.to_string());
    let described = exactly.or_else(|| responses.get(format!("{}XX", answer.status / 100)));
    let described = described.unwrap_or_else(|| panic!("nothing says {}", answer.status));
    let Some(content) = described.get("content") else {
        assert_eq!(told, "");
        return;
    };
    let kind = answer.header("content-type").unwrap();
    let body = match kind {
        "application/json" => serde_json::from_slice(&answer.body).unwrap(),
        _ => json!(told),
    };
    let schema = &content.get(kind).unwrap()["schema"];
    assert!(fits(document, schema, &body), "{body} isn't as {schema}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_answers_as_the_document_says_and_is_noted_if_it_changes_something() {
    let Known {
        mut kit, carried, ..
    } = known().await;
    let token = std::fs::read_to_string(kit.config().data.join("admin.token")).unwrap();
    let (_, space) = found(Visibility::Private);
    kit.secret(space.id().to_string());
    let get = async |target| {
        let answer = call(&kit, "get", target, &token, &Value::Null).await;
        serde_json::from_slice::<Value>(&answer.body).unwrap()
    };
    let noted = async || get("/admin/audit").await.as_array().unwrap().len();

    // So that every list has something.
    let somebody = "/admin/suspensions/192.0.2.1";
    call(&kit, "put", somebody, &token, &Value::Null).await;
    let cluster = get("/admin/cluster").await;
    let worker = cluster["workers"][0]["id"].as_str().unwrap();
    let document = get("/admin/openapi.json").await;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in ["get", "put", "post", "patch", "delete"] {
            let Some(operation) = operations.get(method) else {
                let answer = call(&kit, method, path, &token, &Value::Null).await;
                assert_eq!(answer.status, 405, "{method} {path} isn't in the document");
                continue;
            };
            let id = operation["operationId"].as_str().unwrap();
            let (part, body) = given(id, &space, &carried, worker);
            let target = match path.split_once('{') {
                Some((before, after)) => {
                    format!("{before}{part}{}", after.split_once('}').unwrap().1)
                }
                None => path.clone(),
            };
            let before = noted().await;
            let stranger = call(&kit, method, &target, "", &body).await;
            assert_eq!(stranger.status, 401, "{id}");
            check(&document, operation, &stranger);

            let answer = call(&kit, method, &target, &token, &body).await;
            let told = String::from_utf8_lossy(&answer.body);
            // The only worker cannot be drained.
            let expected = if id == "drain_worker" {
                409..410
            } else {
                200..300
            };
            assert!(expected.contains(&answer.status), "{id}: {told}");
            assert_ne!(told, "[]", "{id} shows nothing to check");
            check(&document, operation, &answer);
            let added = noted().await - before;
            assert_eq!(added, usize::from(method != "get"), "{id}");
        }
    }
    kit.finish().await;
}
