//! Follows any id in Stripe's dashboard to the metadata that names a subscription.

use minca_record::file_name::encode_uri_component;
use serde_json::Value;

use super::{Stripe, events};
use crate::providers::payments::ProviderError;

impl Stripe {
    /// Returns the metadata of the payment or monthly payment to which the object `id` belongs, or
    /// null if there is none.
    pub(super) async fn metadata_of(&self, id: &str) -> Result<Value, ProviderError> {
        let intent = match id.split_once('_').map(|(prefix, _)| prefix) {
            Some("pi") => id.into(),
            // `py` is a charge by another method than a card.
            Some("ch" | "py") => self.retrieve("charges", id).await?["payment_intent"].clone(),
            Some("sub") => return Ok(self.retrieve("subscriptions", id).await?["metadata"].clone()),
            Some("cs") => {
                let session = self.retrieve("checkout/sessions", id).await?;
                let owner = match session["subscription"].as_str() {
                    Some(renewal) => self.retrieve("subscriptions", renewal).await?,
                    None => session,
                };
                return Ok(owner["metadata"].clone());
            }
            Some("in") => {
                let invoice = self.retrieve("invoices", id).await?;
                let metadata = &events::subscription_details(&invoice)["metadata"];
                if !metadata.is_null() {
                    return Ok(metadata.clone());
                }
                // The invoice of a single payment has no metadata.
                let paid = self.first("invoice_payments", &[("invoice", id)]).await?;
                paid["payment"]["payment_intent"].clone()
            }
            _ => Value::Null,
        };
        let Some(intent) = intent.as_str() else {
            return Ok(Value::Null);
        };

        let paid = self.find_payment(intent).await?;
        let owner = if paid["mode"] == "payment" {
            &paid
        } else {
            events::subscription_details(&paid)
        };
        Ok(owner["metadata"].clone())
    }

    async fn retrieve(&self, path: &str, id: &str) -> Result<Value, ProviderError> {
        let url = self.url(&format!("{path}/{}", encode_uri_component(id)));
        self.send(self.client.get(url)).await
    }
}
