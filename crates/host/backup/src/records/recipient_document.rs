//! A confirmed reminder address. The database and the bucket hold the same encrypted document.

use billing::document::BucketSecret;
use billing::reminder::{EmailAddress, Progress, Stage};
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::RecipientRow;

/// The error of encrypting a document: either the system's random number generator or the encoding
/// failed.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// How many mails a recipient remembers. A lapse and its deletion take about eight.
const MAX_MAILS: usize = 20;

/// A confirmed email address that receives the reminders of one subscription.
#[derive(Clone, Serialize, Deserialize)]
pub struct Recipient {
    #[serde(with = "subscription_id")]
    pub subscription: SubscriptionId,
    pub address: EmailAddress,
    /// See [`RecipientRow::source`].
    pub source: String,
    pub revision: u64,
    pub progress: Progress,
    /// Its latest mails, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mails: Vec<SentMail>,
}

/// A reminder that the SMTP server has answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SentMail {
    /// In seconds since 1970.
    pub at: u64,
    pub subject: String,
    /// Whether the server reported that the mailbox does not exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bounced: bool,
}

/// A request for reminders, in the format of the protocol's reference implementation.
#[derive(Deserialize)]
pub(super) struct ReferenceRequest {
    #[serde(with = "subscription_id")]
    subscription: SubscriptionId,
    email: String,
    confirmed: bool,
    /// The mails sent, oldest first, each as `<stage>:<paidUntil>`.
    sent: Vec<String>,
}

impl Recipient {
    /// Creates a recipient that has not been sent a reminder yet.
    pub fn new(subscription: SubscriptionId, address: EmailAddress, source: String) -> Recipient {
        Recipient {
            subscription,
            address,
            source,
            revision: 0,
            progress: Progress::default(),
            mails: Vec::new(),
        }
    }

    /// Remembers `mail`. It replaces a bounce of the same mail, which is tried again daily.
    pub fn record_mail(&mut self, mail: SentMail) {
        self.mails
            .pop_if(|last| last.has_bounced && last.subject == mail.subject);
        self.mails.push(mail);
        self.mails
            .drain(..self.mails.len().saturating_sub(MAX_MAILS));
    }

    /// Decrypts the document of recipient `id`.
    pub fn open(id: &ContentId, sealed: &[u8], secret: &BucketSecret) -> Option<Recipient> {
        serde_json::from_slice(&secret.decrypt(&label(id), sealed)?).ok()
    }

    /// Encrypts the document for recipient `id`.
    pub fn seal(&self, id: &ContentId, secret: &BucketSecret) -> Result<Vec<u8>, Error> {
        encrypt_document(secret, &label(id), &serde_json::to_vec(self)?)
    }

    /// Returns the token for unsubscribe links. It depends only on the subscription and the
    /// address, so the links in old mails keep working if the address is confirmed again.
    pub fn unsubscribe_token(&self, secret: &BucketSecret) -> String {
        let name = format!(
            "unsubscribe {} {}",
            self.subscription,
            self.address.as_str()
        );
        base64url::encode(&secret.keyed_hash(&name)[..18])
    }

    /// Returns a keyed hash of `address`, for [`RecipientRow::address_key`].
    pub fn address_key(address: &EmailAddress, secret: &BucketSecret) -> ContentId {
        ContentId::from_digest(secret.keyed_hash(&format!("address {}", address.as_str())))
    }

    /// Like [`Recipient::address_key`], for an address that was given at a checkout. It has another
    /// key, so that no lookup of a subscriber's address finds it.
    pub fn payer_key(address: &EmailAddress, secret: &BucketSecret) -> ContentId {
        ContentId::from_digest(secret.keyed_hash(&format!("payer {}", address.as_str())))
    }

    /// Builds the database row of recipient `id`, whose encrypted document is `sealed`.
    pub fn to_row(&self, id: ContentId, sealed: Vec<u8>, secret: &BucketSecret) -> RecipientRow {
        RecipientRow {
            id,
            unsubscribe_key: ContentId::of(self.unsubscribe_token(secret).as_bytes()),
            address_key: if self.progress.is_payer() {
                Recipient::payer_key(&self.address, secret)
            } else {
                Recipient::address_key(&self.address, secret)
            },
            subscription: self.subscription,
            source: self.source.clone(),
            revision: self.revision,
            sealed,
        }
    }
}

impl ReferenceRequest {
    /// Converts the request to a [`Recipient`]. Returns `None` if the address is unconfirmed or
    /// unsupported.
    pub(super) fn into_recipient(self) -> Option<Recipient> {
        let address = self.email.try_into().ok().filter(|_| self.confirmed)?;
        let mut recipient = Recipient::new(self.subscription, address, String::new());
        let stage = match self.sent.last().and_then(|sent| sent.split_once(':')) {
            Some(("14", _)) => Stage::FirstWarning,
            Some(("3", _)) => Stage::LastWarning,
            Some(("grace", _)) => Stage::RanOut,
            _ => Stage::New,
        };
        recipient.progress = Progress::at(stage);
        Some(recipient)
    }
}

fn label(id: &ContentId) -> String {
    format!("recipient {id}")
}

/// Encrypts `plaintext` with a random nonce.
pub fn encrypt_document(
    secret: &BucketSecret,
    label: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, Error> {
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce)?;
    Ok(secret.encrypt(label, plaintext, nonce)?)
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
