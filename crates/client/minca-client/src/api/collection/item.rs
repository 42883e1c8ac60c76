//! [`Item`], a record that was read as an app's type.

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::links;
use serde::de::DeserializeOwned;

use crate::model::space::OpenedBody;
use crate::model::typed::from_body;
use crate::replica::Record;
use crate::reports::{Unfit, UnfitReason};
use crate::storage::files::SealedFile;

/// A version of a record, with its body as a `T`.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Item<T> {
    /// The record key, which no edit changes.
    pub key: String,
    /// The content.
    pub value: T,
    /// The id of this version.
    pub version: ContentId,
    /// The account that created the record. [`Members::profiles`](crate::Members::profiles) has the
    /// display names.
    pub creator: Did,
    /// The account that wrote this version.
    pub author: Did,
    /// When the record was created, by the creator's clock.
    pub created_at: UnixTime,
    /// When this version was written, by the author's clock.
    pub updated_at: UnixTime,
    /// The links to other records.
    pub links: Vec<Link>,
    /// The attached files, including those in members that `T` does not know.
    pub files: Vec<SealedFile>,
    /// See [`Record::is_unchecked`].
    pub is_unchecked: bool,
}

impl<T> Item<T> {
    /// Returns the key that the first link with the role `rel` points to.
    pub fn link(&self, rel: &str) -> Option<&str> {
        let link = self.links.iter().find(|link| link.rel == rel)?;
        Some(&link.to)
    }
}

impl<T: DeserializeOwned> TryFrom<Record> for Item<T> {
    type Error = Unfit;

    fn try_from(record: Record) -> Result<Item<T>, Unfit> {
        Ok(Item {
            value: read_value(&record)?,
            key: record.key,
            version: record.id,
            creator: record.creator,
            author: record.author,
            created_at: record.created_at,
            updated_at: record.updated_at,
            links: record.links.iter().filter_map(Link::from_json).collect(),
            files: record.files,
            is_unchecked: record.is_unchecked,
        })
    }
}

pub(super) fn read_value<T: DeserializeOwned>(record: &Record) -> Result<T, Unfit> {
    let value = match &record.body {
        OpenedBody::Body(body) => {
            from_body(body).map_err(|error| UnfitReason::Mismatch(error.to_string()))
        }
        OpenedBody::Stub | OpenedBody::Deleted => Err(UnfitReason::Stub),
        OpenedBody::Unreadable => Err(UnfitReason::Unreadable),
    };
    value.map_err(|reason| Unfit {
        record: Box::new(record.clone()),
        reason,
    })
}

/// A link to another record of the same space (02 §5). A private space encrypts its links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The link's role, of the form `[a-z][a-zA-Z0-9]{0,63}`.
    pub rel: String,
    /// The target's key. The target need not exist.
    pub to: String,
}

impl Link {
    /// Creates a link. The write that uses it checks its form.
    pub fn new(rel: impl Into<String>, to: impl Into<String>) -> Link {
        Link {
            rel: rel.into(),
            to: to.into(),
        }
    }

    fn from_json(value: &Value) -> Option<Link> {
        links::Link::from_json(value).map(|link| Link::new(link.rel, link.to))
    }
}

impl From<&Link> for Value {
    fn from(link: &Link) -> Value {
        Object::from([("rel", link.rel.as_str()), ("to", link.to.as_str())]).into()
    }
}
