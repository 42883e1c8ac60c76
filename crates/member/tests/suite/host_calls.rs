//! What a call to a host makes of answers that are none of a host's.

use std::time::Duration;

use hosting::status::{SignedStatus, StatusRefusal};
use member::hosts::call::{CallError, HostClient, MAX_ANSWER};
use member::identity::Account;
use minca_record::derive::identity_key;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Answers every call with these bytes, and closes; with none it is silent. Gives its origin.
async fn answering(answer: Option<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            match &answer {
                // Whoever asked may have gone.
                Some(answer) => drop(stream.write_all(answer.as_bytes()).await),
                None => std::future::pending().await,
            }
        }
    });
    origin
}

fn ok(body: &str) -> Option<String> {
    let length = body.len();
    Some(format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    ))
}

async fn describe(answer: Option<String>) -> CallError {
    let client = HostClient::new(&answering(answer).await);
    let client = client.wait(Duration::from_secs(5));
    client.describe().await.unwrap_err()
}

#[tokio::test]
async fn an_answer_has_an_end_and_comes_in_time_or_not_at_all() {
    let longest = describe(ok(&" ".repeat(MAX_ANSWER))).await;
    assert!(matches!(longest, CallError::NoHost(_)), "{longest}");
    let longer = describe(ok(&" ".repeat(MAX_ANSWER + 1))).await;
    assert!(matches!(longer, CallError::TooLong), "{longer}");
    let broken = describe(Some("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{".into())).await;
    assert!(matches!(broken, CallError::Broken(_)), "{broken}");

    let client = HostClient::new(&answering(None).await).wait(Duration::from_millis(100));
    let silent = client.describe().await.unwrap_err();
    assert!(matches!(silent, CallError::TimedOut(_)), "{silent}");
}

#[tokio::test]
async fn what_an_error_says_is_cut_off() {
    let words = "no ".repeat(1000);
    let body = format!(r#"{{"error":"{words}"}}"#);
    let answer = ok(&body).unwrap().replace("200 OK", "400 Bad Request");
    let CallError::Refused { status, words, .. } = describe(Some(answer)).await else {
        panic!("no refusal");
    };
    assert_eq!((status, words.len()), (400, 1_000));
}

#[tokio::test]
async fn what_the_host_didnt_sign_is_no_status() {
    let host = Account::from_seed([1; 16]).did();
    let signed = SignedStatus {
        payload: "{}".to_owned(),
        signature: identity_key(&[2; 32]).sign(b"{}"),
    };
    for (body, expected) in [
        (signed.to_json(), StatusRefusal::Signature),
        ("{}".to_owned(), StatusRefusal::Malformed),
    ] {
        let client = HostClient::new(&answering(ok(&body)).await);
        let subscriber = client.subscriber(host, identity_key(&[3; 32]));
        let refused = subscriber.status().await.unwrap_err();
        let is_expected = matches!(&refused, CallError::Status(why) if *why == expected);
        assert!(is_expected, "{refused}");
    }
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let target = answering(ok("{}")).await;
    let redirect = format!("HTTP/1.1 307 Moved\r\nLocation: {target}\r\n\r\n");
    let error = describe(Some(redirect)).await;
    assert!(
        matches!(error, CallError::Refused { status: 307, .. }),
        "{error}"
    );
}
