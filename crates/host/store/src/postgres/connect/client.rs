//! A common interface for logging in with sqlx's `PgConnection` and `PgListener`. The interface is
//! needed because sqlx cannot turn an existing `PgConnection` into a `PgListener`.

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
            // Close the connection when it is released. Otherwise sqlx would ping a broken
            // connection and log a warning.
            .after_release(|_, _| Box::pin(async { Ok(false) }))
            .connect_lazy_with(options.clone());
        let mut listener = PgListener::connect_with(&pool).await?;
        // Keep sqlx from reconnecting by itself, because it would reuse `options`, which are valid
        // for only one login. Instead, `Connector` opens each new connection with fresh options.
        listener.eager_reconnect(false);
        Ok(listener)
    }

    async fn as_connection(&mut self) -> sqlx::Result<&mut PgConnection> {
        self.acquire().await
    }
}
