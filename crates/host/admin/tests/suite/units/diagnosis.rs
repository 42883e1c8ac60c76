//! Tests of `src/diagnosis.rs`.

use admin::internals::host_findings;
use admin::{ClusterView, HostStatus, Severity};
use store::ClusterSnapshot;

#[test]
fn the_failed_checks_of_the_process_are_findings() {
    let cluster = ClusterView::from(&ClusterSnapshot::default());
    assert!(host_findings(&HostStatus::default(), &cluster).is_empty());

    let status = HostStatus {
        faults: vec!["the database is read-only".to_owned()],
        url_warning: Some("the address is unreachable".to_owned()),
        ..HostStatus::default()
    };
    let findings = host_findings(&status, &cluster);
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(findings[0].text.contains("the database is read-only"));
    assert_eq!(findings[1].severity, Severity::Warning);
    assert!(findings[1].text.contains("the address is unreachable"));

    let status = HostStatus {
        is_upgrade_damaged: true,
        ..status
    };
    let findings = host_findings(&status, &cluster);
    assert_eq!(findings[1].severity, Severity::Blocking);
}
