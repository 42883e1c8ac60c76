//! Judges what a bucket's versioning and lifecycle rules do to the host's objects.

use std::error::Error;
use std::time::Duration;

use object_store::ObjectStoreExt;
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use serde::Deserialize;

use super::http_client::{Connector, client_options};
use super::{ProviderConfig, RemoteBucket};
use crate::checks::PROBE_PREFIX;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The storage classes whose objects cannot be read without a request to restore them.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// The keys that the host rewrites most often.
const CHECKPOINTS: &str = "host/checkpoint/";

/// What the bucket does to the host's objects by itself. Each text is for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lifecycle {
    /// No rule harms the objects.
    Safe,
    /// The rules cannot be read.
    Unknown(String),
    /// The bucket is versioned, and may keep old versions forever.
    KeepsVersions(String),
    /// A rule deletes current objects, or makes them unreadable.
    Harmful(String),
}

#[derive(Deserialize)]
struct Configuration {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The older form of `filter`.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
    transition: Vec<Transition>,
    noncurrent_version_expiration: Option<NoncurrentExpiration>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: String,
    tag: Vec<Tag>,
    object_size_greater_than: Option<String>,
    object_size_less_than: Option<String>,
    and: Option<Box<Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NoncurrentExpiration {
    /// The number of old versions that stay.
    newer_noncurrent_versions: u64,
    noncurrent_days: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Tag {
    key: String,
}

/// Without either field, it removes only delete markers.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Expiration {
    days: Option<String>,
    date: Option<String>,
    expired_object_delete_marker: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Transition {
    storage_class: String,
}

impl Rule {
    fn filter(&self) -> &Filter {
        self.filter.and.as_deref().unwrap_or(&self.filter)
    }

    /// The prefix of the keys to which the rule applies. `None` if it is disabled, or needs a tag,
    /// which the host never sets.
    fn scope(&self) -> Option<&str> {
        let filter = self.filter();
        let applies = self.status == "Enabled" && filter.tag.iter().all(|tag| tag.key.is_empty());
        let prefix = if filter.prefix.is_empty() {
            &self.prefix
        } else {
            &filter.prefix
        };
        applies.then_some(prefix)
    }

    /// What the rule does to current objects below `root`, if that harms them.
    fn harm(&self, root: &str) -> Option<&'static str> {
        let scope = self.scope()?;
        let overlaps = root.starts_with(scope) || scope.starts_with(root);
        let is_archive =
            |transition: &Transition| ARCHIVE_CLASSES.contains(&&*transition.storage_class);
        if !overlaps || scope.starts_with(&format!("{root}{PROBE_PREFIX}")) {
            None
        } else if self.expiration.days.is_some() || self.expiration.date.is_some() {
            Some(
                "deletes the host's current objects, and the bucket has the host's only copy of files",
            )
        } else if self.transition.iter().any(is_archive) {
            Some(
                "moves the host's current objects to an archive class, where the host cannot read them",
            )
        } else {
            None
        }
    }

    /// Whether the rule applies to every object below `root`.
    fn covers(&self, root: &str) -> bool {
        let filter = self.filter();
        let sizes = [
            &filter.object_size_greater_than,
            &filter.object_size_less_than,
        ];
        sizes.into_iter().flatten().all(|size| size == "0")
            && self.scope().is_some_and(|scope| root.starts_with(scope))
    }
}

/// What a versioned bucket with these rules keeps for too long, and the remedy.
fn missing_rules(rules: &[Rule], root: &str) -> Vec<String> {
    let covering =
        |root: &str| -> Vec<&Rule> { rules.iter().filter(|rule| rule.covers(root)).collect() };
    let expires = |root: &str, is_enough: fn(&NoncurrentExpiration) -> bool| {
        let rules = covering(root).into_iter();
        rules
            .filter_map(|rule| rule.noncurrent_version_expiration.as_ref())
            .any(is_enough)
    };

    let mut missing = Vec::new();
    if !expires(root, |old| old.newer_noncurrent_versions == 0) {
        missing.push(
            "no lifecycle rule expires old versions of all the host's objects: add one with only \
             `NoncurrentVersionExpiration`"
                .to_owned(),
        );
    }
    if !covering(root)
        .iter()
        .any(|rule| rule.expiration.expired_object_delete_marker)
    {
        missing.push(
            "delete markers stay for ever, with the keys of erased accounts: add a rule with \
             `ExpiredObjectDeleteMarker`"
                .to_owned(),
        );
    }
    let checkpoints = format!("{root}{CHECKPOINTS}");
    if !expires(&checkpoints, |old| old.noncurrent_days <= 1) {
        missing.push(format!(
            "the checkpoints gather many versions: add a rule that expires the old versions below \
             `{checkpoints}` after one day"
        ));
    }
    missing
}

/// `rules` is `None` if they cannot be read. `prefix` is the host's, without a final slash.
fn judge(rules: Option<&[Rule]>, prefix: &str, is_versioned: bool) -> Lifecycle {
    let root = if prefix.is_empty() {
        String::new()
    } else {
        format!("{prefix}/")
    };
    for rule in rules.unwrap_or_default() {
        if let Some(harm) = rule.harm(&root) {
            return Lifecycle::Harmful(format!(
                "the lifecycle rule {:?} {harm}: remove that action, or limit the rule to another prefix",
                rule.id
            ));
        }
    }
    let finding = match rules {
        Some(rules) => {
            let missing = missing_rules(rules, &root);
            if !is_versioned || missing.is_empty() {
                return Lifecycle::Safe;
            }
            missing.join("; ")
        }
        None if is_versioned => {
            "its lifecycle rules cannot be read: check that they expire old versions and delete markers, \
             and that none expires or archives current objects"
                .to_owned()
        }
        None => {
            return Lifecycle::Unknown(
                "the lifecycle rules cannot be read: check that none expires or archives current objects".to_owned(),
            );
        }
    };
    Lifecycle::KeepsVersions(format!(
        "the bucket is versioned, and {finding}. Otherwise deleted data stays in the bucket, and a \
         limit on versions per object can stop all backups"
    ))
}

fn parse_rules(xml: &str) -> Option<Vec<Rule>> {
    if xml.is_empty() {
        return Some(Vec::new());
    }
    Some(quick_xml::de::from_str::<Configuration>(xml).ok()?.rules)
}

impl RemoteBucket {
    /// Reads the bucket's versioning and lifecycle rules. May write and delete one scratch object.
    /// Only S3's rules can be read, and Google's responses do not show whether versioning is on.
    pub async fn lifecycle(&self) -> Lifecycle {
        let is_versioned = !matches!(self.provider, ProviderConfig::Google { .. })
            && self.is_versioned().await.unwrap_or(false);
        let xml = self.configuration("lifecycle").await.ok();
        let rules = xml.as_deref().and_then(parse_rules);
        judge(
            rules.as_deref(),
            self.prefix.trim_matches('/'),
            is_versioned,
        )
    }

    async fn is_versioned(&self) -> Result<bool> {
        if let Ok(versioning) = self.configuration("versioning").await {
            return Ok(versioning.contains("<Status>Enabled</Status>"));
        }
        // Without the permission to ask, a version id is the best evidence.
        let bucket = self.open()?;
        let key = format!(
            "{PROBE_PREFIX}/{:x}",
            getrandom::u64().map_err(|error| error.to_string())?
        );
        let written = bucket.store().put(&bucket.path(&key), "".into()).await?;
        bucket.delete(&key).await?;
        Ok(written.version.is_some_and(|version| version != "null"))
    }

    /// The configuration with this name, in XML, or an empty string if there is none.
    /// `object_store` has no such request, but can sign it.
    async fn configuration(&self, name: &str) -> Result<String> {
        let ProviderConfig::S3 {
            region,
            addressing,
            key,
        } = &self.provider
        else {
            return Err("only S3 is supported".into());
        };
        let connector = Connector::new(self.certificates.clone())?;
        let s3 = self.open_s3(
            connector.clone(),
            region.as_deref(),
            *addressing,
            key.as_ref(),
        )?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        let root = Path::default();
        let query = SignedUrlOptions::new().with_query([(name, "")]);
        let url = s3.signed_url_opts(
            request.method().clone(),
            &root,
            Duration::from_secs(60),
            &query,
        );
        *request.uri_mut() = url.await?.as_str().parse()?;
        let client = connector.connect(&client_options(self.allow_http))?;
        let response = client.execute(request).await?;
        match response.status().as_u16() {
            200 => Ok(String::from_utf8(
                response.into_body().bytes().await?.into(),
            )?),
            404 => Ok(String::new()),
            _ => Err("the request was refused".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPIRY: &str = "<Expiration><Days>30</Days></Expiration>";
    const OLD_VERSIONS: &str = "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>";

    fn judge_rule(parts: &[&str], is_versioned: bool) -> Lifecycle {
        let xml = format!(
            "<LifecycleConfiguration xmlns=\"x\"><Rule><Status>Disabled</Status>{EXPIRY}</Rule>\
             <Rule><ID>r</ID><Status>Enabled</Status>{}</Rule></LifecycleConfiguration>",
            parts.concat()
        );
        judge(Some(&parse_rules(&xml).unwrap()), "data/a", is_versioned)
    }

    #[test]
    fn a_rule_is_harmful_if_it_removes_current_objects_of_the_host() {
        let prefix = |prefix| format!("<Filter><Prefix>{prefix}</Prefix></Filter>");
        let transition = |class| {
            format!("<Transition><Days>9</Days><StorageClass>{class}</StorageClass></Transition>")
        };

        for (filter, action, is_harmful) in [
            ("<Filter/>", EXPIRY, true),
            (
                "<Prefix>data</Prefix>",
                "<Expiration><Date>2030-01-01</Date></Expiration>",
                true,
            ),
            (&prefix("data/a/files/"), EXPIRY, true),
            (
                "<Filter><And><Prefix>d</Prefix><ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter>",
                EXPIRY,
                true,
            ),
            (
                "",
                &(transition("STANDARD_IA") + &transition("GLACIER")),
                true,
            ),
            ("", &transition("GLACIER_IR"), false),
            ("<Prefix>logs/</Prefix>", EXPIRY, false),
            (&prefix("data/ab"), EXPIRY, false),
            (
                "<Filter><Tag><Key>temporary</Key><Value>1</Value></Tag></Filter>",
                EXPIRY,
                false,
            ),
            (
                "",
                "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
                false,
            ),
        ] {
            for is_versioned in [false, true] {
                let judged = judge_rule(&[filter, action, OLD_VERSIONS], is_versioned);
                assert_eq!(
                    matches!(judged, Lifecycle::Harmful(_)),
                    is_harmful,
                    "{filter}{action}"
                );
            }
        }
    }

    #[test]
    fn old_versions_must_expire_in_the_whole_prefix() {
        let markers =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        let daily = OLD_VERSIONS.replace('7', "1");
        assert_eq!(judge_rule(&[&daily, markers], true), Lifecycle::Safe);
        let warns = |parts: &[&str], cause| matches!(judge_rule(parts, true), Lifecycle::KeepsVersions(text) if text.contains(cause));
        assert!(warns(&[&daily], "delete markers"));
        assert!(warns(&[OLD_VERSIONS, markers], "data/a/host/checkpoint/"));
        for parts in [
            ["<Prefix>data/a/files/</Prefix>", OLD_VERSIONS],
            [
                "<Filter><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></Filter>",
                OLD_VERSIONS,
            ],
            [
                "",
                &OLD_VERSIONS.replace("NoncurrentDays", "NewerNoncurrentVersions"),
            ],
        ] {
            assert!(warns(&parts, "old versions of all"), "{parts:?}");
        }
    }
}
