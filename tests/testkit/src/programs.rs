//! Finds the programs of the servers. `tests/scripts/tools.sh` fetches the missing ones.

use std::env;
use std::path::{Path, PathBuf};

/// The variable that names another Redis server program, such as Valkey's.
pub const REDIS_SERVER: &str = "FENCELOCK_TEST_REDIS_SERVER";
/// The variable that names another `mongod`.
pub const MONGOD: &str = "FENCELOCK_TEST_MONGOD";
/// The variable that names another `postgres`.
pub const POSTGRES: &str = "FENCELOCK_TEST_POSTGRES";
/// The variable that names another `mysqld`.
pub const MYSQLD: &str = "FENCELOCK_TEST_MYSQLD";
/// The variable that names another `java` for ZooKeeper.
pub const JAVA: &str = "FENCELOCK_TEST_JAVA";
/// The variable that names the jars of another ZooKeeper.
pub const ZOOKEEPER_CLASSPATH: &str = "FENCELOCK_TEST_ZOOKEEPER_CLASSPATH";

/// Returns the root of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns the value of an environment variable, unless it is unset or empty.
pub fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the path of the Redis server program.
pub fn redis_server() -> String {
    variable(REDIS_SERVER).unwrap_or_else(|| find("redis-server"))
}

/// Returns the path of `mongod`.
pub fn mongod() -> String {
    variable(MONGOD).unwrap_or_else(|| find("mongod"))
}

/// Returns the path of `postgres`.
pub fn postgres() -> String {
    variable(POSTGRES).unwrap_or_else(|| find("postgres"))
}

/// Returns the path of MySQL's `mysqld`.
pub fn mysqld() -> String {
    variable(MYSQLD).unwrap_or_else(|| find("mysqld"))
}

/// Returns the path of `java`.
pub fn java() -> String {
    variable(JAVA).unwrap_or_else(|| find("java"))
}

/// Returns the class path of the ZooKeeper server.
pub fn zookeeper_classpath() -> String {
    variable(ZOOKEEPER_CLASSPATH).unwrap_or_else(|| {
        let jars = sorted_entries(&repository().join("target/tools/zookeeper"));
        assert!(!jars.is_empty(), "ZooKeeper is missing; `testkit run zookeeper` fetches it");
        env::join_paths(jars).unwrap().into_string().unwrap()
    })
}

/// Returns the path of a program in `target/tools/bin` or on `PATH`.
pub fn find(name: &str) -> String {
    let mut dirs = vec![repository().join("target/tools/bin")];
    dirs.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    // Debian puts /usr/sbin only on root's PATH.
    dirs.push("/usr/sbin".into());
    let path = dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
    let path = path.unwrap_or_else(|| panic!("{name} is missing; `testkit run` fetches it"));
    path.display().to_string()
}

fn sorted_entries(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
