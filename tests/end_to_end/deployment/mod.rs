//! The host in its environment: containers, Postgres, TLS, roles and monitoring.

mod containers;
mod libpq;
mod logs;
mod metrics;
mod outbound;
mod postgres;
mod readiness;
mod reload;
mod reverse_proxies;
mod roles;
mod set_ups;
mod tls;
mod traces;
