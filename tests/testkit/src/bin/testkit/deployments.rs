//! The deployments of `testkit serve`, which keep their default election times.

use std::process::ExitCode;
use std::time::Duration;

use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::process::wait_for;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::sentinel::CustomSentinel;
use fencelock_testkit::redis::{RedisCluster, RedisSentinel, RedisServer, SECOND_PORT};
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;
use fencelock_testkit::{CertificateAuthority, Port};

use crate::serve;

/// Serves one server behind a proxy.
pub(crate) fn serve_single(backend: &str) -> ExitCode {
    let serve_behind_proxy = |port, options, freeze: &dyn Fn(), thaw: &dyn Fn()| {
        let proxy = Proxy::to(port);
        serve(&format!("{backend}://{}/{options}", proxy.host()), |request| match request {
            ["freeze"] => freeze(),
            ["thaw"] => thaw(),
            ["close", seconds] => {
                proxy.close_idle_connections(Duration::from_secs(seconds.parse().unwrap()))
            }
            ["delay", ms] => proxy.inject(Direction::Replies, Fault::Delay(millis(ms))),
            other => panic!("unknown request {other:?}; expected freeze, thaw, close or delay"),
        })
    };
    match backend {
        "redis" => {
            let server = RedisServer::start();
            serve_behind_proxy(server.port(), "", &|| server.freeze(), &|| server.thaw())
        }
        "mongodb" => {
            let set = MongoReplicaSet::start_with_default_times(1);
            let (server, options) = (&set.members[0], "?directConnection=true");
            serve_behind_proxy(server.port(), options, &|| server.freeze(), &|| server.thaw())
        }
        "zookeeper" => {
            let ensemble = ZooKeeperEnsemble::start_with_default_times(1);
            let server = &ensemble.members[0];
            serve_behind_proxy(server.port(), "", &|| server.freeze(), &|| server.thaw())
        }
        other => panic!("unknown backend {other:?}; expected redis, mongodb or zookeeper"),
    }
}

/// Serves a kind of Redis that needs its own connection settings.
pub(crate) fn serve_redis(kind: &str) -> ExitCode {
    match kind {
        "sentinel" => serve(&RedisSentinel::start_with_auth().url(), reject_request),
        "cluster" => serve(&RedisCluster::start().url(), reject_request),
        "tls" => serve_tls(),
        other => panic!("unknown kind {other:?}; expected sentinel, cluster or tls"),
    }
}

/// Serves a cluster of one node, which also suits the clients of a single server.
fn serve_tls() -> ExitCode {
    let (authority, bus) = (CertificateAuthority::new("trusted"), Port::reserve());
    let (cert, key) = authority.sign("server", "127.0.0.1", 2100);
    let [ca, cert, key] = [authority.ca_file(), cert, key].map(|path| path.display().to_string());
    let arguments = [
        ["--tls-port", SECOND_PORT],
        ["--tls-ca-cert-file", &ca],
        ["--tls-cert-file", &cert],
        ["--tls-key-file", &key],
        ["--tls-cluster", "yes"],
        ["--cluster-enabled", "yes"],
        ["--cluster-announce-ip", "127.0.0.1"],
        ["--cluster-port", &bus.number().to_string()],
    ];
    let server = RedisServer::start_with(&arguments.concat());
    server.query::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_for("a working cluster", || {
        server.query::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok").then_some(())
    });
    let files = format!("ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}");
    serve(&format!("rediss://127.0.0.1:{}/?{files}", server.second_port()), reject_request)
}

fn reject_request(request: &[&str]) {
    panic!("unknown request {request:?}; this server takes none");
}

/// Serves three servers that elect a leader.
pub(crate) fn serve_replicated(backend: &str) -> ExitCode {
    match backend {
        "redis" => serve_sentinel(),
        "mongodb" => serve_replica_set(),
        "zookeeper" => serve_ensemble(),
        other => panic!("unknown backend {other:?}; expected redis, mongodb or zookeeper"),
    }
}

fn serve_sentinel() -> ExitCode {
    let mut deployment = RedisSentinel::start_with_default_times(2);
    serve(&deployment.url(), |request| match request {
        ["set", option, value] => deployment.set_option(option, value),
        ["kill"] => {
            let old = deployment.primary();
            deployment.servers.iter_mut().find(|server| server.port() == old).unwrap().kill();
            wait_for("a new primary", || (deployment.primary() != old).then_some(()));
        }
        other => panic!("unknown request {other:?}; expected kill or set OPTION VALUE"),
    })
}

/// Serves a Sentinel deployment whose processes a test can end and start one by one.
pub(crate) fn serve_custom_sentinel(service: &str, servers: &str, sentinels: &str) -> ExitCode {
    let CustomSentinel { url, mut members } = CustomSentinel::start(service, servers, sentinels);
    let ports = Vec::from_iter(members.iter().map(|member| member.port().to_string()));
    serve(&format!("{url} {}", ports.join(" ")), |request| {
        let index = |port| ports.iter().position(|it| it == port).expect("unknown port");
        match request {
            ["stop", port] => members[index(port)].process.terminate(),
            ["kill", port] => members[index(port)].process.kill(),
            ["start", port] => members[index(port)].start_again(),
            other => panic!("unknown request {other:?}; expected stop, kill or start, and a port"),
        }
    })
}

fn serve_replica_set() -> ExitCode {
    let mut set = MongoReplicaSet::start_with_network_and_default_times();
    serve(&set.url(), |request| match request {
        ["kill"] => {
            let old = set.primary();
            set.members[old].kill();
            set.primary_after(old);
        }
        ["isolate"] => _ = set.isolate_primary(),
        ["lag", ms] => set.delay_secondaries(millis(ms)),
        other => panic!("unknown request {other:?}; expected kill, isolate or lag MILLISECONDS"),
    })
}

fn millis(text: &str) -> Duration {
    Duration::from_millis(text.parse().expect("milliseconds"))
}

fn serve_ensemble() -> ExitCode {
    let mut ensemble = ZooKeeperEnsemble::start_with_default_times(3);
    serve(&ensemble.url(), |request| {
        let old = ensemble.leader();
        match request {
            ["kill"] => ensemble.members[old].kill(),
            ["freeze"] => ensemble.members[old].freeze(),
            other => panic!("unknown request {other:?}; expected kill or freeze"),
        }
        ensemble.leader_after(old);
    })
}
