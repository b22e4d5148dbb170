use std::future::pending;

use fencelock_testkit::redis::RedisServer;

use super::*;
use crate::backend::redis::deployment::Deployment;
use crate::backend::testing::expect_soon;
use crate::config::settings::BackendKind;
use crate::config::url::BackendUrl;
use crate::options::ClientOptions;

/// The driver's queue keeps a request if one thread sends it while another closes the connection.
/// No test can stop a thread there, so `pending` stands for such a request.
async fn check_that_a_forgotten_request_fails(has_task: bool) {
    let mut server = RedisServer::start();
    let settings = ClientOptions::new().into_settings(BackendKind::Redis).unwrap();
    let url = BackendUrl::parse(&server.url()).unwrap().0;
    let deployment = Deployment::parse(&url, &settings).unwrap();
    let connector = Connector::new(&deployment, &settings).unwrap();
    let address = deployment.addresses[0].clone();
    let connection = Arc::new(Connection::open(address, &connector).await.unwrap());
    assert_eq!(matches!(connection.driver, Driver::Task { .. }), has_task);
    let send = || {
        let connection = connection.clone();
        tokio::spawn(async move { connection.await_reply::<()>(pending()).await })
    };

    let before_close = send();
    tokio::task::yield_now().await;
    server.kill();
    let waited = expect_soon("the wake-up", before_close).await.unwrap();
    let after_close = expect_soon("the error", send()).await.unwrap();
    assert!(
        [waited, after_close].iter().all(|it| it.as_ref().unwrap_err().is_connection_dropped())
    );
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_request_that_the_driver_forgets_fails_when_the_connection_closes() {
    check_that_a_forgotten_request_fails(cfg!(windows)).await;
}

/// Under a host, a task drives each connection, as on Windows.
#[cfg(feature = "host")]
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_request_that_a_task_forgets_fails_when_the_connection_closes() {
    use std::time::Duration;

    use futures_util::future::BoxFuture;

    use crate::runtime::host::{Host, Stream, install};

    struct Tokio;

    impl Host for Tokio {
        fn now(&self) -> Duration {
            self.unix_time()
        }

        fn unix_time(&self) -> Duration {
            std::time::UNIX_EPOCH.elapsed().unwrap()
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            Box::pin(tokio::time::sleep(duration))
        }

        fn spawn(&self, task: BoxFuture<'static, ()>) {
            tokio::spawn(task);
        }

        fn fill_random(&self, bytes: &mut [u8]) {
            getrandom::fill(bytes).unwrap();
        }

        fn connect(
            &self,
            host: &str,
            port: u16,
            _: bool,
        ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
            let connecting = tokio::net::TcpStream::connect((host.to_owned(), port));
            Box::pin(async { Ok(Box::new(connecting.await?) as _) })
        }
    }

    install(&Tokio);
    check_that_a_forgotten_request_fails(true).await;
}
