//! What a host says of itself, and what a device takes of it (08 §3).

use hosting::description::{Description, LongName, MAX_HOST_NAME, check_name};
use hosting::device::{DescribedHost, NoDescription, origin};
use minca_record::url::UrlError;

use testkit::accounts::did;

fn description() -> Description {
    Description {
        did: did("host"),
        name: "Example hosting".into(),
        is_free: false,
        price: Some("$4 a month or $36 a year".into()),
        terms: None,
    }
}

#[test]
fn a_host_describes_itself_as_the_protocol_shows_it() {
    let expected = format!(
        r#"{{"minca":"host/1","did":"{}","name":"Example hosting","free":false,"price":"$4 a month or $36 a year","peer":"/peer"}}"#,
        did("host")
    );
    assert_eq!(description().to_json(), expected);
    let read = DescribedHost::read(expected.as_bytes()).unwrap();
    let taken = (read.did, &*read.name, read.is_free, read.peer.as_deref());
    assert_eq!(
        taken,
        (did("host"), "Example hosting", false, Some("/peer"))
    );
    assert_eq!(read.price.as_deref(), Some("$4 a month or $36 a year"));
    assert_eq!(read.terms, None);
}

#[test]
fn a_device_refuses_another_format_and_a_host_without_a_key() {
    let good = description().to_json();
    let key = did("host").to_string();
    for bad in [
        good.replace("host/1", "host/2"),
        good.replace(&key, "did:key:z6Mk"),
        good.replace("\"did\"", "\"dad\""),
        "[]".into(),
        "{".into(),
    ] {
        assert_eq!(
            DescribedHost::read(bad.as_bytes()),
            Err(NoDescription),
            "{bad}"
        );
    }
}

#[test]
fn a_hosts_name_has_an_end() {
    let check = |characters| check_name(&"é".repeat(characters));
    assert_eq!(check(MAX_HOST_NAME), Ok(()));
    let long = MAX_HOST_NAME + 1;
    assert_eq!(check(long), Err(LongName(long)));
}

#[test]
fn a_host_has_one_origin_however_it_is_typed() {
    for (typed, expected) in [
        ("https://host.example", "https://host.example"),
        (
            " HTTPS://Host.Example:443/pay?a=b#c ",
            "https://host.example",
        ),
        ("https://host.example:8443/", "https://host.example:8443"),
        ("http://localhost:80", "http://localhost"),
        ("http://127.0.0.1:4280/", "http://127.0.0.1:4280"),
    ] {
        assert_eq!(origin(typed).as_deref(), Ok(expected), "{typed}");
    }
    for (typed, expected) in [
        ("host.example", UrlError::Scheme),
        ("wss://host.example", UrlError::Scheme),
        ("http://host.example", UrlError::Scheme),
        ("https://user@host.example", UrlError::Authority),
        ("https://", UrlError::Authority),
        ("https://høst.example", UrlError::Character),
    ] {
        assert_eq!(origin(typed), Err(expected), "{typed}");
    }
}
