//! The host in its environment: containers, Postgres, TLS, roles and monitoring.

pub mod containers;
pub mod libpq;
pub mod metrics;
pub mod outbound;
pub mod postgres;
pub mod readiness;
pub mod roles;
pub mod tls;
pub mod traces;
