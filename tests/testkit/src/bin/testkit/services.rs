//! The services of `testkit run`. To add one, write its function and list it in [`SERVICES`].

use std::fs::File;
use std::process::Command;
use std::thread;

use fencelock_testkit::mongodb::{MongoReplicaSet, MongoServer};
use fencelock_testkit::programs::{self, variable};
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;

use crate::{mysql, postgresql};

/// The function that starts a service.
#[derive(Clone, Copy)]
enum Start {
    Alone(fn() -> Service),
    /// Takes the URL of the PostgreSQL server.
    AfterPostgresql(fn(&str) -> Service),
}

const SERVICES: [(&str, Start); 8] = [
    ("redis", Start::Alone(redis)),
    ("mongodb", Start::Alone(mongodb)),
    ("zookeeper", Start::Alone(zookeeper)),
    ("postgresql", Start::Alone(postgresql::primary)),
    ("postgresql_replica", Start::AfterPostgresql(postgresql::replica)),
    ("pgbouncer", Start::AfterPostgresql(postgresql::pgbouncer)),
    ("mariadb", Start::Alone(mysql::mariadb)),
    ("mysql", Start::Alone(mysql::mysql)),
];

/// The running servers of one service. Dropping it ends them.
pub(crate) struct Service {
    /// The environment variables through which tests find the servers and their programs.
    pub(crate) variables: Vec<(&'static str, String)>,
    pub(crate) _servers: Box<dyn Send>,
}

/// Starts the comma-separated services in parallel, unless the environment already names them.
pub(crate) fn start(names: &str) -> Vec<Service> {
    let names: Vec<_> = names.split(',').collect();
    let known = SERVICES.map(|(name, _)| name);
    if let Some(name) = names.iter().find(|name| **name != "all" && !known.contains(name)) {
        panic!("unknown service {name:?}; expected {} or all", known.join(", "));
    }
    let is_wanted = |name| names.contains(&name) || names.contains(&"all");
    let needs_postgresql = SERVICES.iter().any(|(name, start)| {
        matches!(start, Start::AfterPostgresql(_)) && is_wanted(*name) && given_url(name).is_none()
    });
    let missing = SERVICES.into_iter().filter(|(name, _)| {
        given_url(name).is_none() && (is_wanted(*name) || *name == "postgresql" && needs_postgresql)
    });
    thread::scope(|scope| {
        let mut postgresql_url = given_url("postgresql");
        let (mut services, mut threads, mut dependents) = (Vec::new(), Vec::new(), Vec::new());
        for (name, start) in missing {
            match start {
                Start::Alone(start) => threads.push((name, scope.spawn(start))),
                Start::AfterPostgresql(start) => dependents.push((name, start)),
            }
        }
        if let Some(index) = threads.iter().position(|(name, _)| *name == "postgresql") {
            let service = join(threads.remove(index));
            postgresql_url = Some(service.variables[0].1.clone());
            services.push(service);
        }
        for (name, start) in dependents {
            let url = postgresql_url.clone().unwrap();
            threads.push((name, scope.spawn(move || start(&url))));
        }
        services.extend(threads.into_iter().map(join));
        services
    })
}

/// Returns the URL of a service that the environment names.
fn given_url(name: &str) -> Option<String> {
    variable(&format!("FENCELOCK_TEST_{}_URL", name.to_uppercase()))
}

fn join((name, thread): (&str, thread::ScopedJoinHandle<'_, Service>)) -> Service {
    let service = thread.join().unwrap_or_else(|_| panic!("can't start {name}"));
    eprintln!("testkit: {name} is ready");
    service
}

/// Has `tests/scripts/tools.sh` check or fetch one group of programs.
pub(crate) fn fetch(group: &str) {
    let root = programs::repository();
    // The steps of `make test` run in parallel, and only one of them may install tools at a time.
    std::fs::create_dir_all(root.join("target/tools")).unwrap();
    let lock = File::create(root.join("target/tools/lock")).unwrap();
    lock.lock().unwrap();
    let status = Command::new(root.join("tests/scripts/tools.sh")).arg(group).status().unwrap();
    assert!(status.success(), "can't install the programs for {group}");
}

/// Returns the size of a replica set and of an ensemble.
///
/// The quick tier has a single member, which can't lose an election on a busy machine.
fn members() -> usize {
    if variable("FENCELOCK_TEST_TIER").as_deref() == Some("quick") { 1 } else { 3 }
}

fn redis() -> Service {
    if variable(programs::REDIS_SERVER).is_none() {
        fetch("redis");
    }
    let server = RedisServer::start();
    let variables = vec![
        ("FENCELOCK_TEST_REDIS_URL", server.url()),
        ("FENCELOCK_TEST_REDIS_UNIX_URL", server.unix_url()),
        (programs::REDIS_SERVER, programs::redis_server()),
    ];
    Service { variables, _servers: Box::new(server) }
}

/// Starts a replica set, and a standalone server.
fn mongodb() -> Service {
    if variable(programs::MONGOD).is_none() {
        fetch("mongodb");
    }
    let (set, standalone) = thread::scope(|scope| {
        let standalone = scope.spawn(MongoServer::start);
        (MongoReplicaSet::start_stable(members()), standalone.join().unwrap())
    });
    // On a busy machine, a write that waits for a majority may take seconds.
    let url = format!("{}&fl.connect_timeout_ms=20000&fl.request_timeout_ms=10000", set.url());
    let variables = vec![
        ("FENCELOCK_TEST_MONGODB_URL", url),
        ("FENCELOCK_TEST_MONGODB_STANDALONE_URL", standalone.url()),
        (programs::MONGOD, programs::mongod()),
    ];
    Service { variables, _servers: Box::new((set, standalone)) }
}

fn zookeeper() -> Service {
    if variable(programs::ZOOKEEPER_CLASSPATH).is_none() {
        fetch("zookeeper");
    } else if variable(programs::JAVA).is_none() {
        fetch("java");
    }
    let ensemble = ZooKeeperEnsemble::start_stable(members());
    let variables = vec![
        ("FENCELOCK_TEST_ZOOKEEPER_URL", ensemble.url()),
        (programs::JAVA, programs::java()),
        (programs::ZOOKEEPER_CLASSPATH, programs::zookeeper_classpath()),
    ];
    Service { variables, _servers: Box::new(ensemble) }
}
