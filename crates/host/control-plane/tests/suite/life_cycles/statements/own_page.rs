//! Uses the page that a confirmed address can ask for, and compares it with what staff see.

use billing::statement::ServiceState;
use control_plane::wording::{FormatMoney, FormatNumber};
use serde_json::Value;

use super::super::inbox::quoted_dollars;
use super::super::self_service::{href, own_page, post, remove_address, with_address};
use super::checks::fact;
use super::mails::assert_dates;
use super::{Life, Outcome, Simulation};

impl Simulation {
    /// The link to the subscription's page, while the first address is confirmed.
    async fn own_link(&self, life: &Life) -> Option<String> {
        let user = &life.user;
        let addresses = self.world.service.addresses_of(&user.id()).await.unwrap();
        addresses.contains(&user.address).then_some(())?;
        Some(own_page(&self.world, &user.address).await)
    }

    pub(super) async fn cancel_on_own_page(&mut self, life: &mut Life) -> Option<&'static str> {
        let is_running = |url: &str| self.world.stripe.is_renewing(url);
        life.checkouts
            .iter()
            .find(|checkout| is_running(&checkout.url))?;
        let page = self.world.page(&self.own_link(life).await?).await;
        let link = href(&page, "cancel=")?;
        assert_eq!(post(&self.world, &link).await.0, 200);

        let session = link.rsplit("cancel=").next()?.replace("sub_", "/cs_");
        let mut checkouts = life.checkouts.iter_mut();
        let cancelled = checkouts.find(|checkout| checkout.url.ends_with(&session));
        cancelled.unwrap().is_withdrawn = true;
        life.awaited
            .push("The monthly payment of $10 is cancelled".to_owned());
        Some("cancellation")
    }

    pub(super) async fn change_second_address(&mut self, life: &mut Life) -> Option<&'static str> {
        if self.stored(life) == 0 || !life.awaited.is_empty() {
            return None;
        }
        if let Some(second) = life.second.take() {
            let link = own_page(&self.world, &second.address).await;
            assert_eq!(remove_address(&self.world, &second).await.0, 200);
            assert!(self.world.page(&link).await.contains("address was removed"));
            return Some("removed address");
        }

        let address = format!(
            "other{}-{}@mail.example",
            life.user.number,
            life.history.len()
        );
        let second = with_address(&life.user, &address);
        second.confirm_address(&self.world).await;
        life.second = Some(second);
        life.awaited.push(format!("{address} also gets"));
        Some("new address")
    }

    pub(super) async fn check_own_page(&mut self, life: &Life, view: &Value) {
        let Some(link) = self.own_link(life).await else {
            return;
        };
        self.count("own page");
        let page = self.world.page(&link).await;
        let context = format!("{page}, {view}: {}", self.context(life));

        let state = ServiceState::parse(view["state"].as_str().unwrap()).unwrap();
        assert!(
            page.contains(&format!(">{}<", state.describe())),
            "{context}"
        );
        let balance = view["balance"].as_i64().unwrap().dollars(2);
        assert_eq!(fact(&page, "Balance"), Some(&*balance), "{context}");
        let paid_until = view["paid_until"]
            .as_u64()
            .filter(|at| *at > 0)
            .map(u64::long_date);
        assert_eq!(
            fact(&page, "Paid until"),
            paid_until.as_deref(),
            "{context}"
        );
        let payments = view["monthly_payments"].as_array().unwrap();
        assert_eq!(
            page.matches(" a month</strong>").count(),
            payments.len(),
            "{context}"
        );

        let notices = view["notices"].as_array().unwrap();
        let paragraphs = page
            .split("<p")
            .filter(|text| text.contains("is kept until"));
        assert_eq!(paragraphs.clone().count(), notices.len(), "{context}");
        for (paragraph, notice) in paragraphs.zip(notices) {
            assert_dates(paragraph, notice, &context);
        }
        if state == ServiceState::Lapsed && notices.len() == 1 {
            let date = view["delete_at"].as_u64().map(u64::long_date);
            assert_eq!(fact(&page, "Data kept until"), date.as_deref(), "{context}");
        }
        if let Some(dollars) = quoted_dollars(&page) {
            let payment = self
                .world
                .page(&href(&page, "/host/pay").expect(&context))
                .await;
            assert_eq!(quoted_dollars(&payment), Some(dollars), "{context}");
        }

        let size = page.split_once("data-label=\"Size\" class=\"number\">");
        let size = size.and_then(|(_, rest)| rest.split('<').next());
        assert_eq!(
            size.unwrap_or(&0_u64.size()),
            self.stored(life).size(),
            "{context}"
        );

        let is_pending = life.checkouts.iter().any(|checkout| {
            !checkout.is_monthly && matches!(checkout.outcome, Outcome::Pending(_))
        });
        assert_eq!(
            page.contains("do not make it again"),
            is_pending,
            "{context}"
        );
    }
}
