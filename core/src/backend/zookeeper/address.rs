//! Parses and validates a ZooKeeper URL and the `root` option, without I/O.

use super::escape::{escape, is_valid_in_path, percent_decode};
use crate::config::url::BackendUrl;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

const URL_FORMAT_HINT: &str =
    "expected zookeeper://[user:password@]host[:port],host[:port][/chroot][?auth=sasl]";

/// The servers, chroot and credentials in a URL. The `Debug` output contains no password.
#[derive(Clone)]
pub(super) struct Address {
    /// The servers, each as `host[:port]`. Never empty.
    pub(super) hosts: Vec<String>,
    /// The chroot without a trailing slash, or empty if there is none.
    pub(super) chroot: String,
    /// The user's name and password. The password is empty if a file has it.
    pub(super) user: Option<(String, String)>,
    /// True if the URL ends in `?auth=sasl`.
    pub(super) asks_for_sasl: bool,
}

impl Address {
    /// Parses the URL. Errors never quote the URL, because it may contain a password.
    pub(super) fn parse(target: &BackendUrl, has_password_file: bool) -> Result<Self> {
        target.host_list.as_ref().ok_or_else(|| invalid_url("// is missing"))?;
        let asks_for_sasl = target.parameters == ["auth=sasl"];
        if let Some((name, _)) = target.options().find(|(name, _)| name != "auth") {
            let parameter = target.describe_parameter(&name);
            return Err(invalid_url(&format!("fencelock doesn't support {parameter}")));
        }
        if !asks_for_sasl && target.backend_query().starts_with("?auth=") {
            let message = "fencelock supports only auth=sasl (DIGEST-MD5) in a ZooKeeper URL";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        if !asks_for_sasl && !target.parameters.is_empty() || target.server().contains('#') {
            return Err(invalid_url("it has unknown options after ? or #"));
        }
        let hosts: Vec<String> = target.each_host().map(str::to_owned).collect();
        if !hosts.iter().all(|host| is_valid_host(host)) {
            return Err(invalid_url("a host or port is malformed"));
        }
        let chroot =
            percent_decode(&target.path).ok_or_else(|| invalid_url("the chroot has a stray %"))?;
        let chroot = chroot.trim_end_matches('/').to_owned();
        if !chroot.is_empty() {
            check_path(&chroot).map_err(|error| invalid_url(&format!("the chroot {error}")))?;
        }
        let user = parse_login(target, has_password_file)?;
        if user.is_none() && (asks_for_sasl || has_password_file) {
            return Err(invalid_url("it names no user, which auth=sasl and password_file need"));
        }
        Ok(Address { hosts, chroot, user, asks_for_sasl })
    }
}

impl std::fmt::Debug for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Address").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

fn parse_login(target: &BackendUrl, has_password_file: bool) -> Result<Option<(String, String)>> {
    let (given, written) = (&target.given_login, &target.written_login);
    let choose = |given: &Option<String>, written: &Option<String>| {
        given.clone().map(Some).or_else(|| written.as_deref().map(percent_decode))
    };
    let Some(name) = choose(&given.user, &written.user) else { return Ok(None) };
    let password = choose(&given.password, &written.password)
        .or_else(|| has_password_file.then(|| Some(String::new())))
        .ok_or_else(|| invalid_url("it has a user name without a password"))?;
    match name.filter(|name| !name.is_empty() && !name.contains(':')).zip(password) {
        None => Err(invalid_url("the user name is empty or has a colon, or there is a stray %")),
        login => Ok(login),
    }
}

fn invalid_url(reason: &str) -> Error {
    Error::invalid(format!("the ZooKeeper URL is not valid: {reason}; {URL_FORMAT_HINT}"))
}

fn is_valid_host(host: &str) -> bool {
    let (name, port) = match host.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((name, "")) => (name, None),
            Some((name, port)) => match port.strip_prefix(':') {
                Some(port) => (name, Some(port)),
                None => return false,
            },
            None => return false,
        },
        None => match host.split_once(':') {
            Some((name, port)) => (name, Some(port)),
            None => (host, None),
        },
    };
    let has_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    let is_host_char = |character: char| character.is_alphanumeric() || "-._:%".contains(character);
    has_port && !name.is_empty() && name.chars().all(is_host_char)
}

/// Validates an absolute path. The error is a sentence fragment, such as "has an empty element".
fn check_path(path: &str) -> std::result::Result<(), &'static str> {
    let Some(rest) = path.strip_prefix('/') else {
        return Err("does not begin with /");
    };
    for element in rest.split('/') {
        match element {
            "" => return Err("has an empty element"),
            "." | ".." => return Err("has an element . or .."),
            _ if !element.chars().all(is_valid_in_path) => {
                return Err("has a character that ZooKeeper rejects");
            }
            _ => {}
        }
    }
    Ok(())
}

/// The parent node of all lock directories, relative to the chroot.
#[derive(Clone, Debug)]
pub(super) struct Root {
    /// The path without a trailing slash, so `/` is stored as an empty string.
    path: String,
    /// True if the root is ZooKeeper's actual `/`, where the child name `zookeeper` is reserved.
    is_ensemble_root: bool,
}

impl Root {
    pub(super) fn new(root: &str, chroot: &str) -> Result<Self> {
        let path = if root == "/" { "" } else { root };
        if root != "/" {
            check_path(path).map_err(|error| {
                Error::invalid(format!(
                    "root is {root:?}, which {error}; expected an absolute path such as /fencelock, or /"
                ))
            })?;
        }
        let is_reserved = |path: &str| path == "/zookeeper" || path.starts_with("/zookeeper/");
        if is_reserved(&format!("{chroot}{path}")) {
            return Err(Error::invalid(
                "root is below /zookeeper, which is reserved; expected an absolute path such as /fencelock, or /",
            ));
        }
        Ok(Root { path: path.to_owned(), is_ensemble_root: path.is_empty() && chroot.is_empty() })
    }

    /// Returns the root's absolute path, which is never empty.
    pub(super) fn path(&self) -> &str {
        if self.path.is_empty() { "/" } else { &self.path }
    }

    /// Returns the path of a lock's directory, the parent of its waiters' nodes.
    pub(super) fn directory(&self, name: &Name) -> Result<String> {
        if self.is_ensemble_root && name.as_str() == "zookeeper" {
            return Err(Error::invalid(
                "no lock can have this name when root is /: the node /zookeeper is reserved",
            ));
        }
        Ok(self.child_path(&escape(name.as_str())))
    }

    pub(super) fn child_path(&self, element: &str) -> String {
        format!("{}/{element}", self.path)
    }

    /// Returns the root and the nodes above it, topmost first. Empty if the root is `/`.
    pub(super) fn path_with_ancestors(&self) -> Vec<String> {
        let ends = self.path.match_indices('/').map(|(at, _)| at).skip(1);
        let all = ends.chain((!self.path.is_empty()).then_some(self.path.len()));
        all.map(|end| self.path[..end].to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Address> {
        Address::parse(&BackendUrl::parse(url)?.0, false)
    }

    #[test]
    fn g10_a_url_names_hosts_credentials_and_chroot() {
        let address = parse("zookeeper://a,b:2182,[::1]:2183/x/y/").unwrap();
        assert_eq!(address.hosts, ["a", "b:2182", "[::1]:2183"]);
        assert_eq!((address.chroot.as_str(), address.user), ("/x/y", None));
        let address = parse("zookeeper://us%40er:p%3Aa%2Fss@h").unwrap();
        assert_eq!(address.user, Some(("us@er".into(), "p:a/ss".into())));
        assert_eq!(address.chroot, "");
        let kerberos = parse("zookeeper://u:p@h/?auth=gssapi").unwrap_err();
        assert_eq!(kerberos.kind(), ErrorKind::Unsupported);
        assert!(!format!("{address:?}").contains("p:a"), "{address:?}");
    }

    #[test]
    fn g10_the_options_replace_the_login_without_being_decoded() {
        let parse = |url, user: &str, password: &str| {
            let login = crate::ClientOptions::new().username(user).password(password).login;
            let login = login.without_empty();
            Address::parse(&BackendUrl::parse(url)?.0.with_login(&login)?, false).map(|it| it.user)
        };
        assert_eq!(
            parse("zookeeper://u:%@h", "", "%41").unwrap(),
            Some(("u".into(), "%41".into()))
        );
        assert!(parse("zookeeper://:@h", "u", "").is_err());
    }

    #[test]
    fn g10_urls_that_do_not_parse_are_rejected_and_show_no_password() {
        for url in [
            "zookeeper:h",
            "zookeeper://",
            "zookeeper://a,,b",
            "zookeeper://a:0",
            "zookeeper://a:99999",
            "zookeeper://a:x",
            "zookeeper://hunter2@a",
            "zookeeper://:hunter2@a",
            "zookeeper://u%3Av:hunter2@a",
            "zookeeper://u:hunter2%@a",
            "zookeeper://u:hunter2@a//x",
            "zookeeper://u:hunter2@a/x/../y",
            "zookeeper://u:hunter2@a/x%01",
            "zookeeper://u:hunter2@a?x=1",
            "zookeeper://a?auth=sasl",
            "zookeeper://a b",
            "zookeeper://[::1",
        ] {
            let error = parse(url).unwrap_err();
            assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{url}");
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn g10_a_root_is_an_absolute_path_outside_the_reserved_node() {
        for root in ["", "x", "/x/", "//", "/a//b", "/.", "/a/..", "/🔒", "/zookeeper/x"] {
            assert_eq!(
                Root::new(root, "").unwrap_err().kind().code(),
                "INVALID_ARGUMENT",
                "{root}"
            );
        }
        let top = Root::new("/", "").unwrap();
        let zookeeper = Name::new("zookeeper").unwrap();
        assert!(top.directory(&zookeeper).is_err());
        assert_eq!(top.directory(&Name::new("a/b").unwrap()).unwrap(), "/a%2Fb");
        assert!(top.path_with_ancestors().is_empty());
        let below = Root::new("/", "/app").unwrap();
        assert_eq!(below.directory(&zookeeper).unwrap(), "/zookeeper");
        let deep = Root::new("/a/b/c", "").unwrap();
        assert_eq!(deep.path_with_ancestors(), ["/a", "/a/b", "/a/b/c"]);
        assert_eq!(deep.directory(&zookeeper).unwrap(), "/a/b/c/zookeeper");
        assert_eq!((deep.path(), top.path()), ("/a/b/c", "/"));
    }
}
