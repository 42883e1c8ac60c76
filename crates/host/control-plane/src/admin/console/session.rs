//! Login, the session cookie and CSRF protection.
//!
//! A cookie is `<expiry>.<random id>.<MAC>`, signed with the admin token. Sessions need no storage
//! and work on every process. Changing the token ends all of them.

use askama::Template;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::Form;
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequest, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use minca_record::base64url;
use serde::Deserialize;

use super::{AdminError, Console, Layout, MAX_FORM_BYTES, error_page, random_id};
use crate::web::page;

const COOKIE_NAME: &str = "holdfast_console";
const SESSION_SECONDS: u64 = 8 * 60 * 60;

const FORGED_FORM: &str = "the form is from another site or an earlier session, so nothing \
    changed: reload the page and try again";

#[derive(Template)]
#[template(path = "console/login.html")]
struct LoginPage<'a> {
    host_name: &'a str,
    error: Option<&'a str>,
}

#[derive(Deserialize)]
pub(super) struct LoginQuery {
    /// The page to open after login.
    #[serde(default)]
    next: String,
}

#[derive(Deserialize)]
pub(super) struct LoginForm {
    token: String,
}

#[derive(Deserialize)]
struct CsrfField {
    csrf: String,
}

pub(super) async fn show_login(State(console): State<Console>) -> Response {
    console.login_page(StatusCode::OK, None)
}

/// The form needs no CSRF token, because another site cannot know the admin token.
pub(super) async fn log_in(
    State(console): State<Console>,
    Query(query): Query<LoginQuery>,
    headers: HeaderMap,
    Form(form): Form<LoginForm>,
) -> Result<Response, AdminError> {
    if !is_same_origin(&headers) {
        return Ok(console.login_page(StatusCode::FORBIDDEN, Some(FORGED_FORM)));
    }
    if !console.token.equals(form.token.trim()) {
        let error = "that is not this host's admin token";
        return Ok(console.login_page(StatusCode::FORBIDDEN, Some(error)));
    }
    let expires_at = (console.admin.clock)() + SESSION_SECONDS;
    let session = format!("{expires_at}.{}", random_id()?);
    let cookie = format!("{session}.{}", console.mac("session", &session));
    let is_local = query.next.starts_with("/console/")
        && query.next.bytes().all(|byte| byte.is_ascii_graphic());
    let next = if is_local {
        query.next.as_str()
    } else {
        "/console"
    };
    Ok(redirect_with_cookie(
        next,
        &cookie,
        SESSION_SECONDS,
        &headers,
    ))
}

pub(super) async fn log_out(headers: HeaderMap) -> Response {
    redirect_with_cookie("/console/login", "", 0, &headers)
}

fn redirect_with_cookie(target: &str, value: &str, max_age: u64, headers: &HeaderMap) -> Response {
    // The admin port has no TLS, but a proxy in front of it may.
    let is_https = text(headers, "origin").is_some_and(|origin| origin.starts_with("https://"));
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!(
        "{COOKIE_NAME}={value}; Path=/console; Max-Age={max_age}; HttpOnly; SameSite=Strict{secure}"
    );
    ([(header::SET_COOKIE, cookie)], Redirect::to(target)).into_response()
}

/// Middleware that redirects to the login page without a session, and rejects a forged form. It
/// adds the [`Layout`] to the request.
pub(super) async fn require_session(
    State(console): State<Console>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(session) = console.session(request.headers()) else {
        if !request.method().is_safe() || request.uri() == "/console" {
            return Redirect::to("/console/login").into_response();
        }
        let Ok(target) = askama::filters::urlencode_strict(request.uri());
        return Redirect::to(&format!("/console/login?next={}", target.0)).into_response();
    };
    let layout = Layout {
        host_name: console.admin.host_name.clone(),
        csrf: console.mac("csrf", session),
    };
    if !request.method().is_safe() {
        request = match verify_form(request, &layout.csrf).await {
            Some(request) => request,
            None => return error_page(layout, StatusCode::FORBIDDEN, FORGED_FORM),
        };
    }
    request.extensions_mut().insert(layout);
    next.run(request).await
}

/// Returns the request if it comes from the console's own origin and has the CSRF token.
async fn verify_form(request: Request, csrf: &str) -> Option<Request> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, MAX_FORM_BYTES).await.ok()?;
    let copy = Request::from_parts(parts.clone(), Body::from(body.clone()));
    let Form(field) = Form::<CsrfField>::from_request(copy, &()).await.ok()?;
    let is_genuine = is_same_origin(&parts.headers) && are_equal(&field.csrf, csrf);
    is_genuine.then(|| Request::from_parts(parts, Body::from(body)))
}

/// `SameSite` is not enough, because another port on the same host name counts as the same site.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = text(headers, "sec-fetch-site") {
        return site == "same-origin";
    }
    // Browsers send that header only over HTTPS and on loopback.
    let origin = text(headers, "origin").and_then(|origin| origin.split_once("://"));
    origin.is_some_and(|(_, authority)| Some(authority) == text(headers, "host"))
}

impl Console {
    /// The signed part of a valid, unexpired cookie.
    fn session<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        // Other programs on this host name may have set cookies that are not ASCII.
        let lines = headers.get_all(header::COOKIE).iter();
        let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        cookies.find_map(|cookie| {
            let (name, value) = str::from_utf8(cookie).ok()?.trim().split_once('=')?;
            let (session, mac) = value.rsplit_once('.')?;
            let expires_at: u64 = session.split_once('.')?.0.parse().ok()?;
            let is_valid = name == COOKIE_NAME && are_equal(mac, &self.mac("session", session));
            (is_valid && (self.admin.clock)() < expires_at).then_some(session)
        })
    }

    fn mac(&self, purpose: &str, session: &str) -> String {
        let message = format!("holdfast/console-{purpose}/v1\n{session}");
        base64url::encode(self.token.sign(&message).as_ref())
    }

    fn login_page(&self, status: StatusCode, error: Option<&str>) -> Response {
        let host_name = &self.admin.host_name;
        page(status, &LoginPage { host_name, error })
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Compares in constant time.
fn are_equal(first: &str, second: &str) -> bool {
    verify_slices_are_equal(first.as_bytes(), second.as_bytes()).is_ok()
}
