//! Dates in place of versions.

use jiff::{Timestamp, tz};
use testkit::eventually;

use super::fixture::{Directory, assert_contains, column};

#[tokio::test]
async fn a_time_names_the_version_of_that_moment_in_the_local_zone() {
    let directory = Directory::with_files(&["a"]);
    let time = column(&directory.json(&["log"])["entries"], "time").remove(0);
    let recorded: Timestamp = time.parse().unwrap();
    eventually!(Timestamp::now().as_second() > recorded.as_second());
    directory.shell("echo new > a && hub record");

    assert_eq!(directory.run(&["cat", "a", "--at", &time]), "a");
    let read = |zone: &str, format: &str| {
        let east = tz::offset(9).to_time_zone();
        let local = recorded.to_zoned_datetime(east).strftime(format);
        directory.shell(&format!("TZ={zone} hub cat a --at \"{local}\""))
    };
    assert_eq!(read("EAST-9", "%F %T"), "a");
    assert_eq!(read("UTC0", "%F %T %:z"), "a");
    assert_eq!(read("UTC0", "%F %H:%M"), "new\n");
    assert_eq!(directory.run(&["cat", "a", "--at", "today"]), "new\n");
    directory.run(&["restore", "--at", &time]);
    assert_eq!(directory.read("a").unwrap(), "a");
}

#[test]
fn a_date_before_the_history_is_an_error_unless_a_label_or_a_path_has_that_name() {
    let directory = Directory::with_files(&["a", "2001-02-03/entry"]);
    let error = directory.error(&["restore", "--at", "2001-02-04"]);
    assert_contains(&error, "no version from 2001-02-04 23:59:59");
    assert_contains(&directory.error(&["diff", "2001-02-04"]), "history begins");
    assert_contains(&directory.error(&["ls", "2001-02-30"]), "a date such as");

    directory.shell("hub commit -m yesterday && echo new | tee a 2001-02-03/entry");
    assert_eq!(directory.run(&["cat", "a", "--at", "yesterday"]), "a");
    let diff = directory.json(&["diff", "2001-02-03"]);
    assert_eq!(column(&diff["files"], "to"), ["2001-02-03/entry"]);
}
