//! Handles every form that changes something, so that Back, reload, a double click and an outdated
//! page do no harm.
//!
//! A form concerns one [`Subject`], and its field `seen` names the state of that subject which its
//! page showed. [`submit`] applies the form only to that state. It always redirects, to a page
//! with a [`Report`], so the browser's history has no request that changes anything.
//!
//! The forms of one process take turns. A form on another process, or a command, can still run
//! between the comparison and the change.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, Path, Request};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use limits::Cache;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedMutexGuard;

use super::report::{Outcome, Question, Report, SessionKey};
use super::subject::Subject;
use super::{Admin, AdminError, random_id};
use crate::audit_writer::AuditEvent;

/// The bytes of applied forms that a process remembers, to tell a repeat from an outdated page.
const REMEMBERED_BYTES: usize = 256 << 10;

/// The fields of a form, and what they do.
pub(super) trait Action: DeserializeOwned + Send + Sync + 'static {
    fn subject(
        &self,
        context: &Context,
    ) -> impl Future<Output = Result<Subject, AdminError>> + Send;

    /// Makes the change. Only [`submit`] calls this, after it has compared the states.
    fn apply(self, context: &Context) -> impl Future<Output = Result<Step, AdminError>> + Send;
}

/// What an [`Action`] has done.
pub(super) enum Step {
    Applied,
    /// Nothing yet, because the operator must confirm first.
    Ask(Question),
}

/// One submission of a form.
pub(super) struct Context {
    pub(super) admin: Arc<Admin>,
    pub(super) key: SessionKey,
    /// The subscription or space in the path. Empty if the path has none.
    pub(super) id: String,
    /// The same for every repeat of the submission.
    pub(super) digest: ContentId,
    /// A random value, which the report carries too.
    pub(super) nonce: String,
}

/// The forms that this process is handling, or has recently applied.
#[derive(Clone)]
pub(super) struct Submissions {
    locks: Arc<Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>>,
    /// The report of each form by its digest, and the fingerprint of the state that it left.
    applied: Arc<Mutex<Cache<ContentId, (Report, String)>>>,
}

impl Default for Submissions {
    fn default() -> Submissions {
        Submissions {
            locks: Arc::default(),
            applied: Arc::new(Mutex::new(Cache::new(REMEMBERED_BYTES))),
        }
    }
}

pub(super) async fn submit<A: Action>(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(key): Extension<SessionKey>,
    Extension(submissions): Extension<Submissions>,
    id: Option<Path<String>>,
    parts: Parts,
    body: Bytes,
) -> Result<Response, AdminError> {
    let path = parts.uri.path().to_owned();
    let mut fields: BTreeMap<String, String> = parse(&parts, &body).await?;
    fields.remove("csrf");
    let action = parse::<A>(&parts, &body).await;
    let context = Context {
        digest: ContentId::of(key.sign("form", &format!("{path} {fields:?}")).as_bytes()),
        id: id.map(|Path(id)| id).unwrap_or_default(),
        nonce: random_id()? + &random_id()?,
        admin: Arc::clone(&admin),
        key,
    };
    let mut report = Report {
        subject: None,
        outcome: Outcome::Applied,
        fields,
        nonce: context.nonce.clone(),
        at: (admin.clock)(),
    };

    // A double click aborts the first request, whose work must finish and be remembered.
    let task = tokio::spawn(async move {
        let _turn = submissions.lock(context.digest.to_string()).await;
        let handled = submissions.handle(action, &context, &mut report).await;
        report.outcome = handled.unwrap_or_else(Outcome::from);
        report
    });
    let report = task.await.map_err(AdminError::unavailable)?;

    let mut page = path;
    if let Some(subject) = &report.subject
        && !matches!(report.outcome, Outcome::Asked(..))
        && let Ok(state) = subject.state(&admin).await
    {
        page = state.other_page.unwrap_or(page);
    }
    // Chromium keeps even `no-store` pages for the Back button, until a cookie changes.
    let cookie = format!(
        "holdfast_form={}; Path=/console; HttpOnly; SameSite=Strict",
        random_id()?
    );
    let redirect = Redirect::to(&report.link(&page, &key)?);
    Ok(([(header::SET_COOKIE, cookie)], redirect).into_response())
}

impl Submissions {
    /// Applies `action`, unless it is a repeat or its page is outdated. Completes `report`, except
    /// for the outcome.
    async fn handle(
        &self,
        action: Result<impl Action, AdminError>,
        context: &Context,
        report: &mut Report,
    ) -> Result<Outcome, AdminError> {
        let admin = &context.admin;
        let earlier = self.applied.lock().get(&context.digest);
        if let Some((earlier, result)) = earlier
            && let Some(subject) = &earlier.subject
            && subject.state(admin).await?.fingerprint == result
        {
            let event = AuditEvent::new("repeat")
                .target(subject.target())
                .detail("a form was sent again, and nothing changed");
            admin.audited(event, async { Ok(()) }).await?;
            *report = earlier;
            return Ok(Outcome::Repeated);
        }

        let action = action?;
        let subject = action.subject(context).await?;
        report.subject = Some(subject.clone());
        let _turn = self.lock(subject.target().to_owned()).await;
        let state = subject.state(admin).await?;
        let seen = report.fields.get("seen");
        if !seen.is_some_and(|seen| state.matches(seen)) {
            return Ok(Outcome::Outdated);
        }

        if let Step::Ask(question) = Box::pin(action.apply(context)).await? {
            report.fields.clear();
            return Ok(Outcome::Asked(question, state.fingerprint));
        }
        report.fields.clear();
        if let Ok(result) = subject.state(admin).await {
            let weight = size_of::<Report>() + subject.target().len() + 256;
            let entry = (report.clone(), result.fingerprint);
            self.applied.lock().insert(context.digest, entry, weight);
        }
        Ok(Outcome::Applied)
    }

    async fn lock(&self, name: String) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&name).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(name, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

/// Parses a form's body, which has already been read.
pub(super) async fn parse<T: DeserializeOwned>(
    parts: &Parts,
    body: &Bytes,
) -> Result<T, AdminError> {
    let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
    let Form(form) = Form::from_request(request, &())
        .await
        .map_err(AdminError::invalid)?;
    Ok(form)
}
