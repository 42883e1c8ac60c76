//! What can go wrong with a bucket.

use object_store::path::Path;

/// Why the bucket did not do what it was asked. No message holds a key.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BucketError {
    /// The prefix can't come before keys.
    #[error(
        "invalid bucket prefix: segments must be separated by a single `/` and must not be `.` or `..`"
    )]
    Prefix,
    /// There is no such object.
    #[error("the object was not found in the bucket")]
    NotFound,
    /// The bucket refuses the host.
    #[error("the bucket denied access: {0}")]
    Denied(String),
    /// The bucket did not answer, or not as it should. Worth trying again.
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
    /// There is no such upload of a file any more, or not all of the parts named: it is to be
    /// begun anew.
    #[error("the multipart upload no longer exists in the bucket, or parts are missing")]
    NoUpload,
    /// A segment's bytes are not those its name was made of, or more than a segment
    /// has: half written or damaged (05 §16.4).
    #[error("a segment in the bucket is corrupt: its content does not match its name")]
    BadSegment,
    /// A document of the host's is not one.
    #[error("invalid document in the bucket: {0}")]
    BadDocument(&'static str),
    /// The database could not record the checkpoint that precedes a change. Worth retrying.
    #[error("the bucket was not changed because {0}")]
    Checkpoint(String),
}

impl BucketError {
    /// Of what went wrong at a key.
    pub(crate) fn of(error: object_store::Error, key: &Path) -> Self {
        use object_store::Error;
        match error {
            Error::NotFound { .. } if !is_of_the_bucket(&error) => Self::NotFound,
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                Self::Denied(describe(&error, key))
            }
            Error::Generic { .. } if told(&error).contains(NO_KEY) => Self::NotFound,
            _ => Self::Unavailable(describe(&error, key)),
        }
    }

    /// As [`BucketError::of`], of an upload in parts.
    pub(crate) fn of_upload(error: object_store::Error, key: &Path) -> Self {
        let text = told(&error);
        let is_gone = NO_UPLOAD.iter().any(|code| text.contains(code));
        match Self::of(error, key) {
            Self::NotFound => Self::NoUpload,
            _ if is_gone => Self::NoUpload,
            other => other,
        }
    }
}

/// What S3 and Google, and Azure, say where an upload or a part of it isn't there.
const NO_UPLOAD: [&str; 3] = ["NoSuchUpload", "InvalidPart", "InvalidBlockList"];

/// What Garage says of each key that isn't there when many are deleted at once; at S3 they count
/// as deleted.
const NO_KEY: &str = "NoSuchKey";

/// What S3 and Google, and Azure, call a bucket that isn't there.
pub(crate) const NO_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];

/// Whether not the object is missing but all of them: no reason to take one for deleted, or
/// never written.
fn is_of_the_bucket(error: &object_store::Error) -> bool {
    let text = told(error);
    NO_BUCKET.iter().any(|code| text.contains(code))
}

/// The cause and remedy, followed by the provider's message without identifiers.
pub(crate) fn describe(error: &object_store::Error, key: &Path) -> String {
    let details = without_ids(error, key);
    match crate::diagnosis::diagnose(error) {
        Some(diagnosis) => format!("{diagnosis} ({details})"),
        None => details,
    }
}

/// Parts shorter than this name no space, writer or segment.
const SHORTEST_ID: usize = 16;

/// What went wrong, in the vendor's words, with what may name something left out: the
/// parts of the key, and whatever else looks like an id, since what went wrong in a
/// listing may be at any key below. Ours are of letters, digits, `-` and `.`, so no vendor
/// spells them otherwise.
fn without_ids(error: &object_store::Error, key: &Path) -> String {
    let mut text = told(error);
    for part in key.parts() {
        if part.as_ref().len() >= SHORTEST_ID {
            text = text.replace(part.as_ref(), "…");
        }
    }
    let mut clean = String::with_capacity(text.len());
    for piece in text.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
        if word.len() >= SHORTEST_ID && has_digit {
            clean.push('…');
            clean.push_str(&piece[word.len()..]);
        } else {
            clean.push_str(piece);
        }
    }
    clean
}

/// An error with what is behind it: that a connection failed is one, and why another.
pub(crate) fn told(error: &object_store::Error) -> String {
    let mut text = vendors_words(&error.to_string());
    let mut behind = std::error::Error::source(error);
    while let Some(cause) = behind {
        let words = vendors_words(&cause.to_string());
        if !text.contains(&words) {
            text.push_str(": ");
            text.push_str(&words);
        }
        behind = cause.source();
    }
    text
}

/// What S3, Google and Azure say in words when they refuse something.
const WORDS: [&str; 3] = ["Code", "Message", "Details"];

/// An error's text, with the document a vendor answered cut down to its words. The rest
/// tells a person nothing, and may spell a key in ways that don't look like one: S3 gives
/// what it expected to be signed as bytes in hexadecimal.
fn vendors_words(text: &str) -> String {
    let documents = ["<?xml", "<Error"].map(|start| text.find(start));
    let Some(start) = documents.into_iter().flatten().min() else {
        return text.trim_end().to_owned();
    };
    let (before, document) = text.split_at(start);
    let words: Vec<&str> = WORDS
        .iter()
        .filter_map(|name| {
            let (_, rest) = document.split_once(&format!("<{name}>"))?;
            // Azure has its request's id and time on lines of their own.
            rest.split_once('<')?.0.trim().lines().next()
        })
        .collect();
    format!("{before}{}", words.join(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_the_vendors_words_and_loses_the_ids() {
        let key = Path::from(
            "b5kffn5gz7liyc4d5oyrsdxdnfvn3rxcwpmglsqucm72rvhosiima/0123456789abcdef0123456789abcdef/000001-10773071eecc244b.seg",
        );
        let error = object_store::Error::Generic {
            store: "S3",
            source: format!("PUT https://s3.example/bucket/{key}: 503 SlowDown").into(),
        };
        let text = BucketError::of(error, &key).to_string();
        assert!(
            text.contains("503 SlowDown") && text.contains("https://s3.example/bucket/"),
            "{text}"
        );
        for part in key.parts() {
            assert!(!text.contains(part.as_ref()), "{text}");
        }
    }

    #[test]
    fn a_listing_that_fails_names_nothing_it_came_upon() {
        let below = "b5kffn5gz7liyc4d5oyrsdxdnfvn3rxcwpmglsqucm72rvhosiima/0123456789abcdef0123456789abcdef/000001-10773071eecc244b.seg";
        let error = object_store::Error::Generic {
            store: "S3",
            source: format!("ServiceUnavailableNow at `{below}`").into(),
        };
        let text = BucketError::of(error, &Path::from("host")).to_string();
        assert!(text.contains("ServiceUnavailableNow at `"), "{text}");
        for part in ["b5kffn5gz7", "0123456789abcdef", "10773071eecc244b"] {
            assert!(!text.contains(part), "{text}");
        }
    }

    #[test]
    fn of_a_vendors_document_its_words_are_told_and_no_more() {
        let document = "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code>\
            <Message>The request signature we calculated does not match.</Message>\
            <CanonicalRequestBytes>50 55 54 0a 2f 62 35</CanonicalRequestBytes></Error>";
        let error = object_store::Error::Generic {
            store: "S3",
            source: format!("403 Forbidden: {document}").into(),
        };
        assert_eq!(
            told(&error),
            "Generic S3 error: 403 Forbidden: SignatureDoesNotMatch: \
             The request signature we calculated does not match."
        );
    }

    #[test]
    fn what_is_behind_an_error_is_told_too() {
        #[derive(Debug, thiserror::Error)]
        #[error("error sending request")]
        struct Sending(#[source] std::io::Error);
        let refused = std::io::Error::other("connection refused");
        let error = object_store::Error::Generic {
            store: "S3",
            source: Box::new(Sending(refused)),
        };
        assert_eq!(
            told(&error),
            "Generic S3 error: error sending request: connection refused"
        );
    }

    #[test]
    fn refusals_are_told_from_what_may_pass() {
        let key = Path::from("a");
        let denied = object_store::Error::PermissionDenied {
            path: "a".to_owned(),
            source: "no".into(),
        };
        assert!(matches!(
            BucketError::of(denied, &key),
            BucketError::Denied(_)
        ));
        let missing = object_store::Error::NotFound {
            path: "a".to_owned(),
            source: "no".into(),
        };
        assert!(matches!(
            BucketError::of(missing, &key),
            BucketError::NotFound
        ));
        let no_bucket = object_store::Error::NotFound {
            path: "a".to_owned(),
            source: "<Error><Code>NoSuchBucket</Code></Error>".into(),
        };
        assert!(matches!(
            BucketError::of(no_bucket, &key),
            BucketError::Unavailable(_)
        ));
        let gone_before = object_store::Error::Generic {
            store: "S3",
            source: "DeleteObjects request failed for key a: Key not found (code: NoSuchKey)"
                .into(),
        };
        assert!(matches!(
            BucketError::of(gone_before, &key),
            BucketError::NotFound
        ));
    }
}
