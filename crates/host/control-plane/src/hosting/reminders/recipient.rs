//! Confirmed addresses. The database and the bucket hold the same encrypted document.

use bucket::{Bucket, RecipientBackup};
use futures::TryStreamExt;
use jobs::Error;
use minca_hosting::document::BucketSecret;
use minca_hosting::reminder::{EmailAddress, Progress, Stage};
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{RecipientRow, Store};

use crate::hosting::{RestoreError, SubscriptionService};

/// One address of one subscription.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Recipient {
    #[serde(with = "subscription_id")]
    pub(super) subscription: SubscriptionId,
    pub(super) address: EmailAddress,
    /// See [`RecipientRow::source`].
    pub(super) source: String,
    pub(super) revision: u64,
    pub(super) progress: Progress,
}

/// The reference host's document.
#[derive(Deserialize)]
struct ReferenceRequest {
    #[serde(with = "subscription_id")]
    subscription: SubscriptionId,
    email: String,
    confirmed: bool,
    /// The mails sent, oldest first, each as `<stage>:<paidUntil>`.
    sent: Vec<String>,
}

impl Recipient {
    /// A recipient that has received no reminder.
    pub(super) fn new(
        subscription: SubscriptionId,
        address: EmailAddress,
        source: String,
    ) -> Recipient {
        Recipient {
            subscription,
            address,
            source,
            revision: 0,
            progress: Progress::default(),
        }
    }

    /// Decrypts the document of recipient `id`.
    pub(super) fn open(id: &ContentId, sealed: &[u8], secret: &BucketSecret) -> Option<Recipient> {
        serde_json::from_slice(&secret.decrypt(&label(id), sealed)?).ok()
    }

    pub(super) fn seal(&self, id: &ContentId, secret: &BucketSecret) -> Result<Vec<u8>, Error> {
        encrypt(secret, &label(id), &serde_json::to_vec(self)?)
    }

    /// The same for every confirmation of this address, so that the links in old mails keep working.
    pub(super) fn unsubscribe_token(&self, secret: &BucketSecret) -> String {
        let name = format!(
            "unsubscribe {} {}",
            self.subscription,
            self.address.as_str()
        );
        base64url::encode(&secret.keyed_hash(&name)[..18])
    }

    /// A row that is not backed up.
    pub(super) fn to_row(
        &self,
        id: ContentId,
        sealed: Vec<u8>,
        secret: &BucketSecret,
    ) -> RecipientRow {
        RecipientRow {
            id,
            unsubscribe_key: ContentId::of(self.unsubscribe_token(secret).as_bytes()),
            subscription: self.subscription,
            source: self.source.clone(),
            revision: self.revision,
            is_backed_up: false,
            sealed: Some(sealed),
        }
    }
}

impl ReferenceRequest {
    /// `None` if the address is unconfirmed or unsupported.
    fn into_recipient(self) -> Option<Recipient> {
        let address = self.email.try_into().ok().filter(|_| self.confirmed)?;
        let mut recipient = Recipient::new(self.subscription, address, String::new());
        recipient.progress.stage = match self.sent.last().and_then(|sent| sent.split_once(':')) {
            Some(("14", _)) => Stage::FirstWarning,
            Some(("3", _)) => Stage::LastWarning,
            Some(("grace", _)) => Stage::RanOut,
            _ => Stage::New,
        };
        Some(recipient)
    }
}

fn label(id: &ContentId) -> String {
    format!("recipient {id}")
}

/// Encrypts `plaintext` with a random nonce.
pub(super) fn encrypt(
    secret: &BucketSecret,
    label: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, Error> {
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce)?;
    Ok(secret.encrypt(label, plaintext, nonce)?)
}

impl SubscriptionService {
    /// Writes a recipient's current document or its tombstone, unless it is backed up.
    pub(super) async fn back_up_recipient(&self, id: &ContentId) -> Result<(), Error> {
        if let Some(row) = self.store.recipient(id).await?
            && !row.is_backed_up
        {
            self.bucket.put_recipient(id, row.sealed).await?;
            self.store
                .mark_recipient_backed_up(id, row.revision)
                .await?;
        }
        Ok(())
    }
}

/// Merges the bucket's recipients into the database. Returns the number of unreadable documents.
pub(in crate::hosting) async fn restore_recipients(
    store: &Store,
    bucket: &Bucket,
    secret: &BucketSecret,
) -> Result<u64, RestoreError> {
    let (mut backups, mut unreadable) = (bucket.list_recipients(), 0);
    while let Some((id, backup)) = backups.try_next().await? {
        let row = match backup {
            RecipientBackup::Removed => {
                store.remove_recipients(&id).await?;
                continue;
            }
            RecipientBackup::Sealed(sealed) => {
                Recipient::open(&id, &sealed, secret).map(|recipient| RecipientRow {
                    is_backed_up: true,
                    ..recipient.to_row(id, sealed.to_vec(), secret)
                })
            }
            RecipientBackup::Reference(json) => {
                match serde_json::from_slice(&json).map(ReferenceRequest::into_recipient) {
                    Ok(Some(recipient)) => {
                        let sealed = recipient.seal(&id, secret).ok();
                        sealed.map(|sealed| recipient.to_row(id, sealed, secret))
                    }
                    Ok(None) => continue,
                    Err(_) => None,
                }
            }
        };
        match row {
            Some(row) => store.restore_recipient(&row).await?,
            None => unreadable += 1,
        }
    }
    Ok(unreadable)
}

mod subscription_id {
    use minca_hosting::subscription::SubscriptionId;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &SubscriptionId, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<SubscriptionId, D::Error> {
        SubscriptionId::parse(&String::deserialize(from)?).map_err(Error::custom)
    }
}
