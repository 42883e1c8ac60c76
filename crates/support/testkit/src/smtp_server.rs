//! Runs Mailpit, a real SMTP server that keeps every mail, and reads the mail through its API.

use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::port::{ReservedPort, reserve_port};
use crate::{poll, raw_client, services, tls_proxy};

/// Startup is retried, because another process may take a port after it was found free.
const START_ATTEMPTS: usize = 5;

/// How clients must connect. With encryption, the server also requires a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// No encryption.
    None,
    /// STARTTLS.
    StartTls,
    /// Implicit TLS.
    Tls,
}

/// A server on loopback. It accepts only recipients whose domain ends in `.example`.
pub struct SmtpServer {
    process: Child,
    security: Security,
    smtp_port: u16,
    api: SocketAddr,
    folder: TempDir,
    /// Keeps other tests from taking the two ports.
    _ports: [ReservedPort; 2],
}

/// A mail that the server accepted.
#[derive(Clone, Debug)]
pub struct ReceivedMail {
    /// The first recipient.
    pub to: String,
    /// The decoded subject.
    pub subject: String,
    /// The decoded body.
    pub text: String,
    headers: Value,
}

impl ReceivedMail {
    /// A header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.as_object()?.iter();
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name))?.1[0].as_str()
    }

    /// The URLs in the body.
    pub fn links(&self) -> impl Iterator<Item = &str> {
        self.text
            .split_whitespace()
            .filter(|word| word.starts_with("http"))
    }
}

impl SmtpServer {
    /// Starts a server.
    ///
    /// # Panics
    /// If Mailpit is not installed or fails to start.
    pub fn start(security: Security) -> SmtpServer {
        services::require("mailpit");
        let mut log = String::new();
        for _ in 0..START_ATTEMPTS {
            let mut server = SmtpServer::spawn(security);
            if server.wait_until_ready() {
                return server;
            }
            log = std::fs::read_to_string(server.folder.path().join("log")).unwrap();
        }
        panic!("`mailpit` did not start; see CONTRIBUTING.md for how to install it: {log}");
    }

    fn spawn(security: Security) -> SmtpServer {
        let folder = TempDir::with_prefix("holdfast-mailpit-").unwrap();
        let ports = [reserve_port(), reserve_port()];
        let smtp_port = ports[0].address().port();
        let api = ports[1].address();
        let log = File::create(folder.path().join("log")).unwrap();

        // With `setpriv`, a killed test leaves no server.
        let mut command = Command::new("setpriv");
        command
            .args([
                "--pdeathsig",
                "KILL",
                "mailpit",
                "--database=mail.db",
                "--enable-chaos",
            ])
            .args(["--disable-version-check", "--smtp-disable-rdns"])
            .arg(r"--smtp-allowed-recipients=\.example$")
            .arg(format!("--smtp=127.0.0.1:{smtp_port}"))
            .arg(format!("--listen={api}"))
            .current_dir(folder.path())
            .stdout(log.try_clone().unwrap())
            .stderr(log);

        if security != Security::None {
            let identity = tls_proxy::self_signed();
            for (flag, name, contents) in [
                ("--smtp-tls-cert", "server.crt", identity.certificate.pem()),
                ("--smtp-tls-key", "server.key", identity.key_pem),
                ("--smtp-auth-file", "users", "host:p@ss\n".to_owned()),
            ] {
                std::fs::write(folder.path().join(name), contents).unwrap();
                command.args([flag, name]);
            }
            command.arg(match security {
                Security::Tls => "--smtp-require-tls",
                _ => "--smtp-require-starttls",
            });
        }

        SmtpServer {
            process: command.spawn().unwrap(),
            security,
            smtp_port,
            api,
            folder,
            _ports: ports,
        }
    }

    fn wait_until_ready(&mut self) -> bool {
        let start = Instant::now();
        while start.elapsed() < poll::TIMEOUT && self.process.try_wait().unwrap().is_none() {
            let is_open = |port| TcpStream::connect(("127.0.0.1", port)).is_ok();
            if is_open(self.api.port()) && is_open(self.smtp_port) {
                return true;
            }
            poll::sleep_briefly();
        }
        false
    }

    /// The address of the SMTP port.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.api.ip(), self.smtp_port)
    }

    /// The value for the `mail.url` setting.
    pub fn url(&self) -> String {
        let port = self.smtp_port;
        match self.security {
            Security::None => format!("smtp://127.0.0.1:{port}?tls=none"),
            Security::StartTls => format!("smtp://host:p%40ss@localhost:{port}"),
            Security::Tls => format!("smtps://host:p%40ss@localhost:{port}"),
        }
    }

    /// The value for the `mail.ca-file` setting, if the server uses encryption.
    pub fn certificate_file(&self) -> Option<PathBuf> {
        (self.security != Security::None).then(|| self.folder.path().join("server.crt"))
    }

    /// Answers every sender with this error code. `None` ends the fault.
    pub async fn refuse_senders(&self, code: Option<u16>) {
        self.set_fault("Sender", code).await;
    }

    /// Answers every recipient with this error code. `None` ends the fault.
    pub async fn refuse_recipients(&self, code: Option<u16>) {
        self.set_fault("Recipient", code).await;
    }

    async fn set_fault(&self, trigger: &str, code: Option<u16>) {
        let fault =
            json!({ "ErrorCode": code.unwrap_or(451), "Probability": code.map_or(0, |_| 100) });
        self.call("PUT", "chaos", &json!({ trigger: fault }).to_string())
            .await;
    }

    /// All mails, oldest first.
    pub async fn mails(&self) -> Vec<ReceivedMail> {
        let list = self.call("GET", "messages?limit=500", "").await;
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let mut mails = Vec::new();
        for summary in list["messages"].as_array().unwrap().iter().rev() {
            let path = format!("message/{}", text(&summary["ID"]));
            let message = self.call("GET", &path, "").await;
            mails.push(ReceivedMail {
                to: text(&message["To"][0]["Address"]),
                subject: text(&message["Subject"]),
                text: text(&message["Text"]),
                headers: self.call("GET", &format!("{path}/headers"), "").await,
            });
        }
        mails
    }

    async fn call(&self, method: &str, path: &str, body: &str) -> Value {
        // HTTP/1.0, so that the response is not chunked.
        let request = format!(
            "{method} /api/v1/{path} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.api,
            body.len()
        );
        let response = raw_client::http(self.api, request.as_bytes(), Duration::from_secs(30));
        let response = response.await.unwrap();
        assert_eq!(
            response.status,
            200,
            "{}",
            String::from_utf8_lossy(&response.body)
        );
        serde_json::from_slice(&response.body).unwrap()
    }
}

impl Drop for SmtpServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
