//! The leader's job: scans the confirmed addresses, sends the mails that are due, and completes
//! their backups.
//!
//! A sender claims the recipient in the database, sends, and records the mail. The claim excludes a
//! second leader. If the sender dies or loses its connection after the server accepted the mail but
//! before that is recorded, the mail is sent again with the same `Message-ID`: a duplicate does less
//! harm than a missed warning.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Next, Queue, Runner};
use minca_hosting::reminder::{Reminder, Step};
use minca_record::content_id::ContentId;
use store::{ListedRecipient, quota_usage};
use tokio::time::{Instant, sleep, timeout_at};

use super::mailer::{Mailer, kind};
use crate::hosting::service::{PAGE_SIZE, SubscriptionService};
use crate::smtp::SmtpError;
use bucket::Recipient;

const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Covers [`SEND_TIMEOUT`], and a database failover before the mail is recorded.
const CLAIM_DURATION: Duration = Duration::from_secs(5 * 60);
const RECORD_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Recipients are scanned less often than usage is reviewed, because a scan reads all of them.
const ROUNDS_PER_SCAN: u32 = 5;

const MAX_BACKOFF: Duration = Duration::from_secs(30 * 60);

#[derive(Clone)]
struct Context {
    service: Arc<SubscriptionService>,
    mailer: Arc<Mailer>,
    /// Holds each recipient at most once.
    deliveries: Queue<ContentId>,
    /// Separate, so that an SMTP outage delays no backup and a bucket outage no mail.
    backups: Queue<ContentId>,
}

/// Spawns the jobs, if the host sends mail.
pub(in crate::hosting) fn spawn_delivery(runner: &Runner, service: &Arc<SubscriptionService>) {
    let Some(mailer) = service.mailer.clone() else {
        return;
    };
    let context = Context {
        service: Arc::clone(service),
        mailer,
        deliveries: Queue::default(),
        backups: Queue::default(),
    };
    let interval = service.review_interval;
    let job = |name| {
        let job = Job::new(name).concurrency(4).timeout(2 * CLAIM_DURATION);
        job.backoff(interval.min(MAX_BACKOFF), MAX_BACKOFF)
    };
    runner.spawn(job("reminder"), &context.deliveries, context.clone(), step);
    runner.spawn(
        job("reminder_backup"),
        &context.backups,
        context.clone(),
        back_up,
    );
    runner.spawn_periodic(
        Job::new("reminder_scan"),
        interval * ROUNDS_PER_SCAN,
        context,
        scan,
    );
}

/// Queues the recipients with pending work. Takes three queries per page of recipients.
async fn scan(context: Context) -> Result<(), Error> {
    let service = &context.service;
    let (now, mut last) = (service.billing_time().await?, None);
    loop {
        let page = service.store.recipients(last.as_ref(), PAGE_SIZE).await?;
        for ListedRecipient {
            row,
            subscription,
            notice_until,
        } in &page
        {
            if !row.is_backed_up {
                context.backups.trigger(row.id);
            }
            let Some(sealed) = &row.sealed else { continue };
            // An unreadable recipient is queued too, so that its error is reported.
            let is_due =
                Recipient::open(&row.id, sealed, &service.secret).is_none_or(|recipient| {
                    recipient.progress.next_step(
                        subscription.as_ref(),
                        *notice_until,
                        &service.policy,
                        now,
                    ) != Step::Wait
                });
            if is_due {
                context.deliveries.trigger(row.id);
            }
        }
        if page.len() < PAGE_SIZE {
            return Ok(());
        }
        last = page.last().map(|listed| listed.row.id);
    }
}

async fn back_up(context: Context, id: ContentId) -> Result<Next, Error> {
    context.service.back_up_recipient(&id).await?;
    Ok(Next::Done)
}

/// Performs one recipient's next step, from freshly read rows.
async fn step(context: Context, id: ContentId) -> Result<Next, Error> {
    let service = &context.service;
    let Some(sealed) = service
        .store
        .recipient(&id)
        .await?
        .and_then(|row| row.sealed)
    else {
        return Ok(Next::Done);
    };
    let recipient = Recipient::open(&id, &sealed, &service.secret)
        .ok_or("a reminder address in the database is damaged or has a newer format")?;
    let subscription = service.store.subscription(&recipient.subscription).await?;
    let now = service.billing_time().await?;
    let mut notice_until = None;
    if let Some(carry) = subscription.as_ref().and_then(|found| found.carry.as_ref()) {
        let (usage, report) =
            quota_usage(&service.store, &service.policy, &carry.space, now).await?;
        notice_until = usage
            .notice
            .filter(|_| report.needs_notice)
            .map(|notice| notice.until);
    }
    let seal = |progress| {
        let next = Recipient {
            revision: recipient.revision + 1,
            progress,
            ..recipient.clone()
        };
        next.seal(&id, &service.secret)
    };
    match recipient
        .progress
        .next_step(subscription.as_ref(), notice_until, &service.policy, now)
    {
        Step::Wait => return Ok(Next::Done),
        Step::Remove => drop(service.store.remove_recipients(&id).await?),
        Step::Record(progress) => {
            let sealed = seal(progress)?;
            service
                .store
                .update_recipient(&id, recipient.revision, &sealed)
                .await?;
        }
        Step::Send(reminder, progress) => {
            let sealed = seal(progress)?;
            // A task of its own, so that the end of the term cannot cancel it between sending and
            // recording. It ends with the claim at the latest.
            let task = tokio::spawn(deliver(context.clone(), id, recipient, reminder, sealed));
            if !task.await?? {
                return Ok(Next::Done);
            }
        }
    }
    context.backups.trigger(id);
    Ok(Next::Continue)
}

/// Sends one mail and then stores `sealed`. Returns false if the recipient could not be claimed.
async fn deliver(
    context: Context,
    id: ContentId,
    recipient: Recipient,
    reminder: Reminder,
    sealed: Vec<u8>,
) -> Result<bool, Error> {
    let Context {
        service, mailer, ..
    } = &context;
    let (store, revision, start) = (&service.store, recipient.revision, Instant::now());
    let email = mailer.reminder(&id, &recipient, reminder, &service.secret)?;
    if !store
        .claim_recipient(&id, revision, CLAIM_DURATION.as_secs())
        .await?
    {
        return Ok(false);
    }
    let mut session = None;
    let send = async {
        session
            .insert(mailer.smtp.connect().await?)
            .send(email)
            .await
    };
    let result = timeout_at(start + SEND_TIMEOUT, Box::pin(send)).await;
    let result = result.unwrap_or(Err(SmtpError::Timeout));
    service.count_mail(kind(&reminder), &result);
    let record = || async {
        match &result {
            Ok(()) => store.update_recipient(&id, revision, &sealed).await,
            Err(SmtpError::RecipientRejected) => store.remove_recipients(&id).await.map(drop),
            Err(_) => store.release_recipient(&id, revision).await,
        }
    };
    while let Err(error) = record().await {
        if start.elapsed() >= CLAIM_DURATION {
            return Err(error.into());
        }
        sleep(RECORD_RETRY_DELAY).await;
    }
    if let Some(session) = session {
        session.close().await;
    }
    match result {
        Ok(()) => Ok(true),
        Err(SmtpError::RecipientRejected) => {
            tracing::warn!("removed a reminder address: the SMTP server reports no such mailbox");
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}
