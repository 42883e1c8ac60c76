//! Two strangers in every simulation: one enrols an address for a space that others pay for, and one
//! was forwarded an account's checkout. Neither may learn more than the threat model says.

use minca_hosting::pass::pass_body;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::super::card_payers::{PAYER, pay_and_confirm, start_without_address};
use super::super::inbox::Mail;
use super::super::self_service::{confirm_for_space, own_page};
use super::super::user::{User, own_space};
use super::super::world::{MB, World, checkout_on};
use super::Simulation;

const VISITOR: &str = "visitor@mail.example";

/// What each of the other people pays. No balance or quote in whole dollars looks like it.
const AMOUNT: &str = "5.37";

/// The words that would tell who pays, or how.
const ABOUT_PAYMENTS: [&str; 12] = [
    "payment of $5.37",
    "$5.37 a month",
    "Payments and charges",
    "Refund",
    "was disputed",
    "has failed",
    "failed on",
    "is paused",
    "is cancelled",
    "our monthly payment",
    "our payment to",
    "added your payment",
];

/// The words that would tell more than an account's dates.
const ABOUT_ACCOUNTS: [&str; 6] = [
    "&v=",
    ">Balance<",
    "The account stores",
    "stored, 30 days then",
    "IDs start with",
    ", because",
];

pub(super) struct Strangers {
    /// Not the simulation's, so that the strangers do not change the other users' lives.
    rng: StdRng,
    space: ContentId,
    account: User,
    /// The monthly checkouts that were completed.
    monthly: Vec<String>,
    /// The payment links in the latest mails to the visitor and to the payer.
    links: [Option<String>; 2],
}

impl Strangers {
    pub(super) async fn start(world: &mut World, seed: u64) -> Strangers {
        let constitution = own_space(100);
        let strangers = Strangers {
            rng: StdRng::seed_from_u64(seed),
            space: world.found(&constitution),
            account: User::new(101),
            monthly: Vec::new(),
            links: [None, None],
        };

        let url = strangers.checkout(world, true, false).await.unwrap();
        world.deliver(&world.stripe.complete(&url).events).await;
        let body = Object::from([("pass", pass_body(&constitution, None))]).canonical();
        let path = format!("/host/spaces/{}/pass", strangers.space);
        let hosted = world.request(("PUT", &path), &[], String::from_utf8(body).unwrap());
        assert_eq!(hosted.await.0, 200);
        world.resize(strangers.space, 2 * MB).await;
        confirm_for_space(world, strangers.space, VISITOR).await;

        pay_and_confirm(world, &strangers.account, false).await;
        start_without_address(world, &strangers.account).await;
        strangers
    }

    async fn checkout(
        &self,
        world: &World,
        is_for_space: bool,
        is_monthly: bool,
    ) -> Option<String> {
        let body = json!({ "amount": AMOUNT, "method": "checkout", "monthly": is_monthly });
        let path = format!("/host/spaces/{}/pay", self.space);
        let (_, response) = if is_for_space {
            world.request(("POST", &path), &[], body.to_string()).await
        } else {
            self.account.call(world, "POST", "/pay", body).await
        };
        checkout_on(&response).map(str::to_owned)
    }

    /// Lets someone else make a payment for the space and for the account, most of which go wrong.
    pub(super) async fn let_others_pay(&mut self, world: &World) {
        let stripe = &world.stripe;
        for is_for_space in [true, false] {
            let choice = self.rng.random_range(0..8);
            let Some(url) = self.checkout(world, is_for_space, choice == 0).await else {
                continue;
            };
            let events = match choice {
                0 => {
                    self.monthly.push(url.clone());
                    stripe.complete(&url).events
                }
                1 => stripe.start_debit(&url).events,
                2 | 3 => vec![stripe.fail_debit(&stripe.start_debit(&url))],
                4 => vec![stripe.refund(&stripe.complete(&url), 537)],
                5 => vec![stripe.dispute(&stripe.complete(&url))],
                _ => match self.monthly.pop().filter(|url| stripe.is_renewing(url)) {
                    Some(url) if choice == 6 => vec![stripe.fail_renewal(&url)],
                    Some(url) => vec![stripe.pause(&url)],
                    None => continue,
                },
            };
            world.deliver(&events).await;
        }
    }
}

impl Simulation {
    /// Reads every mail and page that the strangers can get.
    pub(super) async fn check_strangers(&mut self, strangers: &mut Strangers) {
        for (index, address) in [VISITOR, PAYER].into_iter().enumerate() {
            let link = &mut strangers.links[index];
            let mut texts = Vec::new();
            for mail in self.world.inbox.take(address) {
                self.count("mail to a stranger");
                if mail.text.contains("/host/pay") {
                    *link = Some(mail.link("/host/pay").to_owned());
                }
                let Mail { subject, text, .. } = mail;
                texts.extend([subject, text]);
            }

            let world = &self.world;
            if let Some(link) = link {
                texts.push(world.page(link).await);
            }
            let mut secrets = ABOUT_PAYMENTS.to_vec();
            if address == PAYER {
                secrets.extend(ABOUT_ACCOUNTS);
                let public = format!("/host/pay?space={}", strangers.account.space);
                texts.push(world.page(&public).await);
            } else {
                texts.push(
                    world
                        .page(&format!("/host/pay?space={}", strangers.space))
                        .await,
                );
                texts.push(world.page(&own_page(world, VISITOR).await).await);
                world.stripe.take_requests();
                strangers.checkout(world, true, true).await;
                let requests = world.stripe.take_requests().into_iter();
                texts.extend(requests.flat_map(|request| request.params.into_values()));
            }

            for text in texts {
                let leak = secrets.iter().find(|secret| text.contains(**secret));
                assert_eq!(leak, None, "{address} reads {text}: seed {}", self.seed);
            }
        }
    }
}
