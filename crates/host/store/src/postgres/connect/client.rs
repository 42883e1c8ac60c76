//! The two kinds of sqlx connection. A listener cannot be built from an existing connection.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions};
use sqlx::{Acquire, ConnectOptions, PgConnection};

/// A connection type that the connector can open.
#[async_trait]
pub(in crate::postgres) trait Client: Sized + Send {
    async fn login(options: &PgConnectOptions) -> sqlx::Result<Self>;
    async fn as_connection(&mut self) -> sqlx::Result<&mut PgConnection>;
}

#[async_trait]
impl Client for PgConnection {
    async fn login(options: &PgConnectOptions) -> sqlx::Result<Self> {
        options.connect().await
    }

    async fn as_connection(&mut self) -> sqlx::Result<&mut PgConnection> {
        Ok(self)
    }
}

#[async_trait]
impl Client for PgListener {
    async fn login(options: &PgConnectOptions) -> sqlx::Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .max_lifetime(None)
            .idle_timeout(None)
            .acquire_slow_threshold(Duration::MAX)
            // Otherwise sqlx pings a broken connection and logs a warning.
            .after_release(|_, _| Box::pin(async { Ok(false) }))
            .connect_lazy_with(options.clone());
        let mut listener = PgListener::connect_with(&pool).await?;
        // The options are valid for one login: reconnecting is the connector's job.
        listener.eager_reconnect(false);
        Ok(listener)
    }

    async fn as_connection(&mut self) -> sqlx::Result<&mut PgConnection> {
        self.acquire().await
    }
}
